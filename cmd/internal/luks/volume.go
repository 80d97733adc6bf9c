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

// Volume is a header that has passed Header.Check. Slots lists the slots that cluster keys open, the newest first. Format makes
// one slot. Releases up to 0.14.0 replaced it after a rotation, and left two if they were interrupted.
type Volume struct {
	header *Header
	meta   *metadata
	Slots  []Slot
}

// Integrity reports whether the volume detects modified data.
func (v *Volume) Integrity() bool { return v.meta.Segments["0"].Integrity != nil }

// SectorSize returns the size of the decrypted device's sectors in bytes.
func (v *Volume) SectorSize() int { return v.meta.Segments["0"].SectorSize }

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

// originLabel begins the LUKS2 label of a volume whose data was copied from another one. That volume's UUID follows.
const originLabel = "from:"

// Origin returns the Layout.Origin of the volume. The host can change it, so it serves only to notice mistakes.
func (v *Volume) Origin() string {
	const at, size = 24, 48 // of the label in each of the two binary headers
	label := make([]byte, size)
	for _, header := range []int64{0, metadataSize} {
		if _, err := v.header.memory.ReadAt(label, header+at); err == nil && bytes.HasPrefix(label, []byte(originLabel)) {
			return string(bytes.TrimRight(label[len(originLabel):], "\x00"))
		}
	}
	return ""
}

// Test returns nil if key opens a slot. It does not map the volume.
func (v *Volume) Test(ctx context.Context, s Slot, key secret.Key) error {
	return v.header.testKey(ctx, key, s.slot)
}

// Mode says how a volume is opened. The zero Mode is for ordinary use.
type Mode string

const (
	// AllowDiscards passes discards to the disk. It needs a volume without integrity protection.
	AllowDiscards Mode = "--allow-discards"
	// ReadOnly refuses writes. After a power loss, the kernel still completes those in the journal of the integrity protection.
	ReadOnly Mode = "--readonly"
	// NoJournal writes each sector only once. A power loss can then leave unreadable sectors, so it is for unfinished volumes.
	NoJournal Mode = "--integrity-no-journal"
)

// Open makes the data available at /dev/mapper/NAME. It uses the checked copy of the header, and not the one on the disk.
func (v *Volume) Open(ctx context.Context, s Slot, key secret.Key, name string, mode Mode) error {
	n, err := slotNumber(s.slot)
	if err != nil {
		return err
	}
	// cryptsetup inherits the header as file 0, and the key as file 1.
	args := []string{"open", "--type", "luks2", "--header", inheritedPath(0), "--key-slot", n, "--key-file", inheritedPath(1)}
	if mode != "" {
		args = append(args, string(mode))
	}
	return cryptsetup{}.withFile(v.header.memory).withKey(key).run(ctx, append(args, "--", v.header.device, name)...)
}

// Close removes /dev/mapper/NAME.
func Close(ctx context.Context, name string) error {
	return cryptsetup{}.run(ctx, "close", "--", name)
}

// fastKDFArgs select the cheapest key derivation. A 256-bit key needs no stretching.
var fastKDFArgs = []string{"--pbkdf", "pbkdf2", "--pbkdf-force-iterations", strconv.Itoa(minIterations)}

// Layout describes a new volume.
type Layout struct {
	Integrity  bool   // each sector has a tag, and is unreadable until it has been written
	SectorSize int    // in bytes; 0 lets cryptsetup choose
	Origin     string // the UUID of the volume whose data this one will get, if any
}

// Format creates a new volume on a device, and overwrites any existing content. Call Empty first. The volume is marked as
// unfinished, which means that it contains no data, until Finish is called.
func Format(ctx context.Context, device string, b Binding, key secret.Key, layout Layout) (*Header, error) {
	if layout.Integrity {
		// cryptsetup writes the integrity superblock to the disk at once. A header must be there before, or a power loss would
		// leave a disk that is neither empty nor marked as unfinished.
		marker, err := Format(ctx, device, b, key, Layout{Origin: layout.Origin})
		if err != nil {
			return nil, err
		}
		defer marker.Close()
	}
	h, err := newBlankHeader(device)
	if err != nil {
		return nil, err
	}
	if err := h.formatAndStore(ctx, b, key, layout); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// formatAndStore formats a blank header, binds its first slot, and writes it to the disk.
func (h *Header) formatAndStore(ctx context.Context, b Binding, key secret.Key, layout Layout) error {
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
	if layout.Integrity {
		args = append(args, "--integrity", "hmac-sha256", "--integrity-no-wipe")
	}
	if layout.SectorSize != 0 {
		args = append(args, "--sector-size", strconv.Itoa(layout.SectorSize))
	}
	if layout.Origin != "" {
		args = append(args, "--label", originLabel+layout.Origin)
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
	return h.writeToDisk()
}

// Finish records in the header that the volume may contain data from now on.
func (v *Volume) Finish(ctx context.Context) error {
	s := v.Slots[0]
	s.Unfinished = false
	if err := v.header.importToken(ctx, s.Binding, s.slot, s.token); err != nil {
		return err
	}
	return v.header.writeToDisk()
}

// RemoveStaleMark completes a Finish that a power loss has interrupted between the two copies of the metadata. Otherwise damage to the
// newer copy would make a disk with data look unfinished, and it would be formatted again. It does not write the newer copy.
func (v *Volume) RemoveStaleMark(ctx context.Context) error {
	s := v.Slots[0]
	if s.Unfinished || len(v.header.marked) == 0 {
		return nil
	}
	if err := v.header.importToken(ctx, s.Binding, s.slot, s.token); err != nil { // renews both copies in memory
		return err
	}
	return v.header.writeParts(v.header.marked)
}
