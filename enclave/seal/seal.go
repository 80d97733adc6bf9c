package seal

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/internal/stream"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// Defaults.
const (
	// DefaultName is the name of the key where Config has none.
	DefaultName = "seal"
	// DefaultKeep is how long a key stays in memory where Config does not say so.
	DefaultKeep = time.Hour
)

// Purpose is that of the keys that blobs are sealed under: a policy that lists its keys needs it.
const Purpose = "aes-256"

// Keys gives keys of the cluster. *client.Client of kds/client does.
type Keys interface {
	Key(ctx context.Context, req api.KeyRequest) (secret.Key, api.KeyReply, error)
}

// Config says what blobs are bound to.
type Config struct {
	// Keys is where keys come from. Required.
	Keys Keys
	// Constraints say which code opens the blobs, such as POLICY:<id>. New blobs are bound to the first; the others are those
	// that blobs of earlier days may be bound to. They belong in measured bytes, or come from Unique or Product: whoever chooses
	// them chooses who reads the blobs, and who can make some. At least one.
	Constraints []string
	// Name of the key, 1 to 256 visible ASCII characters; empty means DefaultName. Blobs of another name are not opened.
	Name string
	// Keep is how long a key stays in memory before the cluster is asked again; zero means DefaultKeep. New blobs get a rotated
	// key after that time, and code that a policy shuts out reads no more of them.
	Keep time.Duration
	// Clock tells how old a key is; nil means time.Now.
	Clock func() time.Time
}

// Sealer seals and opens blobs. It is safe for concurrent use. Close it when done.
type Sealer struct {
	constraints []string // canonical
	name        string
	keys        *keyring
}

// New returns a Sealer. It asks the cluster for nothing yet.
func New(cfg Config) (*Sealer, error) {
	if cfg.Keys == nil {
		return nil, fmt.Errorf("%w: Keys is nil; set it to a client from package kds/client", ErrConfig)
	}
	s := &Sealer{name: cfg.Name, keys: newKeyring(&cfg)}
	if s.name == "" {
		s.name = DefaultName
	}
	if !api.ValidName(s.name) {
		return nil, fmt.Errorf("%w: Name %.80q: write 1 to %d visible ASCII characters", ErrConfig, s.name, api.MaxName)
	}
	if len(cfg.Constraints) == 0 {
		return nil, fmt.Errorf("%w: Constraints is empty; set it to the code that may open the blobs", ErrConfig)
	}
	for _, text := range cfg.Constraints {
		c, err := policy.ParseConstraint(text)
		if err != nil {
			return nil, fmt.Errorf("%w: constraint %.150q: %w", ErrConfig, text, err)
		}
		s.constraints = append(s.constraints, c.String())
	}
	return s, nil
}

// Close forgets all keys. Further calls fail with ErrClosed; readers and writers that exist go on.
func (s *Sealer) Close() error {
	s.keys.close()
	return nil
}

// Seal encrypts plaintext under the newest key of the first constraint. Additional data, which may be nil, is not in the blob: Unseal
// needs the same, so that a blob can be bound to its place, such as a file name or a row's id.
//
// Under a policy, only a rotation changes the key of new blobs. Under any other constraint, a recovery of the cluster does.
func (s *Sealer) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	header, box, err := s.begin(ctx, additionalData)
	if err != nil {
		return nil, err
	}
	chunks := len(plaintext)/stream.ChunkSize + 1
	return box.SealAll(append(make([]byte, 0, len(header)+len(plaintext)+chunks*stream.Overhead), header...), plaintext), nil
}

// begin makes the header of a new blob.
func (s *Sealer) begin(ctx context.Context, additionalData []byte) ([]byte, *stream.Box, error) {
	key, from, err := s.keys.get(ctx, s.request(s.constraints[0], api.Version{}))
	if err != nil {
		return nil, nil, fmt.Errorf("seal: a key of %.150s: %w", s.constraints[0], err)
	}
	defer key.Destroy()
	h := Header{ClusterID: from.cluster, Constraint: s.constraints[0], Name: s.name, Version: from.version}
	if _, err := rand.Read(h.salt[:]); err != nil {
		return nil, nil, err
	}
	header := h.marshal()
	box, err := newBox(key, header, additionalData)
	return header, box, err
}

// Unseal returns what was sealed with the same additional data. An error about a blob of this package is a *BlobError.
func (s *Sealer) Unseal(ctx context.Context, sealed, additionalData []byte) ([]byte, error) {
	rest := bytes.NewReader(sealed)
	h, box, err := s.resume(ctx, rest, additionalData)
	if err != nil {
		return nil, err
	}
	body := sealed[len(sealed)-rest.Len():]
	out, err := box.OpenAll(make([]byte, 0, max(0, len(body)-stream.Overhead)), body)
	if err != nil {
		return nil, h.explain(err)
	}
	return out, nil
}

// resume reads the header of a blob and gets its key.
func (s *Sealer) resume(ctx context.Context, r io.Reader, additionalData []byte) (Header, *stream.Box, error) {
	h, header, err := readHeader(r)
	if err != nil {
		return Header{}, nil, err
	}
	if h.Name != s.name || !slices.Contains(s.constraints, h.Constraint) {
		return h, nil, &BlobError{h, fmt.Errorf("%w: it opens blobs with the key name %s under %.300q; add the blob's constraint only if you trust data from all code that satisfies it", ErrForeign, s.name, s.constraints)}
	}
	key, from, err := s.keys.get(ctx, s.request(h.Constraint, h.Version))
	if err != nil {
		return h, nil, &BlobError{h, err}
	}
	defer key.Destroy()
	if from.cluster != h.ClusterID {
		return h, nil, &BlobError{h, fmt.Errorf("%w: it belongs to cluster %s, but the keys come from cluster %s", ErrForeign, h.ClusterID, from.cluster)}
	}
	box, err := newBox(key, header, additionalData)
	return h, box, err
}

func (s *Sealer) request(constraint string, v api.Version) api.KeyRequest {
	return api.KeyRequest{Constraint: constraint, Name: s.name, Purpose: Purpose, Version: v}
}

var errNoKey = errors.New("the cluster's response does not contain a 32-byte key")
