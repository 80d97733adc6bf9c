package key

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// keyVersionsCommand returns 'claviger key versions'.
func keyVersionsCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	cmd := &cobra.Command{
		Use: "versions POLICY", Short: "List the versions of a policy's keys",
		Example: "  claviger key versions acme/orders --cluster cluster.json",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return cluster.WithCompliantMember(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				p, events, err := admin.Inspect(ctx, v, args[0])
				if err != nil {
					return connect.Unreached(err)
				}
				return printVersions(s, buildmatch.History{Policy: &p, Events: events}, &api.Usage{})
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	return cmd
}

// keyInventoryCommand returns 'claviger key inventory'.
func keyInventoryCommand(s *cli.Streams) *cobra.Command {
	var r admin.Reader
	cmd := &cobra.Command{
		Use: "inventory POLICY", Short: "Show which workloads need each key version",
		Long: `For each key version, lists the stores, disks, programs and backups that need it, and the workloads that were refused it
while it was disabled. It also lists the builds that obtained keys, secrets or certificates, with the date of their last
request. The list is never complete: it lacks copies that were never opened, and one holder can stand for many blobs and states.

Each kind of holder gets to a new version in its own way:

  store     a store of an app or function host, which is re-encrypted automatically while it runs
  disk      one copy of an encrypted disk: copy it to a new disk, as docs/how-to/guests.md#move-to-a-new-disk describes
            a guest prints its holder on the console; an earlier, deleted or moved disk stays listed
            a name without +integrity is a disk that the host can change undetected, or is from a guest of 0.14.0 or earlier
  program   a key from 'run', 'credentials' or your code: re-encrypt its data, then run 'claviger key moved'
            a key whose name begins with functions/ cannot move: keep its version, or delete the project
  named     a version that a program requested explicitly: proceed as for program
  asked     a workload that was refused a disabled version: enable the version, then proceed as for program
  handover  a key that awaits 'claviger key handover'
  build     workloads that the cluster cannot list: update and restart all, check the inventory, then run 'claviger key moved'
            for build:lost, which a recovery adds, run 'claviger repair POLICY --all-started'`,
		Example: "  claviger key inventory acme/orders --cluster cluster.json --key ~/.ssh/id_ed25519",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, u, err := r.LookUpUsage(cmd.Context(), args[0], nil)
			if err != nil {
				return err
			}
			events, err := govern.Trace(p)
			if err != nil {
				return err
			}
			return printVersions(s, buildmatch.History{Policy: p, Events: events}, u.Usage)
		},
	}
	admin.RegisterReader(&r, s, cmd)
	return cmd
}

func printVersions(s *cli.Streams, history buildmatch.History, usage *api.Usage) error {
	list := admin.VersionsOf(history.Policy, history.Events, usage)
	moreHolders := usage.MoreHolders
	// A use without a counter is one of secrets or certificates.
	readers := slices.DeleteFunc(slices.Clone(usage.Uses), func(u api.PolicyUse) bool { return u.Counter != 0 })
	slices.SortStableFunc(readers, func(a, b api.PolicyUse) int { return cmp.Compare(b.Day, a.Day) })
	out := struct {
		Versions    []admin.KeyVersion `json:"versions"`
		MoreHolders uint64             `json:"more_holders,omitempty"`
		Readers     []api.PolicyUse    `json:"secrets_or_certificates,omitempty"`
	}{list, moreHolders, readers}
	return s.Print(out, func(w io.Writer) {
		table := cli.Rows{W: w}
		addUse := func(u api.PolicyUse) {
			table.Add("", "%s", admin.WithBuildName(clusterstatus.BuildText(u.Build)+", last on "+u.Day, &u.Build, history))
		}
		for _, v := range list {
			details := ""
			if v.Since != nil {
				details = ", made " + v.Since.Format(time.RFC3339)
			}
			if v.Root > 0 {
				details += fmt.Sprintf(", from the root of generation %d", v.Root)
			}
			table.Add(fmt.Sprintf("version %d", v.Counter), "%s", v.State+details)
			for i := range v.Holders {
				table.Add("", "%s", admin.WithBuildName(admin.HolderText(&v.Holders[i]), v.Holders[i].Build, history))
			}
			for _, u := range v.Used {
				addUse(u)
			}
		}
		if len(readers) > 0 {
			table.Add("no version", "secrets or certificates")
		}
		for _, u := range readers {
			addUse(u)
		}
		if moreHolders > 0 {
			fmt.Fprintf(w, "\n%d more holders are not shown; those of the oldest versions come first.\n", moreHolders)
		}
	})
}
