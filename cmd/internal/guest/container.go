//go:build linux

package guest

import (
	"fmt"
	"net"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/launcher"
)

// ContainerCommand returns the command 'container'. It is hidden, because only the generated units of a guest image call it.
func ContainerCommand(s *cli.Streams) *cobra.Command {
	var watchStartup bool
	var fields []string
	report := func(message string) {
		if !logToConsole(s, message, fields...) {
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
			// The journal cannot look up the unit of a process that has ended, as a launcher does after its last report.
			service := container.Service{Name: args[0]}
			fields = []string{"UNIT=" + service.Unit()}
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
func logToConsole(s *cli.Streams, message string, fields ...string) bool {
	if s.Getenv("JOURNAL_STREAM") == "" {
		return false
	}
	journal, err := net.Dial("unixgram", "/run/systemd/journal/socket")
	if err != nil {
		return false
	}
	defer journal.Close()
	line := cli.Plain(strings.ReplaceAll(message, "\n", "; "))
	entry := append([]string{"SYSLOG_IDENTIFIER=claviger-system", "PRIORITY=4", "MESSAGE=" + line}, fields...)
	_, err = fmt.Fprintln(journal, strings.Join(entry, "\n"))
	return err == nil
}
