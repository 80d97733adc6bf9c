package dev

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// The variables that 'claviger dev -- COMMAND' adds to the cluster's and the agent's. The packages for Python and Node take the second
// as the sign that the agent is one for tests.
const (
	policyVariable = "CLAVIGER_DEV_POLICY"
	keyVariable    = "CLAVIGER_DEV_KEY"
)

const commandHelp = `

With -- COMMAND, it instead runs that command under an agent, on a new cluster of one node, and exits with its code. It uses
free ports and a temporary folder, and leaves nothing behind. The policy is dev/test. The command gets the agent's variables, the
cluster's, the policy's id in $` + policyVariable + `, and the file of its approver's key in $` + keyVariable + `. This needs Linux.`

// AcceptCommand adds the form 'claviger dev -- COMMAND' to the result of DevCommand. The function guestCommands returns new
// commands, among them 'claviger agent'.
func AcceptCommand(dev *cobra.Command, s *cli.Streams, guestCommands func(*cli.Streams) []*cobra.Command) {
	dev.Use += " [COMMAND...]"
	dev.Long += commandHelp
	dev.Example += "\n  claviger dev -- python3 app.py"
	dev.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
			return cli.Usagef("unexpected argument %q; to run a command, write -- before its name", args[0])
		}
		if len(args) == 0 && cmd.ArgsLenAtDash() == 0 {
			return cli.Usagef("the command after -- is missing")
		}
		return nil
	}
	serve := dev.RunE
	dev.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return serve(cmd, args)
		}
		var others []string
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Name != "verbose" {
				others = append(others, f.Name)
			}
		})
		if err := cli.Unused(cmd, "with -- COMMAND", others...); err != nil {
			return err
		}
		var agent *cobra.Command
		for _, c := range guestCommands(s) {
			if c.Name() == "agent" {
				agent = c
			}
		}
		verbose, _ := cmd.Flags().GetBool("verbose") // DevCommand has defined it
		return runOnTemporaryCluster(cmd.Context(), s, agent, cli.Logger(s, verbose), args)
	}
}
