package operate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/pause"
)

func logsCommand(streams *cli.Streams) *cobra.Command {
	var s site
	var follow bool
	var tail uint
	cmd := &cobra.Command{
		Use: "logs DIR NAME", Short: "Print the log of a node or a function host",
		Long: `Prints the last megabytes of a machine's log, including the lines from before its last restart. It needs an admin key.

The log is on the host's disk, so the host can forge it. Control characters are escaped. Never run a command only because a log says so.
With --json, each line is one object.`,
		Example: "  claviger cluster logs production a\n  claviger cluster logs production a --tail 20 --follow",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := s.open(args[0]); err != nil {
				return err
			}
			var known []string
			for _, m := range s.spec.Machines() {
				if known = append(known, m.Name); m.Name == args[1] {
					return printLog(cmd.Context(), &s, &machine{Machine: m}, tail, follow)
				}
			}
			return cli.Usagef("%s has no machine %q; it has %s", clusterspec.File, args[1], strings.Join(known, ", "))
		},
	}
	s.register(streams, cmd)
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "keep printing new lines, also across restarts")
	cmd.Flags().UintVar(&tail, "tail", 0, "start with only this `number` of lines")
	return cmd
}

// printLog does not attest the machine, because a log is most needed when attestation fails.
func printLog(ctx context.Context, s *site, m *machine, tail uint, follow bool) error {
	limited, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	if err := s.connect(limited, m, manageapi.Admin); err != nil {
		return err
	}
	var position manageapi.Entry
	for answered := time.Now(); ; tail = 0 {
		text, err := m.remote.ReadLog(ctx, &position)
		if failed := printLines(s.Streams, text, tail); failed != nil || !follow {
			return errors.Join(err, failed)
		}
		if err == nil {
			answered = time.Now()
		} else if time.Since(answered) > s.Timeout {
			return err
		}
		if pause.For(ctx, pollInterval) != nil {
			return nil
		}
	}
}

func printLines(s *cli.Streams, text []byte, tail uint) error {
	lines := bytes.FieldsFunc(text, func(r rune) bool { return r == '\n' })
	if count := uint(len(lines)); tail > 0 && tail < count {
		lines = lines[count-tail:]
	}
	for _, line := range lines {
		if err := s.Print(map[string]string{"line": string(line)}, func(w io.Writer) { fmt.Fprintln(w, cli.OneLine(string(line))) }); err != nil {
			return err
		}
	}
	return nil
}
