//go:build linux

package luks

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/claviger/claviger/enclave/secret"
)

// Volume is a header that has been checked. Its slots are those that keys of a cluster open, the newest first.
type Volume struct {
	header *Header
	meta   *metadata
	Slots  []Slot
}

// Integrity reports whether the volume notices changed data.
func (v *Volume) Integrity() bool { return v.meta.Segments["0"].Integrity != nil }

// Others is the number of slots that open without the cluster: with somebody's passphrase.
func (v *Volume) Others() int { return len(v.meta.Keyslots) - len(v.Slots) }

// UUID tells the volume from others. Copies of a disk have the same one, and the host can write it.
func (v *Volume) UUID() (string, error) {
	const at, size = 168, 36 // in each of the two binary headers: LUKS2 On-Disk Format Specification, 2.1
	id := make([]byte, size)
	for _, header := range []int64{0, metadataSize} {
		if _, err := v.header.copy.ReadAt(id, header+at); err != nil {
			return "", err
		}
		if len(bytes.Trim(id, "0123456789abcdefABCDEF-")) == 0 {
			return string(id), nil
		}
	}
	return "", fmt.Errorf("%w: it has no UUID", ErrHeader)
}

// Test reports whether a key opens a slot, without making the volume available.
func (v *Volume) Test(ctx context.Context, s Slot, key secret.Key) error {
	return v.header.opens(ctx, key, s.slot)
}

// Open makes the data available at /dev/mapper/NAME. The header on the disk is not asked again.
func (v *Volume) Open(ctx context.Context, s Slot, key secret.Key, name string, discard bool) error {
	n, err := slot(s.slot)
	if err != nil {
		return err
	}
	args := []string{"open", "--type", "luks2", "--header", inherited(0), "--key-slot", n, "--key-file", inherited(1)}
	if discard {
		args = append(args, "--allow-discards")
	}
	return cryptsetup{}.with(v.header.copy).key(key).run(ctx, append(args, "--", v.header.device, name)...)
}

// Close takes /dev/mapper/NAME away.
func Close(ctx context.Context, name string) error {
	return cryptsetup{}.run(ctx, "close", "--", name)
}

// rounds spares time: PBKDF2 has nothing to make up for in keys of 256 bits.
var rounds = []string{"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", strconv.Itoa(leastRounds)}

// Format makes a new volume on a device, whatever is there. Call Empty before. Until Finish, the volume is marked as one that
// nobody has written to yet.
func Format(ctx context.Context, device string, b Binding, key secret.Key, integral bool) (*Header, error) {
	h, err := blank(device)
	if err != nil {
		return nil, err
	}
	args := append([]string{"luksFormat", "--type", "luks2", "--header", inherited(0), "--offset", strconv.Itoa(HeaderSize / 512),
		"--cipher", cipher, "--key-size", strconv.Itoa(8 * cipherKey), "--hash", hash, "--key-file", inherited(1)}, rounds...)
	if integral {
		args = append(args, "--integrity", "hmac-sha256", "--integrity-no-wipe")
	}
	err = cryptsetup{}.with(h.copy).key(key).run(ctx, append(args, "--", device)...)
	if err == nil {
		b.Unfinished = true
		err = h.bind(ctx, b, "0", "")
	}
	if err == nil {
		// The metadata first: whatever remains of a loss of power says that it is unfinished.
		err = h.store(keysLast)
	}
	if err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// Finish says in the header that the volume may hold data from now on.
func (v *Volume) Finish(ctx context.Context) error {
	s := v.Slots[0]
	s.Unfinished = false
	if err := v.header.bind(ctx, s.Binding, s.slot, s.token); err != nil {
		return err
	}
	return v.header.store(keysFirst)
}

// Add lets another key open the volume, which one that opens it now is needed for. That one still does, also after a loss of power in between. The data are not
// encrypted anew. Read the header again afterwards.
func (v *Volume) Add(ctx context.Context, key secret.Key, b Binding, next secret.Key) error {
	free, err := v.meta.free()
	if err != nil {
		return err
	}
	h := v.header
	args := append([]string{"luksAddKey", "--key-slot", free, "--key-file", inherited(1)}, rounds...)
	if err := (cryptsetup{}).with(h.copy).key(key).key(next).run(ctx, append(args, inherited(0), inherited(2))...); err != nil {
		return err
	}
	if err := h.bind(ctx, b, free, ""); err != nil {
		return err
	}
	if err := h.opens(ctx, next, free); err != nil {
		return fmt.Errorf("the new key does not open its slot, so nothing was written: %w", err)
	}
	return h.store(keysFirst)
}

// Keep takes all other keys of clusters from the volume, if the one that stays does open it. Slots of people's passphrases stay.
func (v *Volume) Keep(ctx context.Context, stays Slot, key secret.Key) error {
	if err := v.Test(ctx, stays, key); err != nil {
		return fmt.Errorf("the disk does not open with its newest key, so the older key slots were kept: %w", err)
	}
	for _, s := range v.Slots {
		if s.slot == stays.slot {
			continue
		}
		if err := v.header.drop(ctx, s); err != nil {
			return err
		}
	}
	// A timer calls this daily. One slot is not enough to skip the write: an interrupted run may have left an old copy of the metadata.
	if len(v.Slots) == 1 && v.header.metadataIsStored() {
		return nil
	}
	return v.header.store(keysLast)
}

// drop removes a slot and its token from the copy.
func (h *Header) drop(ctx context.Context, s Slot) error {
	n, err := slot(s.slot)
	if err != nil {
		return err
	}
	if err := (cryptsetup{}).with(h.copy).run(ctx, "luksKillSlot", inherited(0), n); err != nil {
		return err
	}
	return cryptsetup{}.with(h.copy).run(ctx, "token", "remove", "--token-id", s.token, inherited(0))
}

// free returns a slot that nobody has.
func (m *metadata) free() (string, error) {
	for n := range 32 {
		if name := strconv.Itoa(n); m.Keyslots[name].Type == "" {
			return name, nil
		}
	}
	return "", errors.New("all 32 key slots of the disk are taken: remove one with 'cryptsetup luksKillSlot'")
}
