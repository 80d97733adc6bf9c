//go:build !linux

package guest

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// Commands returns no commands, because the guest commands need Linux for cryptsetup, mounts and anonymous memory files.
func Commands(*cli.Streams) []*cobra.Command { return nil }

// Become does nothing, because claviger-guest exists only for Linux.
func Become(_, _ []string) {}
