package key

import (
	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/approval"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// stepCommand completes cmd as a command that signs a statement about the keys of the policy named in its first argument.
func stepCommand(s *cli.Streams, f *approval.StepFlags, cmd *cobra.Command, change func(args []string) admin.Change) *cobra.Command {
	cmd.Long += approval.HowToApprove
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return f.Run(cmd.Context(), change(args)) }
	f.Register(s, cmd.Flags())
	return cmd
}

func keyRotateCommand(s *cli.Streams) *cobra.Command {
	var version api.Version
	var f approval.StepFlags
	var holders []api.PolicyHolder
	var changeKeys bool
	cmd := stepCommand(s, &f, &cobra.Command{
		Use: "rotate POLICY", Short: "Create a new version of a policy's keys",
		Long: `Adds a key version to the policy. Earlier versions remain available until you run 'claviger key disable'.
Every allowed build obtains the new version, so rotate only after a revocation has been applied.

Apps and function hosts re-encrypt their stores automatically. A disk keeps its key until its guest copies it to a new disk.
A program of 'claviger run' keeps its version until it has re-encrypted its data. A Go program seals new blobs with the new version,
and must seal its earlier blobs again: see docs/how-to/rotation.md. The agent's transit keys also switch to the new version, so
verifiers need their new public keys. 'claviger key inventory' shows which workloads still use old versions.

The new version is derived from the newest root secret, unless a recovery has lost entries. The statement names the root.
If a recovery has lost a rotation, use 'claviger repair', which finds the original root in your journal.

Without a journal, --key-version and --generation assign a different root to an existing version. This changes its keys, so stop
its workloads first. 'claviger key inventory' shows which root a refused workload needs.`,
		Example: "  claviger key rotate acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			if f.Signs() && version.Counter > 0 {
				holders, err = f.Holders(cmd.Context(), args[0])
			}
			return err
		},
	}, func(args []string) admin.Change {
		return admin.Rotate(args[0], admin.Rotation{Version: version, Holders: holders, ChangeKeysUnsafe: changeKeys})
	})
	cmd.Flags().BoolVar(&changeKeys, "change-keys-unsafe", false, "give an existing version a newer root, although holders use its keys")
	cmd.Flags().Uint64Var(&version.Generation, "generation", 0, "root `generation` of the new version; by default the cluster chooses")
	cmd.Flags().Uint64Var(&version.Counter, "key-version", 0, "with --generation: the `version` of a lost rotation that was repeated with the wrong root")
	cli.Renamed(cmd.Flags(), "counter", "key-version")
	return cmd
}

func keyDisableCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var counter uint64
	cmd := stepCommand(s, &f, &cobra.Command{
		Use: "disable POLICY", Short: "Disable old key versions (reversible with 'key enable')",
		Long: `Makes the cluster refuse the given key version and all earlier ones. Nothing is lost: 'claviger key enable' restores the same keys.

'claviger key inventory' lists workloads that request a disabled version. A running process keeps the keys in its memory, so the
list is complete only after every workload has restarted.`,
		Example: "  claviger key disable acme/orders --key-version 1 --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
	}, func(args []string) admin.Change {
		return admin.Disable(args[0], counter)
	})
	cmd.Flags().Uint64Var(&counter, "key-version", 0, "last `version` to disable")
	cli.Renamed(cmd.Flags(), "counter", "key-version")
	return cmd
}

func keyEnableCommand(s *cli.Streams) *cobra.Command {
	return stepCommand(s, new(approval.StepFlags), &cobra.Command{
		Use: "enable POLICY", Short: "Re-enable a policy's disabled key versions",
		Long: `Makes all disabled versions available again. Blocked workloads resume automatically. Retired versions cannot be restored.
While a version is enabled, a revoked build that has had it can forge data under it.`,
		Example: "  claviger key enable acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
	}, func(args []string) admin.Change {
		return admin.Enable(args[0])
	})
}

func keyRetireCommand(s *cli.Streams) *cobra.Command {
	var f approval.StepFlags
	var counter uint64
	var holders []api.PolicyHolder
	var loseData bool
	cmd := stepCommand(s, &f, &cobra.Command{
		Use: "retire POLICY", Short: "Permanently destroy disabled key versions, and the data that needs them",
		Long: `The given key version and all earlier ones are never released again, so data and backups that use them become
unreadable. This cannot be undone, and no check can make it safe, because the cluster does not know every copy of your data.
A rotation does not need this command: it ends with 'claviger key disable'.

The versions must be disabled, and --lose-data-unsafe is required. With --key, the command lists the holders that the cluster
knows, but they do not stop it.`,
		Example: "  claviger key retire acme/orders --key-version 1 --lose-data-unsafe --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			if f.Signs() {
				holders, err = f.Holders(cmd.Context(), args[0])
			}
			return err
		},
	}, func(args []string) admin.Change {
		return admin.Retire(args[0], counter, holders, loseData)
	})
	cmd.Flags().Uint64Var(&counter, "key-version", 0, "last `version` to retire")
	cli.Renamed(cmd.Flags(), "counter", "key-version")
	cmd.Flags().BoolVar(&loseData, "lose-data-unsafe", false, "required: accept that all data that needs these keys is lost")
	return cmd
}
