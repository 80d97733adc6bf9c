//go:build linux

package guest

import (
	"context"
	"fmt"
	"slices"
	"strings"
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
is safe to interrupt and repeat. A disk that has the newest version of its policy stays as it is, also after a recovery of the cluster.

If --policy differs from the disk's policy, the disk is bound to the new policy.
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

// diskRekey is one run of 'disk rekey'.
type diskRekey struct {
	*session
	device, name string
	newest       luks.Binding // what a new disk would get
	newestKey    secret.Key
}

// rekey adds a slot for the newest key version unless the disk has one, and then removes the others.
func (k *session) rekey(ctx context.Context, device, name string) error {
	key, reply, err := k.newDiskKey(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: no new key for this disk: %w", device, err)
	}
	defer key.Destroy()
	r := &diskRekey{session: k, device: device, name: name, newest: bindingOf(&reply), newestKey: key}
	for range 2 { // to add it, and then to remove the others from what the disk has kept
		done := false
		err := withVolume(ctx, device, func(v *luks.Volume) error {
			at := slices.IndexFunc(v.Slots, r.isCurrent)
			if at < 0 {
				return r.addSlot(ctx, v)
			}
			done = true
			stays := v.Slots[at]
			return r.withKey(ctx, stays.Binding, func(key secret.Key) error { return k.keepOnly(ctx, v, stays, key) })
		})
		if err != nil || done {
			return err
		}
	}
	return fmt.Errorf("%s did not store the new key slot, so the old key still opens it; check the disk, and run the command again", device)
}

// isCurrent reports whether a slot has the guest's policy and the newest key version. The root does not count: a recovery adds a
// root that earlier snapshots lack, and nobody has signed that this disk may depend on it.
//
// A disk without a policy has no rotation. Its only way to leave an old root is this command, if a person runs it.
func (r *diskRekey) isCurrent(s luks.Slot) bool {
	wantsNewestRoot := r.rekeying && !strings.HasPrefix(r.policy, "POLICY:")
	if wantsNewestRoot {
		return s.Binding == r.newest
	}
	return s.Binding == withRootOf(r.newest, s.Version)
}

// withRootOf returns a binding with the root that another version names.
func withRootOf(b luks.Binding, other api.Version) luks.Binding {
	b.Version.Generation, b.Version.GenerationID = other.Generation, other.GenerationID
	return b
}

// addSlot adds the newest key version. It never takes an older root than the disk has, because former operators may know that root.
func (r *diskRekey) addSlot(ctx context.Context, v *luks.Volume) error {
	return r.unlock(ctx, v, r.device, r.name, func(s luks.Slot, oldKey secret.Key) error {
		if s.Constraint == r.image && r.policy != r.image {
			r.warn(r.device + " was bound only to this image, so the host may have created it and may know its volume key. " +
				"All guests of the policy will accept it. SECURITY.md describes how to replace it with a new disk")
		}
		next := r.newest
		if s.Version.Generation > next.Version.Generation {
			next = withRootOf(next, s.Version)
		}
		if err := r.within(ctx, func(ctx context.Context) error { return r.lowerHold(ctx, v, &next) }); err != nil { // it may be another policy's
			return err
		}
		return r.withKey(ctx, next, func(nextKey secret.Key) error { return v.Add(ctx, oldKey, next, nextKey) })
	})
}

// withKey passes the key of a binding to use. The binding differs from the newest one at most in its root.
func (r *diskRekey) withKey(ctx context.Context, b luks.Binding, use func(secret.Key) error) error {
	if b == r.newest {
		return use(r.newestKey)
	}
	var key secret.Key
	err := r.within(ctx, func(ctx context.Context) (err error) {
		key, _, err = r.client.Key(ctx, slotRequest(&b, true))
		return err
	})
	if err != nil {
		return fmt.Errorf("%s: %w: %w", r.device, errNoDiskKey, err)
	}
	defer key.Destroy()
	return use(key)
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
