//go:build linux

package guest

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

func diskRekeyCommand(s *cli.Streams, source Source) *cobra.Command {
	var f diskFlags
	var from string
	var samePolicy bool
	cmd := &cobra.Command{
		Use: "rekey DEVICE NAME", Short: "Switch a disk to the newest key version",
		Long: `Adds a key slot for the newest key version, tests it, and removes the older slots. The command works while the disk is in use, and
is safe to interrupt and repeat. If --policy differs from the disk's policy, the disk is bound to the new policy.
The host can forge a disk that is bound only to an image, so copy the data of such a disk instead, as SECURITY.md describes.

The data is not re-encrypted, so a build that could once open the disk can also read later writes. To revoke that access, format a
new disk with a new, random --key name after the rotation, and copy the data. The host can restore the old header until you disable or
retire the old key version. Run the command for each clone of the disk.`,
		Example: "  claviger key rotate acme/orders --key ~/.ssh/id_ed25519    # by an approver\n  claviger disk rekey /dev/vdb data",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := f.keyName(args[1])
			if err != nil {
				return err
			}
			return f.open(cmd.Context(), func(ctx context.Context, k *session) error {
				k.rekeying = !samePolicy
				if from != "" {
					c, err := policy.ReadConstraint(from)
					if err != nil {
						return cli.Usagef("--from: %w", err)
					}
					k.from = c.String()
				}
				if err := k.rekey(ctx, args[0], name); err != nil {
					return err
				}
				k.warn(args[0] + ": the data is not re-encrypted, so a build that could once open this disk can still read it, including later writes; " +
					"to revoke that access, copy the data to a new disk with a new key name")
				return withVolume(ctx, args[0], func(v *luks.Volume) error { return printDisk(s, v, args[0], "only its newest key opens it", false) })
			})
		},
	}
	f.register(s, source, cmd, time.Minute)
	cmd.Flags().StringVar(&from, "from", "", "`POLICY:<id>` of the disk's current policy, to migrate the disk from another of your policies")
	cmd.Flags().BoolVar(&samePolicy, "same-policy", false, "refuse a disk that is not already bound to this guest's policy; use it whenever the command runs unattended")
	cmd.MarkFlagsMutuallyExclusive("from", "same-policy")
	return cmd
}

// rekey adds the newest key unless an interrupted run has done so, and then removes the others.
func (k *session) rekey(ctx context.Context, device, name string) error {
	next, reply, err := k.newDiskKey(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: no new key for this disk: %w", device, err)
	}
	defer next.Destroy()
	want := bindingOf(&reply)
	for range 2 { // to add it, and then to remove the others from what the disk has kept
		done := false
		err := withVolume(ctx, device, func(v *luks.Volume) error {
			for _, s := range v.Slots {
				if s.Binding == want {
					done = true
					return k.keepOnly(ctx, v, s, next)
				}
			}
			return k.unlock(ctx, v, device, name, func(s luks.Slot, old secret.Key) error {
				if s.Constraint == k.image && k.policy != k.image {
					k.warn(device + " was bound only to this image, so the host may have created it and may know its volume key. " +
						"All guests of the policy will accept it. SECURITY.md describes how to replace it with a new disk")
				}
				if err := k.within(ctx, func(ctx context.Context) error { return k.lowerHold(ctx, v, &want) }); err != nil { // it may be another policy's
					return err
				}
				return v.Add(ctx, old, want, next)
			})
		})
		if err != nil || done {
			return err
		}
	}
	return fmt.Errorf("%s did not store the new key slot, so the old key still opens it; check the disk, and run the command again", device)
}

// keepOnly removes all other keys of clusters from a disk, and moves its hold to the key that stays.
func (k *session) keepOnly(ctx context.Context, v *luks.Volume, stays luks.Slot, key secret.Key) error {
	if err := v.Keep(ctx, stays, key); err != nil {
		return err
	}
	if err := k.holdDisk(ctx, v, &stays.Binding, stays.Version); err != nil {
		return err
	}
	if k.from == "" || k.from == stays.Constraint {
		return nil
	}
	if err := k.holdDisk(ctx, v, &luks.Binding{Constraint: k.from, Name: stays.Name}, api.Version{}); err != nil {
		k.warn(fmt.Sprintf("%s may still list the disk; 'claviger key retire --gone' removes it: %v", k.from, err))
	}
	return nil
}
