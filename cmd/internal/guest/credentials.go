//go:build linux

package guest

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
)

// refuseAllDuration is how long the command keeps refusing requests after a failure, before it exits. That covers the requests that
// are already waiting, and those that arrive at about the same time.
const refuseAllDuration = time.Second

// CredentialsCommand returns the command 'credentials'. It serves keys and secrets to systemd, which passes them to services.
func CredentialsCommand(s *cli.Streams, source func() Source) *cobra.Command {
	var f flags
	var keyFlags, secretFlags []string
	var socket string
	cmd := &cobra.Command{
		Use: "credentials", Short: "Serve keys and secrets to systemd services through LoadCredential=",
		Long: `Listens on a Unix socket that a unit can name in LoadCredential=. The service finds the key as a file in $CREDENTIALS_DIRECTORY, and needs
no code changes or privileges. Each key or secret is requested from the cluster when the service starts, and is not cached.

Under systemd the socket comes from claviger-credentials.socket; see docs/how-to/guest-packages.md. Only root may connect.` + versionsHelp,
		Example: "  claviger credentials --key db=db.key,version=1,record=/srv/db/key.record\n\n  # in the service\n  LoadCredential=db.key:/run/claviger/credentials",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			keys, secrets, err := parseCredentialFlags(keyFlags, secretFlags)
			if err != nil {
				return err
			}
			flushLog := s.QueueLog()
			defer flushLog()
			log, err := daemon.Log{}.Logger(s)
			if err != nil {
				return err
			}
			l, kept, err := credentialsSocket(s, socket)
			if err != nil {
				return err
			}
			defer l.Close()

			c := &credentialServer{keys: keys, secrets: secrets, log: log, inherited: kept, notifySocket: s.Getenv("NOTIFY_SOCKET")}
			err = f.withSession(cmd.Context(), func(ctx context.Context, sess *session) error {
				if err := sess.checkHasPolicy(); err != nil && len(secrets) > 0 {
					return err
				}
				sess.warn = func(text string) { log.Warn(text) }
				sess.warnIfKeysHaveNoPolicy(keys)
				log.Info("ready", "socket", l.Addr(), "keys", len(keys), "secrets", len(secrets))
				c.getKey = sess.fetchKey
				c.getSecret = sess.fetchSecretValue
				return c.serve(ctx, l)
			})
			if err != nil {
				c.refuseAll(cmd.Context(), l, err)
			}
			return err
		},
	}
	f.register(s, source(), cmd, startTimeout)
	cmd.Flags().StringArrayVar(&keyFlags, "key", nil, "`NAME=ID`: serve a key as the credential ID. "+keySpecHelp+"; may be repeated")
	cmd.Flags().StringArrayVar(&secretFlags, "secret", nil, "`NAME=ID`: serve a stored secret as the credential ID. "+secretHelp)
	cmd.Flags().StringVar(&socket, "socket", "/run/claviger/credentials", "`file` to listen on without socket activation")
	return cmd
}

// parseCredentialFlags parses and checks the values of --key and --secret.
func parseCredentialFlags(keyFlags, secretFlags []string) ([]keySpec, []secretSpec, error) {
	keys, err := parseKeySpecs("--key", "raw", keyFlags)
	if err != nil {
		return nil, nil, err
	}
	const notVariables = false
	secrets, secretsErr := parseSecrets("--secret", secretFlags, notVariables)
	err = errors.Join(
		secretsErr,
		checkSingleVersions("--key", keys),
		linkKeySpecs(keys),
		checkDistinct("--secret", destinationsOf(keys, secrets)),
	)
	if err != nil {
		return nil, nil, err
	}
	if len(keys) == 0 && len(secrets) == 0 {
		return nil, nil, cli.Usagef("nothing to deliver; pass --key (as in --key db=db.key) or --secret")
	}
	return keys, secrets, nil
}

// credentialServer answers systemd's requests for LoadCredential=.
type credentialServer struct {
	keys         []keySpec
	getKey       func(context.Context, keySpec) ([]byte, error)
	secrets      []secretSpec
	getSecret    func(context.Context, secretSpec) ([]byte, error)
	log          *slog.Logger
	inherited    []*net.UnixConn // unanswered connections of a previous process that was killed
	notifySocket string          // systemd's notification socket, or empty
}

// serve answers requests until ctx ends. It needs no connection limit, because systemd only connects when it starts a service.
func (c *credentialServer) serve(ctx context.Context, l *net.UnixListener) error {
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	var running sync.WaitGroup
	defer running.Wait()
	for _, conn := range c.inherited {
		running.Go(func() { c.handleConnection(conn, func(string) error { return errKilled }) })
	}
	for {
		conn, err := l.AcceptUnix()
		if err != nil && ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		running.Go(func() { c.handleConnection(conn, func(id string) error { return c.sendCredential(ctx, conn, id) }) })
	}
}

var errKilled = errors.New("the credentials server was killed during the request: restart the service")

// handleConnection makes sure that a connection ends with either a credential or a refusal.
func (c *credentialServer) handleConnection(conn *net.UnixConn, answer func(id string) error) {
	defer conn.Close()
	defer conn.CloseWrite() // Close alone would not end the stream, because systemd may hold a copy of the connection
	unit, id, err := c.answerRequest(conn, answer)
	if err != nil {
		c.log.Error("no credential", "unit", unit, "credential", id, "error", err)
		refuseCredential(conn)
		return
	}
	c.log.Info("credential given", "unit", unit, "credential", id)
}

// answerRequest identifies a request, and calls answer. Before that, it hands a copy of the connection to systemd, so that
// the next process can refuse the request if this one is killed. It returns the unit and the credential ID for the log,
// even with an error.
func (c *credentialServer) answerRequest(conn *net.UnixConn, answer func(id string) error) (unit, id string, err error) {
	unit, id, err = parseCredentialRequest(conn.RemoteAddr())
	if err != nil {
		return unit, id, err
	}
	if err := storeInSystemd(conn, c.notifySocket); err != nil {
		return unit, id, err
	}
	return unit, id, answer(id)
}

// refuseCredential makes systemd fail the service. Closing the connection is not enough: systemd would treat that as an empty
// credential, and start the service. But every version of systemd rejects a credential of more than 1 MiB (CREDENTIAL_SIZE_MAX).
// So this function writes until systemd hangs up.
//
// There is no timeout, because the host can pause systemd for any time, and the part written so far would then become the
// credential. The data is random, so that nobody would know such a key.
func refuseCredential(conn *net.UnixConn) { _, _ = io.Copy(conn, rand.Reader) }

// refuseAll refuses the pending requests after the command has failed. Nothing else would answer them, so their services would wait
// forever.
func (c *credentialServer) refuseAll(ctx context.Context, l *net.UnixListener, why error) {
	c.getKey = func(context.Context, keySpec) ([]byte, error) { return nil, why }
	c.getSecret = func(context.Context, secretSpec) ([]byte, error) { return nil, why }
	ctx, cancel := context.WithTimeout(ctx, refuseAllDuration)
	defer cancel()
	_ = c.serve(ctx, l) // the caller reports the original failure
}

// parseCredentialRequest parses the address that systemd gives its end of the connection: @<random>/unit/<unit>/<credential>.
func parseCredentialRequest(from net.Addr) (unit, id string, err error) {
	parts := strings.Split(from.String(), "/")
	if len(parts) != 4 || !strings.HasPrefix(parts[0], "@") || parts[1] != "unit" {
		return "", "", errors.New("the connection is not a credential request from systemd: use LoadCredential= with the path of the socket")
	}
	return parts[2], parts[3], nil
}

func (c *credentialServer) sendCredential(ctx context.Context, conn *net.UnixConn, id string) error {
	content, err := c.fetchCredential(ctx, id)
	if err != nil {
		return err
	}
	defer clear(content)
	_, err = conn.Write(content)
	return err
}

func (c *credentialServer) fetchCredential(ctx context.Context, id string) ([]byte, error) {
	for _, spec := range c.keys {
		if spec.destination == id {
			return c.getKey(ctx, spec)
		}
	}
	for _, spec := range c.secrets {
		if spec.destination == id {
			return c.getSecret(ctx, spec)
		}
	}
	return nil, errors.New("unknown credential ID: add a --key or --secret for it")
}
