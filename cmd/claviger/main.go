package main

import (
	"context"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/adminapi"
	"github.com/claviger/claviger/cmd/claviger/internal/app"
	"github.com/claviger/claviger/cmd/claviger/internal/attest"
	"github.com/claviger/claviger/cmd/claviger/internal/audit"
	"github.com/claviger/claviger/cmd/claviger/internal/backup"
	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/console"
	"github.com/claviger/claviger/cmd/claviger/internal/dev"
	"github.com/claviger/claviger/cmd/claviger/internal/evidence"
	"github.com/claviger/claviger/cmd/claviger/internal/firmware"
	"github.com/claviger/claviger/cmd/claviger/internal/fn"
	"github.com/claviger/claviger/cmd/claviger/internal/guest"
	"github.com/claviger/claviger/cmd/claviger/internal/guestimage"
	"github.com/claviger/claviger/cmd/claviger/internal/here"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/log"
	"github.com/claviger/claviger/cmd/claviger/internal/manpage"
	"github.com/claviger/claviger/cmd/claviger/internal/measure"
	"github.com/claviger/claviger/cmd/claviger/internal/operate"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/quote"
	"github.com/claviger/claviger/cmd/claviger/internal/repair"
	"github.com/claviger/claviger/cmd/claviger/internal/secret"
	"github.com/claviger/claviger/cmd/claviger/internal/store"
	"github.com/claviger/claviger/cmd/internal/cli"
)

func main() {
	guest.Become(os.Args, os.Environ())
	cli.Main(run)
}

func run(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int {
	s := &cli.Streams{Env: env, In: stdin, Out: stdout, Err: stderr}
	return cli.Run(ctx, newRootCommand(s), s, args)
}

func newRootCommand(s *cli.Streams) *cobra.Command {
	root := &cobra.Command{
		Use:   "claviger",
		Short: "Key derivation service and attestation server for confidential computing",
		Long: `Claviger is a key derivation service and attestation server. Its Raft cluster of enclaves gives the same code the same
sealing key on any machine. It also delivers secrets and certificates, and runs confidential functions.

Start with 'claviger demo'. Then leave 'claviger dev' running, and create a program with 'claviger init seal NAME'.

Commands find their cluster through --cluster, which takes the cluster's folder or its file. To set it once, export CLAVIGER_CLUSTER.

Exit codes: 0 success, 1 refused or failed, 2 usage error. 'policy apply', 'guest publish', 'cluster restore' and 'repair'
exit with 4 while others must sign.`,
		Args: cli.NoCommand,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	root.PersistentPostRun = func(cmd *cobra.Command, _ []string) { warnOfIgnoredFlags(s, cmd) }
	addCommands := func(title string, commands ...*cobra.Command) {
		addGroup(root, title)
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	// The groups have the order of the README and of the manual's index.
	addCommands("Get started, and seal data:",
		dev.DemoCommand(s, repair.Once), devCommand(s), dev.InitCommand(s))
	addCommands("Manage policies, keys and secrets:",
		policy.Command(s), adminapi.Command(s), key.Command(s), secret.Command(s), audit.Command(s))
	addCommands("Run a cluster:",
		operate.Command(s), console.Command(s), measure.Command(s), log.Command(s), repair.Command(s))
	addCommands("Run functions and apps:",
		fn.Command(s), app.Command(s), backup.Command(s))
	addCommands("Run existing services in confidential VMs (guests):",
		append(guest.Commands(s), guestimage.Command(s), secret.CertificateCommand(s))...)
	addCommands("Verify attestation evidence:",
		quote.Command(s), evidence.Command(s), attest.Command(s), here.Command(s), collateral.Command(s))
	const others = "Other commands:"
	addCommands(others,
		dev.SimCommand(s), firmware.Command(s), store.Command(s), cluster.ReportCommand(s), quote.BenchCommand(s),
		manpage.Command(s, isSimulatorFlag), versionCommand(s))
	root.SetHelpCommandGroupID(others)
	root.SetCompletionCommandGroupID(others)
	arrangeHelp(root)
	explainDefaultKinds(root)
	policy.AddCompletions(s, root)
	return root
}

// devCommand returns 'claviger dev', with a warning if other commands in this shell would not find its cluster.
func devCommand(s *cli.Streams) *cobra.Command {
	cmd := dev.DevCommand(s)
	dev.AcceptCommand(cmd, s, guest.Commands)
	cmd.PreRun = func(_ *cobra.Command, args []string) {
		if selected := s.Getenv(connect.ClusterVariable); selected != "" && len(args) == 0 {
			s.Notice("warning: " + connect.ClusterVariable + " directs commands to " + selected + "; unset it to work with the cluster of 'claviger dev'")
		}
	}
	return cmd
}
