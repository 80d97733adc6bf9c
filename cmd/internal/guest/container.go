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
	return &cobra.Command{
		Use: "container SERVICE", Short: "Run a container of this guest's image",
		Long:    "Runs a service of the Compose file from which 'claviger guest' built this image. The unit container-SERVICE.service calls this command.",
		Example: "  claviger container web",
		Hidden:  true,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			err := launcher.Run(cmd.Context(), launcher.Config{
				Service:        args[0],
				CredentialsDir: s.Getenv("CREDENTIALS_DIRECTORY"),
				Output:         s.Err,
				Report: func(message string) {
					if !logToConsole(s, message) {
						fmt.Fprintln(s.Err, cli.Plain(message))
					}
				},
			})
			if err != nil && logToConsole(s, err.Error()) {
				return cli.Ended(1)
			}
			return err
		},
	}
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
