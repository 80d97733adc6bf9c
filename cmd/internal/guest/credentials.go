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

// farewell is how long everybody is refused before a failure ends the command: who has asked already, and who asks at the same time.
const farewell = time.Second

// CredentialsCommand gives keys to systemd, which gives them to services.
func CredentialsCommand(s *cli.Streams, source func() Source) *cobra.Command {
	var f flags
	var keys, stored []string
	var socket string
	cmd := &cobra.Command{
		Use: "credentials", Short: "Serve keys and secrets to systemd services through LoadCredential=",
		Long: `Listens on a Unix socket that a unit can name in LoadCredential=. The service finds the key as a file in $CREDENTIALS_DIRECTORY, and needs
no code changes or privileges. Each key or secret is requested from the cluster when the service starts, and is not cached.

Under systemd the socket comes from claviger-credentials.socket; see docs/how-to/guests.md. Only root may connect.` + versionsHelp,
		Example: "  claviger credentials --key db=db.key,version=1,record=/srv/db/key.record\n\n  # in the service\n  LoadCredential=db.key:/run/claviger/credentials",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			given, err := parseWanted("--key", "raw", keys)
			if err != nil {
				return err
			}
			secrets, err := parseSecrets("--secret", stored, false)
			if err := errors.Join(err, oneEach("--key", given), relate(given), distinct("--secret", placesOf(given, secrets))); err != nil {
				return err
			}
			if len(given)+len(secrets) == 0 {
				return cli.Usagef("nothing to deliver; pass --key (as in --key db=db.key) or --secret")
			}
			defer s.QueueLog()()
			log, err := daemon.Log{}.Logger(s)
			if err != nil {
				return err
			}
			l, kept, err := credentialsSocket(s, socket)
			if err != nil {
				return err
			}
			defer l.Close()
			c := &credentials{given: given, secrets: secrets, log: log, kept: kept, notify: s.Getenv("NOTIFY_SOCKET")}
			err = f.open(cmd.Context(), func(ctx context.Context, k *session) error {
				if err := k.needPolicy(); err != nil && len(secrets) > 0 {
					return err
				}
				k.warn = func(text string) { log.Warn(text) }
				k.warnOfImage(given)
				log.Info("ready", "socket", l.Addr(), "keys", len(given), "secrets", len(secrets))
				c.get, c.getSecret = k.get, k.secretValue
				return c.serve(ctx, l)
			})
			if err != nil {
				c.refuseAll(cmd.Context(), l, err)
			}
			return err
		},
	}
	f.register(s, source(), cmd, startTimeout)
	cmd.Flags().StringArrayVar(&keys, "key", nil, "`NAME=ID`: serve a key as the credential ID. "+wantedHelp+"; may be repeated")
	cmd.Flags().StringArrayVar(&stored, "secret", nil, "`NAME=ID`: serve a stored secret as the credential ID. "+secretHelp)
	cmd.Flags().StringVar(&socket, "socket", "/run/claviger/credentials", "`file` to listen on without socket activation")
	return cmd
}

type credentials struct {
	given     []wanted
	get       func(context.Context, wanted) ([]byte, error)
	secrets   []wantedSecret
	getSecret func(context.Context, wantedSecret) ([]byte, error)
	log       *slog.Logger
	kept      []*net.UnixConn // of a process that was killed
	notify    string          // systemd's socket for notifications, or empty
}

// serve answers until ctx ends. Readers are few: systemd, once for each start of a service.
func (c *credentials) serve(ctx context.Context, l *net.UnixListener) error {
	stop := context.AfterFunc(ctx, func() { l.Close() })
	defer stop()
	var running sync.WaitGroup
	defer running.Wait()
	for _, conn := range c.kept {
		running.Go(func() { c.handle(conn, func(string) error { return errKilled }) })
	}
	for {
		conn, err := l.AcceptUnix()
		if err != nil && ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		running.Go(func() { c.handle(conn, func(id string) error { return c.answer(ctx, conn, id) }) })
	}
}

var errKilled = errors.New("the credentials server was killed during the request: restart the service")

// handle sees to it that a connection ends with a key or with a refusal.
func (c *credentials) handle(conn *net.UnixConn, answer func(id string) error) {
	defer conn.Close()
	defer conn.CloseWrite() // systemd may have the connection, too
	unit, id, err := requested(conn.RemoteAddr())
	if err == nil {
		err = keep(conn, c.notify)
	}
	if err == nil {
		err = answer(id)
	}
	if err != nil {
		c.log.Error("no credential", "unit", unit, "credential", id, "error", err)
		refuse(conn)
		return
	}
	c.log.Info("credential given", "unit", unit, "credential", id)
}

// refuse makes systemd fail the service. For systemd a connection without data is an empty credential, and the service would start with it. All
// releases fail for more than 1 MiB (CREDENTIAL_SIZE_MAX). So this writes until systemd hangs up. There is no time limit: the host can stop
// systemd for as long as it likes, and then a part would be the credential. The data are random, so that nobody knows such a key.
func refuse(conn *net.UnixConn) { _, _ = io.Copy(conn, rand.Reader) }

// refuseAll refuses who waits for a command that has failed. Nobody else would answer, and their services would wait for ever.
func (c *credentials) refuseAll(ctx context.Context, l *net.UnixListener, why error) {
	c.get = func(context.Context, wanted) ([]byte, error) { return nil, why }
	c.getSecret = func(context.Context, wantedSecret) ([]byte, error) { return nil, why }
	ctx, cancel := context.WithTimeout(ctx, farewell)
	defer cancel()
	_ = c.serve(ctx, l) // what matters is why it failed before
}

// requested reads the name that systemd gives its end of the connection: @<random>/unit/<unit>/<credential>.
func requested(from net.Addr) (unit, id string, err error) {
	parts := strings.Split(from.String(), "/")
	if len(parts) != 4 || !strings.HasPrefix(parts[0], "@") || parts[1] != "unit" {
		return "", "", errors.New("the connection is not a credential request from systemd: use LoadCredential= with the path of the socket")
	}
	return parts[2], parts[3], nil
}

func (c *credentials) answer(ctx context.Context, conn *net.UnixConn, id string) error {
	content, err := c.content(ctx, id)
	if err != nil {
		return err
	}
	defer clear(content)
	_, err = conn.Write(content)
	return err
}

func (c *credentials) content(ctx context.Context, id string) ([]byte, error) {
	for _, w := range c.given {
		if w.place == id {
			return c.get(ctx, w)
		}
	}
	for _, w := range c.secrets {
		if w.place == id {
			return c.getSecret(ctx, w)
		}
	}
	return nil, errors.New("unknown credential ID: add a --key or --secret for it")
}
