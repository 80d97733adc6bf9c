//go:build linux

package guest

import (
	"fmt"
	"log/slog"
	"os/signal"
	"syscall"

	"github.com/claviger/claviger/cmd/internal/agent"
)

// openAuditFile returns the file of --audit-file, or nil without that flag.
func openAuditFile(name string, log *slog.Logger) (*agent.AuditFile, error) {
	if name == "" {
		return nil, nil
	}
	file, err := agent.NewAuditFile(name, log)
	if err != nil {
		return nil, fmt.Errorf("--audit-file: %w", err)
	}
	// Rotation scripts that were written for Vault send SIGHUP, which would otherwise stop the agent.
	signal.Ignore(syscall.SIGHUP)
	return file, nil
}
