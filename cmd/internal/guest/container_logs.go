//go:build linux

package guest

import (
	"fmt"
	"log/slog"
	"net"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/cmd/internal/container/launcher"
	"github.com/claviger/claviger/cmd/internal/container/logserver"
)

// ContainerLogsCommand returns the command 'container-logs'. It is hidden, because only a generated unit of a guest image calls it.
func ContainerLogsCommand(s *cli.Streams) *cobra.Command {
	return &cobra.Command{
		Use: "container-logs", Short: "Serve the state and the logs of this guest's containers",
		Long:    "Answers 'claviger guest ps' and 'claviger guest logs' for the readers that this image names. The unit guest-logs.service calls this command.",
		Example: "  claviger container-logs",
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			app, err := launcher.ReadApplication()
			if err != nil {
				return err
			}
			listener, err := net.Listen("tcp", fmt.Sprint(":", container.LogPort))
			if err != nil {
				return err
			}
			return logserver.Serve(cmd.Context(), listener, logserver.Config{
				Application:     app,
				CertificateFile: container.AgentDir + "/tls/both.pem",
				ConditionsDir:   launcher.ConditionsDir,
				Command:         exec.CommandContext,
				Log:             slog.New(slog.NewTextHandler(s.Err, nil)),
			})
		},
	}
}
