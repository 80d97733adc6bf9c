// Package adminapi implements 'claviger api', a local HTTP server that manages policies for programs that cannot speak attested
// TLS. It is a thin layer over the packages admin, secret and audit. openapi.json specifies it, and DESIGN.md gives the reasons.
package adminapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/httpserver"
)

// serveFlags holds the flags of 'claviger api'.
type serveFlags struct {
	cluster   connect.Flags
	keys      []string // a list, so that a second key is refused instead of replacing the first
	readOnly  bool
	listen    string
	tokenFile string
}

// Command returns 'claviger api'.
func Command(s *cli.Streams) *cobra.Command {
	var f serveFlags
	cmd := &cobra.Command{
		Use: "api", Short: "Run a local HTTP server that lets any program manage policies",
		Long: `Accepts plain HTTP requests on this machine, attests the cluster, and signs with your key. Each change is first a plan, which shows
who loses access. The server signs it only when a caller approves its hash. Each approver runs their own server.

Each request needs the header 'Authorization: Bearer' with the content of the token file, which is new after each start. A caller with the
token can sign as you, but cannot change a policy's approvers or writers. Browsers are refused.

GET /v1/openapi.json describes the routes. --timeout limits each exchange with the cluster. See docs/how-to/automate.md.`,
		Example: `  claviger api --cluster production --key ~/.ssh/id_ed25519
  claviger api --cluster production --key ~/.ssh/id_ed25519 --read-only --listen 127.0.0.1:7420`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return f.run(cmd.Context(), s) },
	}
	flags := cmd.Flags()
	f.cluster.Register(s, flags)
	flags.StringArrayVar(&f.keys, "key", nil, "`file` of your SSH key; a key with a passphrase must be in ssh-agent")
	flags.BoolVar(&f.readOnly, "read-only", false, "use the key only to read lists, usage and audit trails")
	flags.StringVar(&f.listen, "listen", defaultAddress(), "unix:PATH, or a loopback `address`, which another user can take once the server has ended")
	flags.StringVar(&f.tokenFile, "token-file", "", "write the callers' token into this `file`; default api.token, or NAME.token for unix:NAME.sock")
	return cmd
}

func (f *serveFlags) run(ctx context.Context, s *cli.Streams) error {
	srv, status, err := f.openServer(ctx)
	if err != nil {
		return err
	}
	tokenFile := cmp.Or(f.tokenFile, defaultTokenFile(f.listen))
	l, err := loopback.Listen("api", f.listen, tokenFile)
	if err != nil {
		return err
	}
	if err := printAddress(s, status, l.Address(), tokenFile); err != nil {
		return errors.Join(err, l.Close())
	}

	restoreLog := s.QueueLog() // a slow reader of standard error must not block requests
	defer restoreLog()
	const verbose = true
	srv.log = cli.Logger(s, verbose)
	err = l.Serve(ctx, httpserver.Server{
		Handler: srv.newHandler(l.Guard),
		Log:     srv.log,
		Quiet:   true,
		Bounds:  httpserver.Bounds{Conns: maxConnections},
		Header:  maxHeader,
	})
	return errors.Join(err, l.Close())
}

// openServer checks the key, its journal and the cluster, so that a mistake shows at the start and not during a revocation.
func (f *serveFlags) openServer(ctx context.Context) (*server, *statusReply, error) {
	if len(f.keys) > 1 {
		return nil, nil, cli.Usagef("--key is given twice, so one token would count as two approvers; each approver runs their own server")
	}
	srv := &server{
		cluster:  f.cluster,
		env:      withoutPrompts(f.cluster.Streams.Env),
		key:      cmp.Or(f.keys...),
		readOnly: f.readOnly || len(f.keys) == 0,
		log:      slog.New(slog.DiscardHandler),
		readers:  make(semaphore, maxReaders),
		writer:   make(semaphore, 1),
	}
	srv.cluster.Memory = new(connect.Memory)
	if srv.key != "" {
		if err := srv.checkKey(ctx); err != nil {
			return nil, nil, err
		}
	}
	status, err := srv.readStatus(ctx, &srv.cluster)
	if err != nil {
		return nil, nil, err
	}
	return srv, status, nil
}

// defaultAddress is a Unix socket, because any local user can take the port of a killed server, and receive its callers' secrets.
// Few clients on Windows can use such a socket.
func defaultAddress() string {
	if runtime.GOOS == "windows" {
		return "127.0.0.1:7420"
	}
	return "unix:api.sock"
}

// defaultTokenFile names the token after a Unix socket, so that two servers in one folder do not replace each other's token.
func defaultTokenFile(listen string) string {
	if path, isUnix := strings.CutPrefix(listen, "unix:"); isUnix {
		return strings.TrimSuffix(path, ".sock") + ".token"
	}
	return "api.token"
}

func printAddress(s *cli.Streams, status *statusReply, address, tokenFile string) error {
	out := map[string]any{"address": address, "token_file": tokenFile, "cluster_id": status.ClusterID, "signer": status.Signer, "read_only": status.ReadOnly}
	return s.Print(out, func(w io.Writer) {
		table := cli.Rows{W: w}
		table.Add("cluster", "%s, id %s", status.Name, status.ClusterID)
		if status.ReadOnly {
			table.Add("signs", "no changes")
		} else {
			table.Add("signs as", "%s", status.Signer)
		}
		fmt.Fprintf(w, "Listening at %s, with the token in %s. Interrupt to stop.\n", address, tokenFile)
	})
}
