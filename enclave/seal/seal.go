package seal

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/workload/blobkey"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// These are the defaults of Config.
const (
	// DefaultName is the name of the key if Config.Name is empty.
	DefaultName = "seal"
	// DefaultKeep is how long a key stays in memory if Config.Keep is zero.
	DefaultKeep = time.Hour
)

// Purpose is the purpose of the keys that blobs are sealed with. A policy that lists its keys must include this purpose.
const Purpose = "aes-256"

// Keys fetches keys from the cluster. *client.Client of package kds/client implements it. A type that wraps such a client should keep
// its method Hold too. Without that, a Sealer under a policy requests its key again in each second in which it seals.
type Keys interface {
	Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error)
}

// Config describes what blobs are bound to.
type Config struct {
	// Keys is the source of the keys. It is required.
	Keys Keys
	// Constraints describe the code that can open the blobs, such as POLICY:<id>. At least one is required. New blobs are bound to
	// the first, and the others are accepted for older blobs. They must be part of the measured code, or come from Unique or
	// Product, because they decide who can read the blobs and who can create them.
	Constraints []string
	// Name is the key's name, 1 to 256 visible ASCII characters; empty means DefaultName. Blobs with another name are not opened.
	// To share blobs with claviger.Open or an app called orders, use orders/seal.
	Name string
	// Keep is how long a key stays in memory before it is requested again; zero means DefaultKeep. It is the longest delay until code
	// that the policy has revoked can no longer open blobs.
	Keep time.Duration
	// SealOffline is how long after the cluster's last answer new blobs are still sealed under a policy, while their key is in memory.
	// A host can hide a rotation for that long, and new blobs then get a key that a revoked build knows. Zero means that sealing
	// needs an answer from the last second.
	SealOffline time.Duration
	// Clock returns the current time, for the age of cached keys; nil means time.Now.
	Clock func() time.Time
}

// Sealer seals and opens blobs. It is safe for concurrent use. Close it when done.
type Sealer struct {
	constraints []string // canonical
	name        string
	keys        blobkey.Cache
}

// New returns a Sealer. It does not contact the cluster yet.
func New(cfg Config) (*Sealer, error) {
	if cfg.Keys == nil {
		return nil, fmt.Errorf("%w: Keys is nil; set it to a client from package kds/client", ErrConfig)
	}
	if keep := cmp.Or(max(cfg.Keep, 0), DefaultKeep); cfg.SealOffline < 0 || cfg.SealOffline > keep {
		return nil, fmt.Errorf("%w: SealOffline %s is not between 0s and %s, after which keys are dropped", ErrConfig, cfg.SealOffline, keep)
	}
	s, err := newSealer(cfg.Constraints, cmp.Or(cfg.Name, DefaultName))
	if err != nil {
		return nil, err
	}
	s.keys = newKeyring(&cfg, s.constraints, s.name)
	return s, nil
}

// NewWithCache returns a Sealer that borrows its keys. It is for claviger.Open and App.Seal, and is no part of the supported API.
func NewWithCache(cache blobkey.Cache, constraint, name string) (*Sealer, error) {
	s, err := newSealer([]string{constraint}, name)
	if err != nil {
		return nil, err
	}
	s.keys = cache
	return s, nil
}

// newSealer returns a Sealer that has no keys yet.
func newSealer(constraints []string, name string) (*Sealer, error) {
	s := &Sealer{name: name}
	if !api.ValidName(s.name) {
		return nil, fmt.Errorf("%w: Name %.80q: write 1 to %d visible ASCII characters", ErrConfig, s.name, api.MaxName)
	}
	if len(constraints) == 0 {
		return nil, fmt.Errorf("%w: Constraints is empty; set it to the code that may open the blobs", ErrConfig)
	}
	for _, text := range constraints {
		c, err := policy.ParseConstraint(text)
		if err != nil {
			return nil, fmt.Errorf("%w: constraint %.150q: %w", ErrConfig, text, err)
		}
		s.constraints = append(s.constraints, c.String())
	}
	return s, nil
}

// Close destroys all cached keys. Further calls and open writers fail with ErrClosed, but open readers keep working.
func (s *Sealer) Close() error {
	s.keys.Close()
	return nil
}

// Seal encrypts plaintext with the newest key of the first constraint. The additional data, which may be nil, is not stored in the blob,
// and Unseal needs the same value. Use it to bind a blob to its context, such as a file name or a row's id.
// The blob is binary, and about 220 bytes longer than a short plaintext.
//
// Under a policy, the key of new blobs changes only when the policy's keys are rotated. So Seal needs an answer from the cluster
// that is at most a second old, and waits in an outage; see Config.SealOffline. Under any other constraint, the key changes when the
// cluster is recovered.
func (s *Sealer) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	chunks := len(plaintext)/stream.ChunkSize + 1
	header, box, err := s.startBlob(ctx, additionalData, len(plaintext)+chunks*stream.Overhead)
	if err != nil {
		return nil, err
	}
	return box.SealAll(header, plaintext), nil
}

// startBlob returns the header of a new blob, with capacity for a body of the given size, and the cipher for its chunks.
func (s *Sealer) startBlob(ctx context.Context, additionalData []byte, bodySize int) ([]byte, *stream.Box, error) {
	for {
		key, err := s.keyForSealing(ctx)
		if err != nil {
			return nil, nil, err
		}
		h := Header{ClusterID: key.Cluster, Constraint: s.constraints[0], Name: s.name, Version: key.Version}
		if _, err := rand.Read(h.salt[:]); err != nil {
			return nil, nil, err
		}
		header := h.appendTo(make([]byte, 0, h.size()+bodySize))
		box, err := newBox(key, header, additionalData)
		if !errors.Is(err, errKeyDropped) {
			return header, box, err
		}
	}
}

func (s *Sealer) keyForSealing(ctx context.Context) (*blobkey.Key, error) {
	key, err := s.keys.ForSealing(ctx)
	if err != nil {
		return nil, fmt.Errorf("seal: a key of %.150s: %w", s.constraints[0], err)
	}
	return key, nil
}

// Unseal decrypts a blob that was sealed with the same additional data. If the input has a valid header but does not open, the error is a
// *BlobError.
func (s *Sealer) Unseal(ctx context.Context, sealed, additionalData []byte) ([]byte, error) {
	h, err := parseHeader(sealed, s.constraints[0], s.name)
	if err != nil {
		return nil, err
	}
	header, body := sealed[:h.size()], sealed[h.size():]
	box, err := s.openBlob(ctx, &h, header, additionalData)
	if err != nil {
		return nil, &BlobError{h, err}
	}
	out, err := box.OpenAll(make([]byte, 0, max(0, len(body)-stream.Overhead)), body)
	if err != nil {
		return nil, h.wrapStreamError(err)
	}
	return out, nil
}

// openBlob fetches the key of a blob, and returns the cipher for its chunks.
func (s *Sealer) openBlob(ctx context.Context, h *Header, header, additionalData []byte) (*stream.Box, error) {
	if h.Name != s.name {
		return nil, s.explainForeign(h)
	}
	for {
		key, err := s.keys.ForUnsealing(ctx, h.Constraint, h.Version)
		if errors.Is(err, blobkey.ErrOtherConstraint) {
			return nil, s.explainForeign(h)
		}
		if err != nil {
			return nil, err
		}
		if key.Cluster != h.ClusterID {
			return nil, fmt.Errorf("%w: it belongs to cluster %s, but the keys come from cluster %s", ErrForeign, h.ClusterID, key.Cluster)
		}
		box, err := newBox(key, header, additionalData)
		if !errors.Is(err, errKeyDropped) {
			return box, err
		}
	}
}

// explainForeign returns an ErrForeign that says how a blob's constraint or key name differs from the Sealer's.
func (s *Sealer) explainForeign(h *Header) error {
	if !slices.Contains(s.constraints, h.Constraint) {
		return fmt.Errorf("%w: it opens only blobs under %.300q, because code that satisfies another constraint could have forged the blob",
			ErrForeign, s.constraints)
	}
	return fmt.Errorf("%w: the blob has the key name %s instead of %s; open it under the name that sealed it "+
		"(claviger.Open and apps use NAME/seal, and package seal uses Config.Name)", ErrForeign, h.Name, s.name)
}
