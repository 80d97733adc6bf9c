//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/keyroot"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
)

// holdDisk tells the cluster which version of its key a disk needs. The zero version says that it needs none of this binding.
func (k *session) holdDisk(ctx context.Context, v *luks.Volume, b *luks.Binding, version api.Version) error {
	return k.within(ctx, func(ctx context.Context) error {
		return k.onHold(v, b, func(keys *workloadkeys.Keys, h workloadkeys.Holder) error { return keys.HoldVersion(ctx, h, version) })
	})
}

// lowerHold makes sure that the hold of a disk covers a binding's version. It never raises the hold, because clones share it, and one of
// them may still need the older version.
func (k *session) lowerHold(ctx context.Context, v *luks.Volume, b *luks.Binding) error {
	return k.onHold(v, b, func(keys *workloadkeys.Keys, h workloadkeys.Holder) error {
		held, err := keys.Held(ctx, h)
		if err != nil || (held != 0 && held <= b.Version.Counter) {
			return err
		}
		return keys.HoldVersion(ctx, h, b.Version)
	})
}

// onHold does something to the hold of a disk. Disks with one name differ by their UUID.
func (k *session) onHold(v *luks.Volume, b *luks.Binding, do func(*workloadkeys.Keys, workloadkeys.Holder) error) error {
	id, err := v.UUID()
	if err != nil {
		return err
	}
	err = do(workloadkeys.New(k.client, b.Constraint), workloadkeys.Holder{Kind: workloadkeys.Disk, Name: b.Name + "@" + id})
	if err == nil || errors.Is(err, workloadkeys.ErrNoHolds) { // 'key retire' says that such a cluster knows no holders
		return nil
	}
	return fmt.Errorf("the cluster has not recorded which version the disk needs: %w", err)
}

// slotKey records the disk's hold, and gets the key of a slot. A disk opens without a hold, too: the cluster then notes the key's name.
func (k *session) slotKey(ctx context.Context, v *luks.Volume, b *luks.Binding, device string) (key secret.Key, err error) {
	var unrecorded error
	for again := true; again; {
		err = k.within(ctx, func(ctx context.Context) (err error) {
			if unrecorded = k.lowerHold(ctx, v, b); unrecorded != nil && ctx.Err() != nil {
				return unrecorded
			}
			key, _, err = k.client.Key(ctx, slotRequest(b, unrecorded == nil))
			return err
		})
		// A boot waits for the approvers without a limit, because nothing would start its unit again.
		again = errors.Is(err, workloadkeys.ErrDisabled) && k.timeout >= startTimeout && ctx.Err() == nil
	}
	if err == nil && unrecorded != nil {
		k.warn(fmt.Sprintf("%s: %v", device, unrecorded))
	}
	return key, err
}

// slotRequest demands the root that a slot names, which is always the one that has derived its key.
func slotRequest(b *luks.Binding, held bool) api.KeyRequest {
	return api.KeyRequest{Constraint: b.Constraint, Name: b.Name, Purpose: b.Purpose, Version: b.Version, Root: b.Version.GenerationID, Held: held}
}

// newDiskKey gets the newest version of a disk's key. The caller records the hold before any data depends on that key.
func (k *session) newDiskKey(ctx context.Context, name string) (key secret.Key, reply api.KeyReply, err error) {
	err = k.within(ctx, func(ctx context.Context) (err error) {
		key, reply, err = keyroot.ForNewData(ctx, k.client, api.KeyRequest{Constraint: k.policy, Name: name, Purpose: diskPurpose, Held: true})
		return err
	})
	return key, reply, err
}

// warnOfDisk warns if the next image or firmware would end the key of a disk.
func (k *session) warnOfDisk(b *luks.Binding, device, mapped string) {
	if strings.HasPrefix(b.Constraint, "POLICY:") {
		return
	}
	command := fmt.Sprintf("claviger disk rekey %s %s", remedy.Path(device), remedy.Word(mapped))
	if b.Name != "disk/"+mapped {
		command += " --key " + remedy.Word(b.Name)
	}
	k.warn(k.withoutPolicy("disk "+device, b.Constraint, command))
	k.warn("'disk rekey' keeps the volume key, which the host may know. It is safer to copy the data to a new disk, as SECURITY.md describes")
}
