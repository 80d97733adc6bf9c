package rootsecrets

import (
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/state"
)

// Limits of the cluster's secrets. Sizes are in bytes.
const (
	rootSize       = 32
	maxGenerations = state.MaxGenerations
	maxSecrets     = 16 << 10 // of the encoded form
)

var (
	// ErrSecrets means that secrets do not decode or that one is missing.
	ErrSecrets = errors.New("kds: cluster secrets refused")
	// ErrRoots means that the roots do not match the root ids in the cluster's state.
	ErrRoots = errors.New("kds: these are not the roots that the cluster has committed to")
)

// Secrets are the root of each generation and the identity key. Every admitted node keeps them in memory. The first enclave makes
// them at genesis. They leave an enclave only over an attested channel to an admitted node, or wrapped by WrapSecrets. The zero
// value holds nothing and signs nothing. Secrets never change, and no method prints them.
type Secrets struct {
	roots        []secret.Key // roots[0] is generation 1
	rootIDs      [][32]byte
	logKeys      []secret.Key // one for each root; see DeriveOpening
	identitySeed secret.Key   // RFC 8032 seed of the identity key
	origins      *rootOrigins // which recovery made each root; nil until NextEpoch
	identity     identitySigner
	prepared     atomic.Pointer[preparedRoots]
}

// preparedRoots caches the part of a derivation that all keys of one root and cluster share.
type preparedRoots struct {
	clusterID api.ID
	roots     []derive.Root
}

// identitySigner signs with the cluster's identity key. The expanded key is in a closure, so that fmt cannot print it.
type identitySigner struct {
	public ed25519.PublicKey
	sign   func(message []byte) []byte
}

// Public returns the public half.
func (i identitySigner) Public() ed25519.PublicKey { return i.public }

// Sign returns the ed25519 signature of message.
func (i identitySigner) Sign(message []byte) ([]byte, error) {
	if i.sign == nil {
		return nil, fmt.Errorf("%w: no identity key", ErrSecrets)
	}
	return i.sign(message), nil
}

// GenerateSecrets creates the secrets of a new cluster: the root of generation 1 and an identity key. Call it at genesis,
// inside the enclave.
func GenerateSecrets() (*Secrets, error) {
	root, err := secret.Random(rootSize)
	if err != nil {
		return nil, err
	}
	seed, err := secret.Random(ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	return newSecrets(seed, root)
}

func newSecrets(seed secret.Key, roots ...secret.Key) (*Secrets, error) {
	if seed.Len() != ed25519.SeedSize || len(roots) == 0 || len(roots) > maxGenerations {
		return nil, fmt.Errorf("%w: identity seed of %d bytes, %d generations", ErrSecrets, seed.Len(), len(roots))
	}
	ids := make([][32]byte, len(roots))
	logKeys := make([]secret.Key, len(roots))
	for i, r := range roots {
		if r.Len() != rootSize {
			return nil, fmt.Errorf("%w: root of %d bytes, want %d", ErrSecrets, r.Len(), rootSize)
		}
		id, err := r.Derive(rootIDLabel, len(ids[i]))
		if err != nil {
			return nil, err
		}
		ids[i] = [32]byte(id.Reveal())
		id.Destroy()
		if logKeys[i], err = r.Derive(logKeyLabel, 32); err != nil {
			return nil, err
		}
	}

	raw := seed.Reveal()
	defer clear(raw)
	private := ed25519.NewKeyFromSeed(raw)
	identity := identitySigner{
		public: private.Public().(ed25519.PublicKey),
		sign:   func(message []byte) []byte { return ed25519.Sign(private, message) },
	}
	return &Secrets{roots: roots, rootIDs: ids, logKeys: logKeys, identitySeed: seed, identity: identity}, nil
}

// Identity returns the signer of the cluster identity key.
func (s *Secrets) Identity() api.Signer { return s.identity }

// Generation returns the newest generation for which the secrets contain a root.
func (s *Secrets) Generation() uint64 { return uint64(len(s.roots)) }

// rootIDLabel is the HKDF label for the id of a root. The id is public, so nothing else may be derived under this label.
const rootIDLabel = "claviger/root-id/v1"

// GenerationIDs returns the public id of each root, beginning with generation 1. An id is 32 bytes that HKDF derives from the root,
// with a label that has no other use. So the id reveals nothing about the root. Ids are needed because two roots can have the same
// generation number; see state.CommitRoots.
func (s *Secrets) GenerationIDs() [][32]byte { return slices.Clone(s.rootIDs) }

// Check returns nil if the secrets have all roots whose ids the cluster has committed to. They may have later roots too. If a
// committed root differs or is missing, the error matches ErrRoots and names that root.
func (s *Secrets) Check(committed [][32]byte) error {
	for i, want := range committed {
		switch {
		case i >= len(s.rootIDs):
			return fmt.Errorf("%w: the root of generation %d, id %.16s, is missing", ErrRoots, i+1, api.ID(want))
		case s.rootIDs[i] != want:
			return fmt.Errorf(
				"%w: generation %d has id %.16s in the cluster, but %.16s here: these roots are from another epoch with the same generation, or are invalid",
				ErrRoots, i+1, api.ID(want), api.ID(s.rootIDs[i]))
		}
	}
	return nil
}

// Root returns the root of a generation. Generations begin at 1. The caller must not destroy the key, because s still uses it.
func Root(s *Secrets, generation uint64) (secret.Key, error) {
	if generation == 0 || generation > uint64(len(s.roots)) {
		return secret.Key{}, fmt.Errorf("%w: no root of generation %d", ErrSecrets, generation)
	}
	return s.roots[generation-1], nil
}

// DerivationRoot returns the root of a generation, prepared for deriving this cluster's keys.
func DerivationRoot(s *Secrets, clusterID api.ID, generation uint64) (derive.Root, error) {
	if _, err := Root(s, generation); err != nil {
		return derive.Root{}, err
	}
	ready := s.prepared.Load()
	if ready == nil || ready.clusterID != clusterID {
		ready = &preparedRoots{clusterID, make([]derive.Root, len(s.roots))}
		for i, root := range s.roots {
			var err error
			if ready.roots[i], err = derive.NewRoot(root, clusterID); err != nil {
				return derive.Root{}, err
			}
		}
		s.prepared.Store(ready)
	}
	return ready.roots[generation-1], nil
}

// logKeyLabel is the HKDF label for a root's log key, from which DeriveOpening derives its results.
const logKeyLabel = "claviger/log-key/v1"

// DeriveOpening returns the opening of one leaf in the transparency log. That is the HMAC key of the leaf's commitment. With it, a
// client can check that leaf and no other.
func DeriveOpening(s *Secrets, generation uint64, request [16]byte) ([32]byte, error) {
	if _, err := Root(s, generation); err != nil {
		return [32]byte{}, err
	}
	key, err := s.logKeys[generation-1].Derive("claviger/log-opening/v1/"+hex.EncodeToString(request[:]), 32)
	if err != nil {
		return [32]byte{}, err
	}
	defer key.Destroy()
	return [32]byte(key.Reveal()), nil
}

// secretsForm is the encoded form. It leaves an enclave only in an attested channel, or wrapped to the recovery key.
type secretsForm struct {
	_     struct{} `cbor:",toarray"`
	Label string
	Seed  []byte
	Roots [][]byte
}

// secretsFormV2 is the encoded form of secrets that record which recovery made each root. Earlier releases refuse it.
type secretsFormV2 struct {
	_       struct{} `cbor:",toarray"`
	Secrets *secretsForm
	Origins *rootOrigins
}

const secretsLabel = "claviger/secrets/v1"

// Reveal encodes all secrets in the clear. Send the result only to an admitted node, over a channel that is bound to that node's
// evidence. Clear the bytes afterwards.
func (s *Secrets) Reveal() ([]byte, error) {
	if len(s.roots) == 0 {
		return nil, fmt.Errorf("%w: there are none", ErrSecrets)
	}
	form := secretsForm{Label: secretsLabel, Seed: s.identitySeed.Reveal()}
	defer func() { form.wipeSecrets() }()
	for _, r := range s.roots {
		form.Roots = append(form.Roots, r.Reveal())
	}
	if s.origins != nil {
		return api.MarshalCanonical(secretsFormV2{Secrets: &form, Origins: s.origins})
	}
	return api.MarshalCanonical(form)
}

func (f *secretsForm) wipeSecrets() {
	clear(f.Seed)
	for _, r := range f.Roots {
		clear(r)
	}
}

// ParseSecrets parses the output of Reveal. identityKey is the public key of the cluster that the caller wants to serve. Secrets of
// another cluster are refused.
func ParseSecrets(raw []byte, identityKey ed25519.PublicKey) (*Secrets, error) {
	var form secretsForm
	defer func() { form.wipeSecrets() }()
	v2 := secretsFormV2{Secrets: &form}
	// Try secretsForm first, and then secretsFormV2. Both fill in the variable form, because v2.Secrets points to it.
	if err := api.UnmarshalCanonical(raw, maxSecrets, &form); err != nil {
		err = api.UnmarshalCanonical(raw, maxSecrets, &v2)
		if err != nil || v2.Origins == nil {
			return nil, fmt.Errorf("%w: they cannot be decoded", ErrSecrets) // the decoder's error could contain secrets
		}
	}
	if form.Label != secretsLabel {
		return nil, fmt.Errorf("%w: unsupported format version", ErrSecrets)
	}

	seed, err := secret.New(form.Seed)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrSecrets, err)
	}
	roots := make([]secret.Key, len(form.Roots))
	for i, r := range form.Roots {
		if roots[i], err = secret.New(r); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrSecrets, err)
		}
	}
	s, err := newSecrets(seed, roots...)
	if err != nil {
		return nil, err
	}
	if !s.identity.public.Equal(identityKey) {
		return nil, fmt.Errorf("%w: they belong to another cluster", ErrSecrets)
	}
	s.origins = v2.Origins
	if s.origins != nil {
		if err := s.origins.checkEpochs(len(roots)); err != nil {
			return nil, err
		}
	}
	return s, nil
}
