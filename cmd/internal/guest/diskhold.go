//go:build linux

package guest

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/hint"
	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/kds/api"
)

// holdDisk tells the cluster which version of its key a disk needs. The zero version says that it needs none of this binding. Disks
// with one name differ by their UUID.
func (k *session) holdDisk(ctx context.Context, v *luks.Volume, b *luks.Binding, version api.Version) error {
	id, err := v.UUID()
	if err != nil {
		return err
	}
	err = k.within(ctx, func(ctx context.Context) error {
		return keylife.New(k.client, b.Constraint).HoldVersion(ctx, keylife.Holder{Kind: keylife.Disk, Name: b.Name + "@" + id}, version)
	})
	if err == nil || errors.Is(err, keylife.ErrNoHolds) { // 'key retire' says that such a cluster knows no holders
		return nil
	}
	return fmt.Errorf("the cluster has not recorded which version the disk needs: %w", err)
}

// warnOfDisk warns if the next image or firmware would end the key of a disk.
func (k *session) warnOfDisk(b *luks.Binding, device, mapped string) {
	if strings.HasPrefix(b.Constraint, "POLICY:") {
		return
	}
	command := fmt.Sprintf("claviger disk rekey %s %s", hint.Path(device), hint.Word(mapped))
	if b.Name != "disk/"+mapped {
		command += " --key " + hint.Word(b.Name)
	}
	k.warn(k.withoutPolicy("disk "+device, b.Constraint, command))
}
