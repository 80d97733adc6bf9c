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
		Use: "rekey DEVICE NAME", Short: "Have the newest version of its key open a disk, and no older one",
		Long: `Adds the newest version of the key, sees that it opens the disk, and removes all older ones. Whenever this is interrupted, the disk
opens, and the same command goes on. It works while the disk is in use. With another --policy than the disk's, the disk changes to that
policy. The host can forge a disk that is bound only to an image, so copy the data of such a disk instead, as SECURITY.md describes.

This does not shut a build out of the disk, because the data is not encrypted again. A build that could open the disk reads later writes
too. To end that, format a new disk after the rotation, and copy the data. The host can put the old header back, until 'claviger key
disable' or 'claviger key retire' ends the old key. Run the command for each clone of the disk.`,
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
				k.warn(args[0] + ": the data is not encrypted again, so a build that could open this disk reads all of it, also later writes; " +
					"to shut such a build out, copy the data to a new disk")
				return withVolume(ctx, args[0], func(v *luks.Volume) error { return printDisk(s, v, args[0], "only its newest key opens it", false) })
			})
		},
	}
	f.register(s, source, cmd, time.Minute)
	cmd.Flags().StringVar(&from, "from", "", "`POLICY:<id>` that the disk belongs to so far, if it is another one of yours")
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
	return fmt.Errorf("%s has not kept the new key: the old one still opens it", device)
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
