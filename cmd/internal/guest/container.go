//go:build linux

package guest

import (
	"fmt"
	"net"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container/launcher"
)

// ContainerCommand returns the command 'container'. It is hidden, because only the generated units of a guest image call it.
func ContainerCommand(s *cli.Streams) *cobra.Command {
	var watchStartup bool
	report := func(message string) {
		if !logToConsole(s, message) {
			fmt.Fprintln(s.Err, cli.Plain(message))
		}
	}
	cmd := &cobra.Command{
		Use: "container [SERVICE]", Short: "Run a container of this guest's image",
		Long:    "Runs a service of the Compose file from which 'claviger guest' built this image. The unit container-SERVICE.service calls this command.",
		Example: "  claviger container web",
		Hidden:  true,
		Args: func(cmd *cobra.Command, args []string) error {
			if watchStartup {
				return cobra.NoArgs(cmd, args)
			}
			return cobra.ExactArgs(1)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if watchStartup {
				return launcher.WatchStartup(cmd.Context(), report)
			}
			err := launcher.Run(cmd.Context(), launcher.Config{
				Service:        args[0],
				CredentialsDir: s.Getenv("CREDENTIALS_DIRECTORY"),
				Output:         s.Err,
				Report:         report,
			})
			if err != nil {
				report(err.Error())
				return cli.Ended(launcher.ExitCode(err))
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&watchStartup, "watch-startup", false, "run no service, but report when all are up")
	return cmd
}

// logToConsole writes to the journal under the identifier that claviger-console.service shows to the host, and reports whether it
// could. The standard streams have another identifier, so neither a container's output nor a crash report gets there.
func logToConsole(s *cli.Streams, message string) bool {
	if s.Getenv("JOURNAL_STREAM") == "" {
		return false
	}
	journal, err := net.Dial("unixgram", "/run/systemd/journal/socket")
	if err != nil {
		return false
	}
	defer journal.Close()
	// The journal limits the rate of warnings separately, so a container that prints a lot cannot suppress these messages.
	line := cli.Plain(strings.ReplaceAll(message, "\n", "; "))
	_, err = fmt.Fprintf(journal, "SYSLOG_IDENTIFIER=claviger-system\nPRIORITY=4\nMESSAGE=%s\n", line)
	return err == nil
}
