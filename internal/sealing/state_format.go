package sealing

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/internal/workload/blobs"
	"github.com/claviger/claviger/kds/api"
)

// This file has the format of a state's blob. docs/reference/formats.md specifies it.

const (
	stateMagic = blobs.StateMagic

	// MaxState is the most data that a state holds. Its blob then needs none of the memory that the agent's large requests share.
	MaxState = 60 << 10
	// MaxStateBlob bounds the blob of such a state.
	MaxStateBlob = 64 << 10
)

// Digest identifies a state's blob. It is the SHA-256 of the whole blob, which is empty before the first update.
type Digest = [sha256.Size]byte

// stateHeader precedes the sealed data, whose additional data it is. It is not encrypted, because a program that starts after a
// restore must show the receipt before it gets a key.
type stateHeader struct {
	version  uint64 // that the register gets with this blob
	previous Digest
	name     string
	receipt  []byte // the cluster's, for the previous version
}

func (h *stateHeader) marshal() []byte {
	raw := binary.BigEndian.AppendUint64([]byte(stateMagic), h.version)
	raw = append(raw, h.previous[:]...)
	raw = binary.BigEndian.AppendUint16(raw, uint16(len(h.name)))
	raw = binary.BigEndian.AppendUint16(raw, uint16(len(h.receipt)))
	raw = append(raw, h.name...)
	return append(raw, h.receipt...)
}

func isState(blob []byte) bool { return bytes.HasPrefix(blob, []byte(stateMagic)) }

// parseStateHeader returns the header of a blob, and its size in bytes. It verifies nothing.
func parseStateHeader(blob []byte) (h stateHeader, size int, err error) {
	const versionAt, previousAt, nameSizeAt, receiptSizeAt, fixedSize = 8, 16, 48, 50, 52
	if !isState(blob) {
		cause := cmp.Or(textfile.ExplainBlob(blob[:min(len(blob), fixedSize)], stateMagic), "open an ordinary blob with Unseal")
		return h, 0, fmt.Errorf("%w: this is not the blob of a state; %s", seal.ErrFormat, cause)
	}
	errHeader := fmt.Errorf("%w: the header of the state is truncated or damaged", seal.ErrFormat)
	if len(blob) < fixedSize {
		return h, 0, errHeader
	}
	nameEnd := fixedSize + int(binary.BigEndian.Uint16(blob[nameSizeAt:]))
	size = nameEnd + int(binary.BigEndian.Uint16(blob[receiptSizeAt:]))
	if size > len(blob) || size-nameEnd > register.MaxReceipt {
		return h, 0, errHeader
	}
	h = stateHeader{
		version:  binary.BigEndian.Uint64(blob[versionAt:]),
		previous: Digest(blob[previousAt:nameSizeAt]),
		name:     string(blob[fixedSize:nameEnd]),
		receipt:  blob[nameEnd:size],
	}
	if h.version == 0 || !isStateName(h.name) {
		return stateHeader{}, 0, errHeader
	}
	return h, size, nil
}

func isStateName(name string) bool { return api.ValidName(name) && len(name) <= maxKeyName }

func checkAdditionalData(additionalData []byte) error {
	if err := blobs.CheckAdditionalData(additionalData); err != nil {
		return withKind(ErrConfig, err)
	}
	return nil
}
