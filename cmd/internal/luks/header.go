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

// HeaderSize is the number of bytes on a disk that precede its data.
const HeaderSize = 16 << 20

// metadataSize is the size of one copy of the metadata. A header begins with two copies, and the key slots follow.
const metadataSize = 16 << 10

// binaryHeaderSize is the size of the part of each copy that precedes the JSON.
const binaryHeaderSize = 4 << 10

// The magic numbers that begin the first and the second copy of the metadata.
const (
	magic       = "LUKS\xba\xbe"
	secondMagic = "SKUL\xba\xbe"
)

// ErrNoVolume means that a disk has no LUKS header.
var ErrNoVolume = errors.New("there is no LUKS2 volume on it")

// Header is an in-memory copy of a volume's header. The disk is read only once, so the host's later writes have no effect.
type Header struct {
	device string
	memory *os.File // a memfd with the copy
	marked []span   // the copies of the metadata that Read has found marked as unfinished
}

// Read copies the header of a device into memory. The caller must close the result.
func Read(device string) (*Header, error) {
	f, err := os.Open(device)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h, err := newBlankHeader(device)
	if err != nil {
		return nil, err
	}
	if err := h.copyFrom(f); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// copyFrom fills the header from a disk, and checks that at least one copy of the metadata has its magic number.
func (h *Header) copyFrom(disk io.Reader) error {
	n, err := io.Copy(h.memory, io.LimitReader(disk, HeaderSize))
	if err != nil {
		return err
	}
	if n < HeaderSize {
		return fmt.Errorf("%s: %w: it has only %d bytes", h.device, ErrNoVolume, n)
	}

	both := make([]byte, 2*metadataSize)
	if _, err := h.memory.ReadAt(both, 0); err != nil {
		return err
	}
	if !bytes.HasPrefix(both, []byte(magic)) && !bytes.HasPrefix(both[metadataSize:], []byte(secondMagic)) {
		return fmt.Errorf("%s: %w", h.device, ErrNoVolume)
	}
	// Look for the mark now, because cryptsetup replaces an outdated copy in memory.
	for _, part := range []span{{0, metadataSize}, {metadataSize, 2 * metadataSize}} {
		if bytes.Contains(both[part.from:part.to], []byte(`"unfinished":true`)) {
			h.marked = append(h.marked, part)
		}
	}
	return nil
}

// newBlankHeader returns a header of zeros, in memory that is not backed by any disk.
func newBlankHeader(device string) (*Header, error) {
	fd, err := unix.MemfdCreate("luks-header", unix.MFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("allocating memory for the LUKS2 header: %w", err)
	}
	h := &Header{device: device, memory: os.NewFile(uintptr(fd), "luks-header")}
	if err := h.memory.Truncate(HeaderSize); err != nil {
		return nil, errors.Join(err, h.Close())
	}
	return h, nil
}

// Close releases the in-memory copy.
func (h *Header) Close() error { return h.memory.Close() }

// Check returns the volume that the header describes. It fails with ErrHeader if the header protects the data less than one
// from Format does. The header must not be used for anything else before this check.
func (h *Header) Check(ctx context.Context) (*Volume, error) {
	raw, err := cryptsetup{}.withFile(h.memory).output(ctx, "luksDump", "--dump-json-metadata", inheritedPath(0))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.device, err)
	}
	m, err := parseMetadata(raw)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.device, err)
	}
	slots, err := m.boundSlots()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", h.device, err)
	}
	return &Volume{header: h, meta: m, Slots: slots}, nil
}

// span is a range of bytes in a header.
type span struct{ from, to int64 }

// writeOrder lists the byte ranges of a header in the order in which they are written. Each range is synced to the disk
// before the next one is written. A magic number and the metadata come first, so that whatever a power loss leaves of a new
// header is Torn or marked as unfinished.
var writeOrder = []span{
	{metadataSize, metadataSize + binaryHeaderSize},
	{metadataSize + binaryHeaderSize, 2 * metadataSize},
	{0, metadataSize},
	{2 * metadataSize, HeaderSize},
}

// writeToDisk writes the in-memory header back to the disk. An interruption is safe, because cryptsetup uses the newest
// intact copy of the metadata.
func (h *Header) writeToDisk() error { return h.writeParts(writeOrder) }

// writeParts writes ranges of the in-memory header to the disk, and syncs each of them.
func (h *Header) writeParts(parts []span) error {
	f, err := os.OpenFile(h.device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	for _, part := range parts {
		_, err := io.Copy(io.NewOffsetWriter(f, part.from), io.NewSectionReader(h.memory, part.from, part.to-part.from))
		if err := errors.Join(err, f.Sync()); err != nil {
			return errors.Join(fmt.Errorf("writing the header of %s: %w", h.device, err), f.Close())
		}
	}
	return f.Close()
}

// testKey returns nil if key opens a slot of the in-memory header.
func (h *Header) testKey(ctx context.Context, key secret.Key, slot string) error {
	return cryptsetup{}.withFile(h.memory).withKey(key).run(ctx,
		"open", "--test-passphrase", "--key-slot", slot, "--key-file", inheritedPath(1), inheritedPath(0))
}

// importToken adds a token for a slot to the in-memory header. If replacedToken is not empty, the new token replaces the
// token with that number.
func (h *Header) importToken(ctx context.Context, b Binding, slot, replacedToken string) error {
	raw, err := json.Marshal(token{Type: tokenType, Keyslots: []string{slot}, Format: tokenFormat, Binding: b})
	if err != nil {
		return err
	}
	args := []string{"token", "import", "--json-file", "-", inheritedPath(0)}
	if replacedToken != "" {
		args = append(args, "--token-id", replacedToken, "--token-replace")
	}
	return cryptsetup{stdin: raw}.withFile(h.memory).run(ctx, args...)
}
