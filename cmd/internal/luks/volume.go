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

// Volume is a header that has passed Header.Check. Slots lists the slots that cluster keys open, the newest first.
type Volume struct {
	header *Header
	meta   *metadata
	Slots  []Slot
}

// Integrity reports whether the volume detects modified data.
func (v *Volume) Integrity() bool { return v.meta.Segments["0"].Integrity != nil }

// Others returns the number of slots that open without the cluster, for example with a person's passphrase.
func (v *Volume) Others() int { return len(v.meta.Keyslots) - len(v.Slots) }

// Device returns the path from which the header was read.
func (v *Volume) Device() string { return v.header.device }

// UUID returns the volume's identifier. Copies of a disk have the same UUID, and the host can change it.
func (v *Volume) UUID() (string, error) {
	// The UUID's position in each of the two binary headers (LUKS2 On-Disk Format Specification, 2.1).
	const at, size = 168, 36
	id := make([]byte, size)
	for _, header := range []int64{0, metadataSize} {
		if _, err := v.header.memory.ReadAt(id, header+at); err != nil {
			return "", err
		}
		if len(bytes.Trim(id, "0123456789abcdefABCDEF-")) == 0 { // the field contains only the characters of a UUID
			return string(id), nil
		}
	}
	return "", fmt.Errorf("%w: it has no UUID", ErrHeader)
}

// Test returns nil if key opens a slot. It does not map the volume.
func (v *Volume) Test(ctx context.Context, s Slot, key secret.Key) error {
	return v.header.testKey(ctx, key, s.slot)
}

// Open makes the data available at /dev/mapper/NAME. It uses the checked copy of the header, and not the one on the disk.
func (v *Volume) Open(ctx context.Context, s Slot, key secret.Key, name string, discard bool) error {
	n, err := slotNumber(s.slot)
	if err != nil {
		return err
	}
	// cryptsetup inherits the header as file 0, and the key as file 1.
	args := []string{"open", "--type", "luks2", "--header", inheritedPath(0), "--key-slot", n, "--key-file", inheritedPath(1)}
	if discard {
		args = append(args, "--allow-discards")
	}
	return cryptsetup{}.withFile(v.header.memory).withKey(key).run(ctx, append(args, "--", v.header.device, name)...)
}

// Close removes /dev/mapper/NAME.
func Close(ctx context.Context, name string) error {
	return cryptsetup{}.run(ctx, "close", "--", name)
}

// fastKDFArgs select the cheapest key derivation. A 256-bit key needs no stretching.
var fastKDFArgs = []string{"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", strconv.Itoa(minIterations)}

// Format creates a new volume on a device, and overwrites any existing content. Call Empty first. The volume is marked as
// unfinished, which means that it contains no data, until Finish is called.
func Format(ctx context.Context, device string, b Binding, key secret.Key, withIntegrity bool) (*Header, error) {
	h, err := newBlankHeader(device)
	if err != nil {
		return nil, err
	}
	if err := h.formatAndStore(ctx, b, key, withIntegrity); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// formatAndStore formats a blank header, binds its first slot, and writes it to the disk.
func (h *Header) formatAndStore(ctx context.Context, b Binding, key secret.Key, withIntegrity bool) error {
	args := []string{
		"luksFormat", "--type", "luks2",
		"--header", inheritedPath(0),
		"--offset", strconv.Itoa(HeaderSize / 512), // in sectors
		"--cipher", cipher,
		"--key-size", strconv.Itoa(8 * cipherKeySize), // in bits
		"--hash", hash,
		"--key-file", inheritedPath(1),
	}
	args = append(args, fastKDFArgs...)
	if withIntegrity {
		args = append(args, "--integrity", "hmac-sha256", "--integrity-no-wipe")
	}
	args = append(args, "--", h.device)
	if err := (cryptsetup{}).withFile(h.memory).withKey(key).run(ctx, args...); err != nil {
		return err
	}

	b.Unfinished = true
	const firstSlot, newToken = "0", ""
	if err := h.importToken(ctx, b, firstSlot, newToken); err != nil {
		return err
	}
	// Write the metadata first, so that whatever a power loss leaves behind is marked as unfinished.
	return h.writeToDisk(keysLast)
}

// Finish records in the header that the volume may contain data from now on.
func (v *Volume) Finish(ctx context.Context) error {
	s := v.Slots[0]
	s.Unfinished = false
	if err := v.header.importToken(ctx, s.Binding, s.slot, s.token); err != nil {
		return err
	}
	return v.header.writeToDisk(keysFirst)
}

// Add adds a slot for newKey, with the binding b. It also needs a key that already opens the volume. That key keeps working,
// even after a power loss during the change. The data is not re-encrypted. Read the header again afterwards.
func (v *Volume) Add(ctx context.Context, key secret.Key, b Binding, newKey secret.Key) error {
	free, err := v.meta.findFreeSlot()
	if err != nil {
		return err
	}
	h := v.header
	// cryptsetup inherits the header as file 0, key as file 1, and newKey as file 2.
	args := append([]string{"luksAddKey", "--key-slot", free, "--key-file", inheritedPath(1)}, fastKDFArgs...)
	args = append(args, inheritedPath(0), inheritedPath(2))
	if err := (cryptsetup{}).withFile(h.memory).withKey(key).withKey(newKey).run(ctx, args...); err != nil {
		return err
	}
	const newToken = ""
	if err := h.importToken(ctx, b, free, newToken); err != nil {
		return err
	}
	if err := h.testKey(ctx, newKey, free); err != nil {
		return fmt.Errorf("the new key does not open its slot, so nothing was written: %w", err)
	}
	return h.writeToDisk(keysFirst)
}

// Keep keeps one slot, and removes the slots of all other cluster keys. It first checks that the key opens the kept slot. Slots
// with people's passphrases are not removed.
func (v *Volume) Keep(ctx context.Context, kept Slot, key secret.Key) error {
	if err := v.Test(ctx, kept, key); err != nil {
		return fmt.Errorf("the disk does not open with its newest key, so the older key slots were kept: %w", err)
	}
	for _, s := range v.Slots {
		if s.slot == kept.slot {
			continue
		}
		if err := v.header.removeSlot(ctx, s); err != nil {
			return err
		}
	}
	// A timer calls Keep daily, so avoid a needless write. A single slot does not prove that the disk is up to date: an
	// interrupted run may have left one outdated copy of the metadata.
	if len(v.Slots) == 1 && v.header.metadataIsStored() {
		return nil
	}
	return v.header.writeToDisk(keysLast)
}

// removeSlot removes a slot and its token from the in-memory header.
func (h *Header) removeSlot(ctx context.Context, s Slot) error {
	n, err := slotNumber(s.slot)
	if err != nil {
		return err
	}
	if err := (cryptsetup{}).withFile(h.memory).run(ctx, "luksKillSlot", inheritedPath(0), n); err != nil {
		return err
	}
	return cryptsetup{}.withFile(h.memory).run(ctx, "token", "remove", "--token-id", s.token, inheritedPath(0))
}

// findFreeSlot returns the number of an unused key slot.
func (m *metadata) findFreeSlot() (string, error) {
	for n := range 32 {
		if name := strconv.Itoa(n); m.Keyslots[name].Type == "" { // an empty type means that there is no such slot
			return name, nil
		}
	}
	return "", errors.New("all 32 key slots of the disk are taken: remove one with 'cryptsetup luksKillSlot'")
}
