// Package blobkey holds a key of the cluster in the form in which package enclave/seal uses it, and lets other packages of this module
// replace that package's cache.
package blobkey

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/kds/api"
)

// Size is the size in bytes of the cluster's key, and of each blob's own key.
const Size = 32

// Cache lends keys to a Sealer; see seal.NewWithCache. Streams ask it again for each piece, so a key in memory must be cheap.
//
// The cache owns its keys, and may destroy one at any time. The Sealer then asks again.
type Cache interface {
	// ForSealing returns the key of new blobs.
	ForSealing(ctx context.Context) (*Key, error)
	// ForUnsealing returns the key that a header names. The header is not authenticated, and may name any constraint.
	ForUnsealing(ctx context.Context, constraint string, v api.Version) (*Key, error)
	// Close destroys all keys.
	Close()
}

// ErrOtherConstraint is a Cache's refusal of a constraint whose code it does not trust to have made a blob.
var ErrOtherConstraint = errors.New("the blob belongs to another constraint")

// ErrStalled means that a stream has given up waiting for the cluster.
var ErrStalled = errors.New("the stream has ended, because the cluster does not answer")

// ErrNoKey means that a reply is incomplete.
var ErrNoKey = errors.New("the cluster's response does not contain a 32-byte key")

// Key is one version of the cluster's key. It is safe for concurrent use.
type Key struct {
	Cluster api.ID
	Version api.Version

	secret    secret.Key
	destroyed atomic.Bool
	derivers  sync.Pool // of *deriver; a pool, so that processors share neither a lock nor an HMAC
}

// New returns a Key with a copy of a key that the cluster has released.
func New(key secret.Key, reply *api.KeyReply) (*Key, error) {
	raw := key.Reveal()
	defer clear(raw)
	identified := !reply.ClusterID.IsZero() && reply.Version.Generation != 0 && reply.Version.Counter != 0
	if len(raw) != Size || !identified {
		return nil, ErrNoKey
	}
	own, err := secret.New(raw)
	if err != nil {
		return nil, err
	}
	return &Key{Cluster: reply.ClusterID, Version: reply.Version, secret: own}, nil
}

// Destroy overwrites the key. Derive fails afterwards.
func (k *Key) Destroy() {
	k.destroyed.Store(true)
	k.secret.Destroy()
}

const (
	label       = "claviger/seal/v1"
	secretLabel = "claviger/secret/derive/v1" // see secret.Key.Derive
)

// deriver has the state and the buffers for one derivation at a time.
type deriver struct {
	mac   hash.Hash
	info  []byte
	block [sha512.Size]byte
}

// Derive writes the key of one blob to dst. It reports false if k was destroyed.
//
// The result equals that of secret.Key.Derive with the label that docs/reference/formats.md describes. That method allocates more than
// the rest of a small blob's encryption, so Derive computes the one block of HKDF-Expand itself.
func (k *Key) Derive(dst *[Size]byte, header, additionalData []byte) bool {
	d := k.takeDeriver()
	if d == nil {
		return false
	}
	defer k.derivers.Put(d)

	digest := hashFields(header, additionalData)
	info := binary.BigEndian.AppendUint16(d.info[:0], uint16(len(secretLabel)))
	info = append(info, secretLabel...)
	info = binary.BigEndian.AppendUint16(info, uint16(len(label+"/")+hex.EncodedLen(len(digest))))
	info = append(info, label+"/"...)
	info = hex.AppendEncode(info, digest[:])
	info = binary.BigEndian.AppendUint16(info, Size)
	d.info = append(info, 1) // HKDF's counter for the first block

	d.mac.Reset()
	d.mac.Write(d.info)
	copy(dst[:], d.mac.Sum(d.block[:0]))
	clear(d.block[:])
	return true
}

// takeDeriver returns nil if k was destroyed.
func (k *Key) takeDeriver() *deriver {
	if k.destroyed.Load() {
		return nil
	}
	if d, ok := k.derivers.Get().(*deriver); ok {
		return d
	}
	raw := k.secret.Reveal()
	defer clear(raw)
	if raw == nil {
		return nil
	}
	return &deriver{mac: hmac.New(sha512.New, raw)}
}

// hashFields returns the SHA-256 of framing.Fields(label, header, additionalData), without copying the additional data.
func hashFields(header, additionalData []byte) (digest [sha256.Size]byte) {
	var buffer [320]byte // enough for a policy's header
	start := framing.Append(buffer[:0], []byte(label))
	start = framing.Append(start, header)
	start = binary.BigEndian.AppendUint32(start, uint32(len(additionalData)))
	h := sha256.New()
	h.Write(start)
	h.Write(additionalData)
	h.Sum(digest[:0])
	return digest
}
