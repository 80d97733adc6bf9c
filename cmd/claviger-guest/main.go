//go:build linux

// Command claviger-guest provides a cluster's keys to a confidential VM: it opens encrypted disks and starts programs
// with keys. It trusts the roots of Intel and AMD, links no simulator, and is small enough for a measured image, where it
// may be installed under the name claviger. The commands of the same names in the claviger CLI run a simulated guest.
package main

import (
	"context"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/guest"
)

// clusterID optionally pins a cluster in the measured binary. Set it with
// go build -ldflags "-X main.clusterID=<64 hex digits>".
var clusterID string

func main() { cli.Main(run) }

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	root := cli.Group(filepath.Base(os.Args[0]), "Keys for a TDX guest: open its disk, start its programs",
		guest.DiskCommand(s, source),
		guest.RunCommand(s, source),
		guest.CredentialsCommand(s, source),
		guest.RunKeyCommand(s, source),
		guest.AgentCommand(s, source),
		guest.ContainerCommand(s),
		guest.ContainerLogsCommand(s),
	)
	root.Long = `In an Intel TDX guest, claviger gets keys that a cluster gives to this guest's code and to nothing else.

It runs as root. /etc/claviger/cluster.json says which cluster to trust, and has to be part of the measured image.

Exit codes: 0 done, 1 refused or failed, 2 wrong usage.`

	var configToCheck string
	root.Flags().StringVar(&configToCheck, "check", "",
		"say what is wrong with a configuration `file` and the files that it names, and end; writes nothing, asks nobody")
	showHelp := root.RunE
	root.RunE = func(cmd *cobra.Command, args []string) error {
		if configToCheck == "" {
			return showHelp(cmd, args)
		}
		return (&guest.Hardware{Pinned: clusterID}).Check(s, configToCheck)
	}
	return cli.Run(ctx, root, s, args)
}

func source() guest.Source {
	return &guest.Hardware{Pinned: clusterID}
}
