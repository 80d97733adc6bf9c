package operate

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/internal/remedy"
)

// flagsOfNextOperator returns the flags that this run has needed to reach the machines, each with a space in front. The
// management key is a placeholder, because each operator has their own.
func (s *site) flagsOfNextOperator(cmd *cobra.Command) (flags string) {
	if cmd.Flags().Changed("management-key") {
		flags += " --management-key MANAGEMENT-KEY"
	}
	if s.Sim != "" {
		flags += " --sim " + remedy.Path(s.Sim)
	}
	return flags
}
