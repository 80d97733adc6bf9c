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
The host can forge a disk that is bound only to an image, so copy the data of such a disk instead, as docs/how-to/handover.md describes.

The data is not re-encrypted, so a build that could once open the disk can also read later writes. To revoke that access, format a
new disk with a new, random --key name after the rotation, and copy the data. The host can restore the old header until you disable
the old key version. Run the command for each copy of the disk that you keep.`,
		Example: "  claviger key rotate acme/orders --key ~/.ssh/id_ed25519    # by an approver\n  claviger disk rekey /dev/vdb data",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			device := args[0]
			name, err := f.keyName(args[1])
			if err != nil {
				return err
			}
			return f.withSession(cmd.Context(), func(ctx context.Context, sess *session) error {
				sess.rekeying = !samePolicy
				if from != "" {
					c, err := policy.ReadConstraint(from)
					if err != nil {
						return cli.Usagef("--from: %w", err)
					}
					sess.from = c.String()
				}
				if err := sess.rekeyDisk(ctx, device, name); err != nil {
					return err
				}
				const notNewlyFormatted = false
				return withVolume(ctx, device, func(v *luks.Volume) error {
					return sess.reportDisk(ctx, s, v, "only its newest key opens it", notNewlyFormatted)
				})
			})
		},
	}
	f.register(s, source, cmd, time.Minute)
	cmd.Flags().StringVar(&from, "from", "", "`POLICY:<id>` of the disk's current policy, to migrate the disk from another of your policies")
	cmd.Flags().BoolVar(&samePolicy, "same-policy", false,
		"refuse a disk that is not already bound to this guest's policy; use it whenever the command runs unattended")
	cmd.MarkFlagsMutuallyExclusive("from", "same-policy")
	return cmd
}

// diskRekey is one run of 'disk rekey'. Each key slot of a disk has a binding, which identifies the cluster key that opens it.
type diskRekey struct {
	*session
	device, name string
	newest       luks.Binding // the binding that a new disk would get
	newestKey    secret.Key
	epoch        uint64 // in which that key was released
}

// rekeyDisk adds a slot for the newest key version unless the disk has one, and then removes the others.
func (sess *session) rekeyDisk(ctx context.Context, device, name string) error {
	key, reply, err := sess.newDiskKey(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: no new key for this disk: %w", device, err)
	}
	defer key.Destroy()
	r := &diskRekey{session: sess, device: device, name: name, newest: bindingOf(&reply), newestKey: key, epoch: reply.Epoch}

	// The first round adds the slot if necessary. The second reads the header again, so the other slots are removed only if the
	// disk has really stored the new one.
	for range 2 {
		done := false
		hadOtherSlots := false
		err := withVolume(ctx, device, func(v *luks.Volume) error {
			at := slices.IndexFunc(v.Slots, r.isCurrent)
			if at < 0 {
				return r.addSlot(ctx, v)
			}
			done = true
			hadOtherSlots = len(v.Slots) > 1
			kept := v.Slots[at]
			return r.withKey(ctx, kept.Binding, func(key secret.Key) error { return sess.keepOnly(ctx, v, kept, key) })
		})
		if err != nil {
			return err
		}
		if hadOtherSlots {
			sess.warn(device + ": the data is not re-encrypted, so a build that could once open this disk can still read it, including later writes; " +
				"to revoke that access, copy the data to a new disk with a new key name")
		}
		if done {
			return nil
		}
	}
	return fmt.Errorf("%s did not store the new key slot, so the old key still opens it; check the disk, and run the command again", device)
}

// isCurrent reports whether a slot is bound to the guest's policy and has the newest key version. It ignores which root
// key the slot uses, so that the disk does not move to a root that a recovery has added: earlier snapshots do not contain
// that root, and no approver has agreed that this disk may depend on it.
//
// The exception is a disk without a policy. Its key cannot be rotated, so its only way to leave an old root is this
// command, when a person runs it without --same-policy.
func (r *diskRekey) isCurrent(s luks.Slot) bool {
	wantsNewestRoot := r.rekeying && !strings.HasPrefix(r.policy, "POLICY:")
	if wantsNewestRoot {
		return s.Binding == r.newest
	}
	return s.Binding == withRootOf(r.newest, s.Version)
}

// withRootOf returns b with its root key replaced by that of another version.
func withRootOf(b luks.Binding, other api.Version) luks.Binding {
	b.Version.Generation = other.Generation
	b.Version.GenerationID = other.GenerationID
	return b
}

// addSlot adds a slot for the newest key version. It never switches the disk to an older root key, because former operators may know
// that root.
func (r *diskRekey) addSlot(ctx context.Context, v *luks.Volume) error {
	return r.withSlotKey(ctx, v, r.device, r.name, func(s luks.Slot, oldKey secret.Key) error {
		if s.Constraint != r.policy { // a revoked build of the new policy does not know the volume key yet
			if err := r.checkStillNewest(ctx, r.epoch, r.newest.Version); err != nil {
				return fmt.Errorf("%s: %w", r.device, err)
			}
		}
		if s.Constraint == r.image && r.policy != r.image {
			r.warn(r.device + " was bound only to this image, so the host may have created it and may know its volume key. " +
				"All guests of the policy will accept it. docs/how-to/handover.md describes how to replace it with a new disk")
		}
		next := r.newest
		if s.Version.Generation > next.Version.Generation {
			next = withRootOf(next, s.Version)
		}
		// Record a hold, which shows the version to the approvers, before the disk depends on the new key. The existing
		// hold may belong to another policy.
		err := r.withTimeout(ctx, func(ctx context.Context) error { return r.lowerHold(ctx, v, &next) })
		if err != nil {
			return err
		}
		return r.withKey(ctx, next, func(nextKey secret.Key) error { return v.Add(ctx, oldKey, next, nextKey) })
	})
}

// withKey passes the key of a binding to the callback. The binding must equal r.newest, except possibly for its root key.
func (r *diskRekey) withKey(ctx context.Context, b luks.Binding, use func(secret.Key) error) error {
	if b == r.newest {
		return use(r.newestKey)
	}
	var key secret.Key
	err := r.withTimeout(ctx, func(ctx context.Context) (err error) {
		const held = true
		key, _, err = r.client.Key(ctx, slotRequest(&b, held))
		return err
	})
	if err != nil {
		return fmt.Errorf("%s: %w: %w", r.device, errNoDiskKey, err)
	}
	defer key.Destroy()
	return use(key)
}

// keepOnly removes the slots of all other cluster keys from a disk, and moves the disk's hold to the version of the kept slot. After
// a migration with --from, it also releases the hold under the old policy.
func (sess *session) keepOnly(ctx context.Context, v *luks.Volume, kept luks.Slot, key secret.Key) error {
	if err := v.Keep(ctx, kept, key); err != nil {
		return err
	}
	if err := sess.holdDisk(ctx, v, &kept.Binding, kept.Version); err != nil {
		return err
	}
	if sess.from == "" || sess.from == kept.Constraint {
		return nil
	}
	// The zero version releases the hold.
	if err := sess.holdDisk(ctx, v, &luks.Binding{Constraint: sess.from, Name: kept.Name}, api.Version{}); err != nil {
		sess.warn(fmt.Sprintf("%s may still list the disk: %v", sess.from, err))
	}
	return nil
}
