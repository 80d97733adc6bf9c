//go:build linux

package luks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/enclave/secret"
)

// HeaderSize is the part of a disk before its data, in bytes.
const HeaderSize = 16 << 20

// metadataSize is one of the two copies of the metadata with which a header begins; key slots follow.
const metadataSize = 16 << 10

// magic begins a LUKS header.
const magic = "LUKS\xba\xbe"

// ErrNoVolume says that a disk has no LUKS header.
var ErrNoVolume = errors.New("there is no LUKS2 volume on it")

// Header is the header of a volume in memory. The disk is read once: what its owner writes there later changes nothing.
type Header struct {
	device string
	copy   *os.File
}

// Read copies the header of a device. Close it when done.
func Read(device string) (*Header, error) {
	f, err := os.Open(device)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h, err := blank(device)
	if err != nil {
		return nil, err
	}
	n, err := io.Copy(h.copy, io.LimitReader(f, HeaderSize))
	if err == nil && n < HeaderSize {
		err = fmt.Errorf("%s: %w: it has only %d bytes", device, ErrNoVolume, n)
	}
	first, second := make([]byte, len(magic)), make([]byte, len(magic))
	if err == nil {
		_, err1 := h.copy.ReadAt(first, 0)
		_, err2 := h.copy.ReadAt(second, metadataSize)
		err = errors.Join(err1, err2)
	}
	// The second copy begins with the same letters the other way round.
	if err == nil && string(first) != magic && string(second) != "SKUL\xba\xbe" {
		err = fmt.Errorf("%s: %w", device, ErrNoVolume)
	}
	if err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// blank returns a header of zeros in memory that no disk ever sees.
func blank(device string) (*Header, error) {
	fd, err := unix.MemfdCreate("luks-header", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("allocating memory for the LUKS2 header: %w", err)
	}
	h := &Header{device, os.NewFile(uintptr(fd), "luks-header")}
	if err := h.copy.Truncate(HeaderSize); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// Close forgets the copy.
func (h *Header) Close() error { return h.copy.Close() }

// Check refuses a header that protects the data less than those of Format, with ErrHeader. Nothing else may use the header before.
func (h *Header) Check(ctx context.Context) (*Volume, error) {
	raw, err := cryptsetup{}.with(h.copy).output(ctx, "luksDump", "--dump-json-metadata", inherited(0))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.device, err)
	}
	m, err := parseMetadata(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.device, err)
	}
	slots, err := m.slots()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.device, err)
	}
	return &Volume{h, m, slots}, nil
}

// parts are the pieces of a header that a change writes one after another, each of them on the disk before the next.
type parts []struct{ from, to int64 }

var (
	// keysFirst is for new slots: the metadata that names one are written when it is there.
	keysFirst = parts{{2 * metadataSize, HeaderSize}, {metadataSize, 2 * metadataSize}, {0, metadataSize}}
	// keysLast is for slots that go: nothing names them any more when they are wiped.
	keysLast = parts{{metadataSize, 2 * metadataSize}, {0, metadataSize}, {2 * metadataSize, HeaderSize}}
)

// store writes the copy back to the disk. Of two copies of the metadata cryptsetup takes the newer one that is whole.
func (h *Header) store(order parts) error {
	f, err := os.OpenFile(h.device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	for _, p := range order {
		_, err := io.Copy(io.NewOffsetWriter(f, p.from), io.NewSectionReader(h.copy, p.from, p.to-p.from))
		if err := errors.Join(err, f.Sync()); err != nil {
			return errors.Join(fmt.Errorf("writing the header of %s: %w", h.device, err), f.Close())
		}
	}
	return f.Close()
}

// metadataIsStored reports whether the disk durably has both copies of the metadata as they are in memory.
func (h *Header) metadataIsStored() bool {
	f, err := os.Open(h.device)
	if err != nil {
		return false
	}
	defer f.Close()
	stored, wanted := make([]byte, 2*metadataSize), make([]byte, 2*metadataSize)
	_, diskErr := f.ReadAt(stored, 0)
	_, copyErr := h.copy.ReadAt(wanted, 0)
	return errors.Join(diskErr, copyErr, f.Sync()) == nil && bytes.Equal(stored, wanted)
}

// opens reports whether a key opens a slot of the copy.
func (h *Header) opens(ctx context.Context, key secret.Key, slot string) error {
	return cryptsetup{}.with(h.copy).key(key).run(ctx, "open", "--test-passphrase", "--key-slot", slot, "--key-file", inherited(1), inherited(0))
}

// bind puts a token into the copy, in place of the one with a number if there is one.
func (h *Header) bind(ctx context.Context, b Binding, slot, replace string) error {
	raw, err := json.Marshal(token{Type: tokenType, Keyslots: []string{slot}, Format: tokenFormat, Binding: b})
	if err != nil {
		return err
	}
	args := []string{"token", "import", "--json-file", "-", inherited(0)}
	if replace != "" {
		args = append(args, "--token-id", replace, "--token-replace")
	}
	return cryptsetup{stdin: raw}.with(h.copy).run(ctx, args...)
}
