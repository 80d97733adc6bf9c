// Command claviger-archive stores the encrypted archives of key nodes on the host, outside their enclaves. Nodes write to
// it over TCP, and it keeps plain files, or a raft-boltdb database, for each boot. The nodes do not trust it.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

func main() { cli.Main(run) }

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	cmd := daemon.Command(s, "claviger-archive CONFIG", "Store the encrypted archives of key nodes outside their enclaves",
		`Stores the Raft logs of key nodes that are configured with 'archive: remote'. Each boot of a node writes a new archive,
which is read only during a recovery. CONFIG is a YAML file:

  listen: 127.0.0.1:7400     # plain TCP, so use loopback or a private network
  data: /var/lib/claviger    # for one cluster, one directory per boot; 'claviger cluster prune' deletes old ones
  archive: file              # file (default): append-only files; bolt: raft-boltdb, which fails on a full disk
  log: {level: info}

The nodes encrypt and authenticate the data. Like a disk, this server can lose it, but cannot read or forge it. Anyone who can
reach its port can fill its disk. A node that loses its archive server stops serving and keeps its root secrets in memory, so
stop the nodes first, and do not let a quorum depend on one server.`,
		"  claviger-archive /etc/claviger/archive.yaml\n  claviger-archive list 127.0.0.1:7400",
		func(ctx context.Context, file string) error { return serve(ctx, s, file) },
		func(s *cli.Streams, file string) error {
			return daemon.Check(s, file, func(c *Config) daemon.Log { return c.Log }, func(c *Config, f *daemon.Faults) {
				f.Listen("listen", c.Listen)
				f.Directory("data", c.Data)
			})
		})
	cmd.AddCommand(listCommand(s), readCommand(s))
	return cli.Run(ctx, cmd, s, args)
}

func serve(ctx context.Context, s *cli.Streams, file string) error {
	c, log, err := daemon.Load(s, file, func(c *Config) daemon.Log { return c.Log })
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(c.Data, 0o700); err != nil {
		return err
	}
	l, err := net.Listen("tcp", c.Listen)
	if err != nil {
		return err
	}
	log.Info("ready", "listen", l.Addr().String(), "archive", c.Archive, "data", c.Data)
	return remote.NewServer(c.backend(ctx, log), log).Serve(ctx, restrictClients(l, c.networks, log))
}

// listEntry is one archive in the JSON output of the list command.
type listEntry struct {
	Server  string `json:"server"`
	Attempt uint16 `json:"attempt"`
}

func listCommand(s *cli.Streams) *cobra.Command {
	timeout := 10 * time.Second
	cmd := &cobra.Command{
		Use: "list HOST:PORT", Short: "List the archives on a server",
		Long: `Prints the server id of each archive, one per boot of a node. A boot that reopened its store has more than one attempt.
The list is not authenticated: an archive is verified only when a recovery opens it.`,
		Example: "  claviger-archive list 127.0.0.1:7400\n  claviger-archive list --json 127.0.0.1:7400",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := daemon.Address("the argument", args[0]); err != nil {
				return &cli.UsageError{Err: err}
			}
			names, err := remote.List(cmd.Context(), args[0], remote.Options{Timeout: timeout})
			if err != nil {
				return err
			}
			out := make([]listEntry, len(names))
			for i, n := range names {
				out[i] = listEntry{Server: n.Server.String(), Attempt: n.Attempt}
			}
			return s.Print(out, func(w io.Writer) {
				for _, n := range names {
					fmt.Fprintln(w, n)
				}
			})
		},
	}
	cmd.Flags().DurationVar(&timeout, "timeout", timeout, "timeout for connecting and for each response")
	return cmd
}

// readCommand returns the hidden command that the server runs as a child process to read a database. See
// recordsFromProcess.
func readCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "read-bolt DIR", Short: "Print the records of one database, framed", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := limitMemory(maxReaderMemory); err != nil {
				return err
			}
			if err := printRecords(s.Out, args[0]); err != nil && !errors.Is(err, syscall.EPIPE) { // EPIPE: the server has stopped reading
				return err
			}
			return nil
		},
	}
}
