package key

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// keyStep is a statement about a policy's keys that is under construction, with the cluster state needed to complete it.
type keyStep struct {
	*govern.Statement
	ctx        context.Context
	view       *connect.View
	policy     *api.Policy
	events     []govern.Event
	newestRoot uint64   // the cluster's newest root generation
	remarks    []string // shown to the signer after the explanation of the statement
}

// stepCommand completes cmd as a command that signs a statement about the keys of the policy named in its first argument.
// It calls fill with the remaining arguments, to set the fields that are specific to the kind of statement.
func stepCommand(s *cli.Streams, f *policy.StepFlags, kind govern.Kind, cmd *cobra.Command, fill func(st *keyStep, args []string) error) *cobra.Command {
	cmd.Long += policy.HowToApprove
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return f.Run(cmd, s, func(ctx context.Context, v *connect.View) (*govern.Statement, []string, error) {
			p, events, err := policy.Inspect(ctx, v, args[0])
			if err != nil {
				return nil, nil, err
			}
			st := &keyStep{ctx: ctx, view: v, policy: &p, events: events, newestRoot: v.Now.Generation}
			st.Statement, err = f.Following(kind, &p)
			if err != nil {
				return nil, nil, err
			}
			st.Name = p.Name
			if st.NeedsDisabling() && v.Now.Level < state.LevelDisabling {
				return nil, nil, fmt.Errorf("this needs feature level %d, but the cluster is at %d: update all of its nodes first",
					state.LevelDisabling, v.Now.Level)
			}
			if err := fill(st, args[1:]); err != nil {
				return nil, nil, err
			}
			return st.Statement, append(policy.ExplainStep(st.Statement, govern.InForce(events)), st.remarks...), nil
		})
	}
	f.Register(s, cmd.Flags())
	return cmd
}

func keyRotateCommand(s *cli.Streams) *cobra.Command {
	var version api.Version
	var f policy.StepFlags
	var holders []api.PolicyHolder
	var changeKeys bool
	cmd := stepCommand(s, &f, govern.RotateKeys, &cobra.Command{
		Use: "rotate POLICY", Short: "Create a new version of a policy's keys",
		Long: `Adds a key version to the policy. Earlier versions remain available until you run 'claviger key disable'.
Every allowed build obtains the new version, so rotate only after a revocation has been applied.

Apps and function hosts re-encrypt their stores automatically. For a disk, run 'claviger disk rekey'. A program of 'claviger run'
keeps its version until it has re-encrypted its data: see docs/how-to/rotation.md.
'claviger key inventory' shows which workloads still use old versions.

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
	}, func(st *keyStep, _ []string) error {
		st.Counter = cmp.Or(version.Counter, st.policy.Counter+1)
		st.Generation = version.Generation
		// Naming a version that already exists is a request to change its root.
		if st.Counter <= st.policy.Counter {
			return st.checkRootChange(holders, changeKeys)
		}
		st.remarks = append(st.remarks, fmt.Sprintf("programs of 'claviger run' keep their version; "+
			"only after a program has re-encrypted its data (see docs/how-to/rotation.md), give it --key NAME=FILE,version=%d,record=PATH", st.Counter))
		loss, err := policy.OpenLoss(st.ctx, st.view, st.policy.ID)
		if err != nil {
			return err
		}
		if loss.To > 0 { // a loss awaits repair
			st.remarks = append(st.remarks, "WARNING: the repair after a recovery has not ended with --all-started. "+
				"Until then, this rotation makes the cluster refuse new key names without version=, and new function projects without data")
		}
		return st.chooseRoot(&f, loss)
	})
	cmd.Flags().BoolVar(&changeKeys, "change-keys-unsafe", false, "give an existing version a newer root, although holders use its keys")
	cmd.Flags().Uint64Var(&version.Generation, "generation", 0, "root `generation` of the new version; by default the cluster chooses")
	cmd.Flags().Uint64Var(&version.Counter, "key-version", 0, "with --generation: the `version` of a lost rotation that was repeated with the wrong root")
	cli.OldSpelling(cmd.Flags(), "counter", "key-version")
	return cmd
}

// chooseRoot sets the root generation of a new version, unless a flag has set it. The generations from loss.From to loss.To
// are those that lost statements may have used. Both are zero if no loss awaits repair.
func (st *keyStep) chooseRoot(f *policy.StepFlags, loss api.Loss) error {
	// A cluster with only one root needs no generation, and older commands can then still read the statement.
	if st.Generation > 0 || st.newestRoot == api.FirstGeneration {
		return nil
	}
	root := st.policy.RootOf(st.Counter)
	var lostRoot uint64
	if st.view.Now.Level >= state.LevelDisabling {
		lostRoot = f.LostRoot(st.view, st.policy)
		root = cmp.Or(lostRoot, root)
		st.Generation = root
	}
	if lostRoot > 0 {
		st.remarks = append(st.remarks, "it repeats the lost rotation in your journal, and gives the same keys again")
		return nil
	}
	if err := st.checkRootIsKnown(f, loss); err != nil {
		return err
	}
	if root < st.newestRoot {
		st.remarks = append(st.remarks, fmt.Sprintf("it keeps a root from before the recovery. If the share holders have changed "+
			"and no rotation was lost, --generation %d takes the newest root", st.newestRoot))
	}
	return nil
}

// checkRootIsKnown returns an error if the root of a possibly lost rotation would have to be guessed. If a recovery has
// discarded an epoch, the cluster defaults to that epoch's root, although a lost rotation may have used an earlier one.
func (st *keyStep) checkRootIsKnown(f *policy.StepFlags, loss api.Loss) error {
	if loss.From == loss.To {
		return nil // there is no loss, or only one root is possible
	}
	if f.JournalIsAhead(st.view, st.policy) {
		return nil // StepFlags.Run will refuse for that reason, with a more helpful message
	}
	registers, err := st.view.Client.CountRegisters(st.ctx, api.RegisterCountRequest{Constraint: "POLICY:" + st.policy.ID.String()})
	if err != nil {
		return err
	}
	if registers.Confirmed {
		return nil
	}
	return fmt.Errorf(
		"nothing was signed: the cluster was recovered more than once, so a lost rotation to version %d may have used any root up to generation %d.\n"+
			"Run 'claviger repair', which finds the root in the approvers' journals, and rotate after its confirmation. "+
			"If you know the root, specify it with --generation", st.Counter, loss.To)
}

// checkRootChange handles a rotation that gives an existing version a different root. It adds a remark for each holder
// (a store, disk or program that needs keys) that may use the version. If the version gets an older root, workloads
// can still request the keys of its present root. If it gets a newer root, the present keys become unavailable. So that
// change is refused while there are such holders, unless accepted (--change-keys-unsafe) is set.
func (st *keyStep) checkRootChange(holders []api.PolicyHolder, accepted bool) error {
	root := st.policy.RootOf(st.Counter)
	if st.Generation == 0 || st.Generation == root {
		return nil
	}
	var names []string
	for _, h := range holders {
		mayUseLaterVersions := h.Kind == api.HolderNamed || h.Kind == api.HolderBuild
		mayUseVersion := h.Counter == st.Counter || (h.Counter < st.Counter && mayUseLaterVersions)
		if mayUseVersion && h.Kind != api.HolderAsked {
			names = append(names, h.Kind+":"+h.Name)
			st.remarks = append(st.remarks, "may CHANGE the key of "+h.Kind+":"+h.Name)
		}
	}
	if len(names) > 0 && st.Generation > root && !accepted {
		return fmt.Errorf("nothing was signed: this changes the keys of version %d, which these holders may use: %s.\n"+
			"To move to a new root, rotate without --key-version. If their data needs root %d, add --change-keys-unsafe",
			st.Counter, strings.Join(names, ", "), st.Generation)
	}
	return nil
}

// selectOldVersion sets the statement's counter, which must be below the current version. A version to disable must also not
// be retired.
func (st *keyStep) selectOldVersion(counter uint64) error {
	p := st.policy
	switch {
	case counter == 0:
		return cli.Usagef("--key-version is missing: specify the newest of the old versions, from 1 on; 'claviger key versions %s' lists them", p.Name)
	case counter >= p.Counter:
		return cli.Usagef("--key-version %d: the current version is %d and must stay available; choose a lower one, or rotate first", counter, p.Counter)
	case counter <= p.Retired && st.Kind == govern.DisableKeys:
		return fmt.Errorf("version %d is already retired, which cannot be undone", counter)
	}
	st.Counter = counter
	return nil
}

func keyDisableCommand(s *cli.Streams) *cobra.Command {
	var f policy.StepFlags
	var counter uint64
	var holders []api.PolicyHolder
	cmd := stepCommand(s, &f, govern.DisableKeys, &cobra.Command{
		Use: "disable POLICY", Short: "Disable old key versions (reversible with 'key enable')",
		Long: `Makes the cluster refuse the given key version and all earlier ones. Nothing is lost: 'claviger key enable' restores the same keys.

'claviger key inventory' lists workloads that request a disabled version. A running process keeps the keys in its memory, so the
list is complete only after every workload has restarted.`,
		Example: "  claviger key disable acme/orders --key-version 1 --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			if f.Signs() {
				holders, err = f.Holders(cmd.Context(), args[0])
			}
			return err
		},
	}, func(st *keyStep, _ []string) error {
		if err := st.selectOldVersion(counter); err != nil {
			return err
		}
		if counter <= st.policy.Disabled {
			return fmt.Errorf("the versions up to %d are already disabled; 'claviger key enable %s' restores them", st.policy.Disabled, st.Name)
		}
		for _, h := range holders {
			if h.Counter > st.policy.Retired && h.Counter <= counter && h.Kind != api.HolderBackup {
				st.remarks = append(st.remarks, fmt.Sprintf("STOPS %s:%s, which may need version %d", h.Kind, h.Name, h.Counter))
			}
		}
		return nil
	})
	cmd.Flags().Uint64Var(&counter, "key-version", 0, "last `version` to disable")
	cli.OldSpelling(cmd.Flags(), "counter", "key-version")
	return cmd
}

func keyEnableCommand(s *cli.Streams) *cobra.Command {
	return stepCommand(s, new(policy.StepFlags), govern.EnableKeys, &cobra.Command{
		Use: "enable POLICY", Short: "Re-enable a policy's disabled key versions",
		Long:    "Makes all disabled versions available again. Blocked workloads resume automatically. Retired versions cannot be restored.",
		Example: "  claviger key enable acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
	}, func(st *keyStep, _ []string) error {
		if st.policy.Disabled == 0 {
			return fmt.Errorf("no version of %s is disabled; 'claviger key versions %s' lists them", st.Name, st.Name)
		}
		return nil
	})
}

func keyRetireCommand(s *cli.Streams) *cobra.Command {
	var counter uint64
	var gone []string
	var loseData bool
	cmd := stepCommand(s, new(policy.StepFlags), govern.RetireKeys, &cobra.Command{
		Use: "retire POLICY", Short: "Permanently retire old key versions",
		Long: `The given key version and all earlier ones are never released again, so data and backups that use them become
unreadable. This cannot be undone: run 'claviger key disable' first, and wait. Most sites never need to retire keys.

The cluster refuses while a holder still needs these keys. 'claviger key inventory' lists holders of these kinds:

  store     a store of an app or function host, which is re-encrypted automatically while it runs
  disk      an encrypted disk: run 'claviger disk rekey'
  program   a key from 'run', 'credentials' or your code: re-encrypt its data, then run 'claviger key moved'
            a key whose name begins with functions/ cannot move: keep its version, or delete the project
  named     a version that a program requested explicitly: proceed as for program
  asked     a workload that was refused a disabled version: enable the version, then proceed as for program
  handover  a key that awaits 'claviger key handover'
  build     workloads that the cluster cannot list: update and restart all, check the inventory, then run 'claviger key moved'
            for build:lost, which a recovery adds, finish 'claviger repair' with --all-started

Use --gone for a holder that no longer exists.`,
		Example: `  claviger key retire acme/orders --key-version 1 --cluster cluster.json --key ~/.ssh/id_ed25519
  claviger key retire acme/orders --key-version 1 --gone store:old-app --cluster cluster.json --key ~/.ssh/id_ed25519`,
		Args:    cobra.ExactArgs(1),
		PreRunE: func(*cobra.Command, []string) error { return checkHolders("--gone ", gone) },
	}, func(st *keyStep, _ []string) error {
		st.Gone = strings.Join(gone, " ")
		st.LoseDataUnsafe = loseData
		if err := st.selectOldVersion(counter); err != nil {
			return err
		}
		if counter <= st.policy.Disabled {
			return nil
		}

		status := "was NEVER disabled"
		for _, e := range st.events {
			if e.Kind == govern.DisableKeys && e.Counter >= counter {
				status = "is NOT disabled now"
			}
		}
		st.remarks = append(st.remarks, fmt.Sprintf(
			"version %d %s, so the cluster may not know all workloads that use it. 'claviger key disable' finds them, and can be undone", counter, status))
		return nil
	})
	cmd.Flags().Uint64Var(&counter, "key-version", 0, "last `version` to retire")
	cli.OldSpelling(cmd.Flags(), "counter", "key-version")
	cmd.Flags().StringArrayVar(&gone, "gone", nil,
		"`KIND:NAME` of a holder that no longer exists, so that it does not prevent the retirement; may be repeated")
	cmd.Flags().BoolVar(&loseData, "lose-data-unsafe", false, "retire the keys even though holders need them: their data is lost")
	return cmd
}

// checkHolders checks that each holder has the form KIND:NAME. flag is a prefix for the error message.
func checkHolders(flag string, holders []string) error {
	for _, holder := range holders {
		if _, err := api.ParseHolder(holder); err != nil {
			return cli.Usagef("%s%q: %w; write KIND:NAME, as 'claviger key inventory' shows it", flag, holder, err)
		}
	}
	return nil
}
