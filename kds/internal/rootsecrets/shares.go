package rootsecrets

import (
	"crypto/ed25519"
	"crypto/hpke"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"

	"github.com/cloudflare/circl/group"
	"github.com/cloudflare/circl/secretsharing"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// The cluster's secrets are wrapped to a recovery key. Anybody may have its public half. Its private half is derived from one
// scalar, which is split among the operators (Shamir over the scalars of ristretto255). The scalar is stored nowhere, but enough
// shares can rebuild it on any computer. The tools send shares only to a verified enclave.
//
// Each share contains the hash of the recovery public key. The rebuilt key is compared with that hash. So wrong shares are detected
// without a published commitment to the shares.

const (
	shareLabel   = "claviger/share/v1"
	sealLabel    = "claviger/share-seal/v1"
	wrapLabel    = "claviger/wrapped-secrets/v1"
	scalarLabel  = "claviger/recovery-key/v1"
	maxShare     = 256
	maxSealed    = 2048                // a share sealed to an enclave
	maxWrapped   = maxSecrets + 2*1216 // the secrets, and ample room for the encapsulated key (1120 bytes) and the other fields
	scalarLength = 32
)

var (
	// ErrShares means that the shares cannot rebuild the recovery key.
	ErrShares = errors.New("kds: recovery shares refused")
	// ErrWrapped means that wrapped secrets cannot be decrypted.
	ErrWrapped = errors.New("kds: wrapped secrets refused")
)

// hpkeSuite returns the HPKE algorithms. The KEM is post-quantum, because wrapped secrets stay on hosts' disks for years.
func hpkeSuite() (hpke.KEM, hpke.KDF, hpke.AEAD) {
	return hpke.MLKEM768X25519(), hpke.HKDFSHA256(), hpke.AES256GCM()
}

// Share is one operator's part of the recovery key. It cannot be printed or marshalled. Reveal encodes it for its owner.
type Share struct {
	Index     uint64   // 1 to the number of shares
	Threshold uint64   // how many shares are needed to rebuild the key
	Key       [32]byte // SHA-256 of the recovery public key
	value     secret.Key
}

// MarshalJSON always fails, because the JSON would silently omit the share's value.
func (Share) MarshalJSON() ([]byte, error) { return nil, secret.ErrMarshal }

// NewRecoveryKey makes a recovery key. Call it only inside an enclave. It returns the public half and n shares. The argument
// threshold is the number of shares that can rebuild the private half. n is 1 to api.MaxOperators.
func NewRecoveryKey(threshold, n uint64) (public []byte, shares []Share, err error) {
	if threshold == 0 || threshold > n || n > api.MaxOperators {
		return nil, nil, fmt.Errorf("%w: threshold %d of %d, at most %d shares", ErrShares, threshold, n, api.MaxOperators)
	}
	scalar := group.Ristretto255.RandomNonZeroScalar(rand.Reader)
	private, err := deriveRecoveryKey(scalar)
	if err != nil {
		return nil, nil, err
	}
	public = private.PublicKey().Bytes()
	degree := uint(threshold - 1) // of the polynomial: this many shares reveal nothing, and one more gives the secret
	sharing := secretsharing.New(rand.Reader, degree, scalar)
	for i, s := range sharing.Share(uint(n)) {
		value, err := scalarAsSecret(s.Value)
		if err != nil {
			return nil, nil, err
		}
		shares = append(shares, Share{Index: uint64(i) + 1, Threshold: threshold, Key: sha256.Sum256(public), value: value})
	}
	return public, shares, nil
}

// scalarAsSecret copies a scalar into a secret.Key. The library's own copies cannot be cleared. They become garbage when the call
// ends.
func scalarAsSecret(s group.Scalar) (secret.Key, error) {
	raw, err := s.MarshalBinary()
	if err != nil {
		return secret.Key{}, err
	}
	defer clear(raw)
	return secret.New(raw)
}

func deriveRecoveryKey(s group.Scalar) (hpke.PrivateKey, error) {
	k, err := scalarAsSecret(s)
	if err != nil {
		return nil, err
	}
	defer k.Destroy()
	seed, err := k.Derive(scalarLabel, 32)
	if err != nil {
		return nil, err
	}
	defer seed.Destroy()
	raw := seed.Reveal()
	defer clear(raw)
	kem, _, _ := hpkeSuite()
	return kem.DeriveKeyPair(raw)
}

// maxSubsets bounds the search for a subset of correct shares. It is enough to find one if a single share is wrong, or if
// there are at most twelve shares.
const maxSubsets = 1024

// combineShares rebuilds the recovery key. It also returns the indexes of the shares that do not fit it.
func combineShares(shares []Share) (_ hpke.PrivateKey, wrong []uint64, _ error) {
	parts, err := checkShares(shares)
	if err != nil {
		return nil, nil, err
	}

	subset := make([]int, shares[0].Threshold) // ascending indexes into parts
	for i := range subset {
		subset[i] = i
	}
	keyHash := shares[0].Key
	// Try subsets until one yields the key. All have been tried when the highest index runs past the end of parts.
	for tried := 0; tried < maxSubsets && subset[len(subset)-1] < len(parts); tried++ {
		private := rebuildKey(parts, subset, keyHash)
		if private == nil {
			advanceSubset(subset)
			continue
		}
		// Test each remaining share in place of one of the correct ones.
		for i, s := range shares {
			if slices.Contains(subset, i) {
				continue
			}
			substituted := append([]int{i}, subset[1:]...)
			if rebuildKey(parts, substituted, keyHash) == nil {
				wrong = append(wrong, s.Index)
			}
		}
		return private, wrong, nil
	}
	return nil, nil, fmt.Errorf("%w: at least one of these %d is wrong, and %d correct ones are needed; add another operator's share",
		ErrShares, len(shares), len(subset))
}

// rebuildKey combines the parts with the given indexes. It returns nil unless they yield the recovery key whose public
// half has the hash keyHash.
func rebuildKey(parts []secretsharing.Share, subset []int, keyHash [32]byte) hpke.PrivateKey {
	var chosen []secretsharing.Share
	for _, i := range subset {
		chosen = append(chosen, parts[i])
	}
	degree := uint(len(chosen) - 1) // of the polynomial, as in NewRecoveryKey
	scalar, err := secretsharing.Recover(degree, chosen)
	if err != nil {
		return nil
	}
	private, err := deriveRecoveryKey(scalar)
	if err != nil || sha256.Sum256(private.PublicKey().Bytes()) != keyHash {
		return nil
	}
	return private
}

// advanceSubset changes subset to its successor in colexicographic order. That order tries all subsets of the first n
// shares before it uses share n+1, and so uses as few spare shares as possible.
func advanceSubset(subset []int) {
	// Increment the lowest index that can grow without meeting the next one, and reset the indexes below it to 0, 1, 2 and so on.
	i := 0
	for i+1 < len(subset) && subset[i]+1 == subset[i+1] {
		subset[i] = i
		i++
	}
	subset[i]++
}

// WrongShares returns the indexes of the shares that do not fit the recovery key. It is empty if the shares cannot rebuild that key.
func WrongShares(shares []Share) []uint64 {
	_, wrong, _ := combineShares(shares)
	return wrong
}

// checkShares converts the shares for the secret sharing library. It refuses shares that are too few, or do not belong to
// one set.
func checkShares(shares []Share) ([]secretsharing.Share, error) {
	if len(shares) == 0 {
		return nil, fmt.Errorf("%w: there are none", ErrShares)
	}
	first := shares[0]
	seen := map[uint64]bool{}
	var parts []secretsharing.Share
	for _, s := range shares {
		switch {
		case s.Key != first.Key || s.Threshold != first.Threshold:
			return nil, fmt.Errorf("%w: share %d belongs to another set than share %d", ErrShares, s.Index, first.Index)
		case seen[s.Index]:
			return nil, fmt.Errorf("%w: share %d appears twice", ErrShares, s.Index)
		}
		seen[s.Index] = true
		p, err := s.toShamirShare()
		if err != nil {
			return nil, err
		}
		parts = append(parts, p)
	}
	if uint64(len(shares)) < first.Threshold {
		return nil, fmt.Errorf("%w: %d shares, %d are needed", ErrShares, len(shares), first.Threshold)
	}
	return parts, nil
}

func (s Share) toShamirShare() (secretsharing.Share, error) {
	raw := s.value.Reveal()
	defer clear(raw)
	value := group.Ristretto255.NewScalar()
	validIndex := s.Index >= 1 && s.Index <= api.MaxOperators
	validThreshold := s.Threshold >= 1 && s.Threshold <= api.MaxOperators
	if !validIndex || !validThreshold || len(raw) != scalarLength {
		return secretsharing.Share{}, fmt.Errorf("%w: share %d of threshold %d is empty or out of range", ErrShares, s.Index, s.Threshold)
	}
	if err := value.UnmarshalBinary(raw); err != nil {
		return secretsharing.Share{}, fmt.Errorf("%w: share %d is not a scalar", ErrShares, s.Index)
	}
	return secretsharing.Share{ID: group.Ristretto255.NewScalar().SetUint64(s.Index), Value: value}, nil
}

type shareForm struct {
	_         struct{} `cbor:",toarray"`
	Label     string
	Key       [32]byte
	Threshold uint64
	Index     uint64
	Value     []byte
}

// Reveal encodes the share in the clear, in at most 256 bytes. Give the result only to the operator who owns the share. Clear the
// bytes afterwards.
func (s Share) Reveal() ([]byte, error) {
	if _, err := s.toShamirShare(); err != nil {
		return nil, err
	}
	form := shareForm{Label: shareLabel, Key: s.Key, Threshold: s.Threshold, Index: s.Index, Value: s.value.Reveal()}
	defer clear(form.Value)
	return api.MarshalCanonical(form)
}

// ParseShare parses the output of Reveal. A wrong value is detected only when enough shares are combined.
func ParseShare(raw []byte) (Share, error) {
	var form shareForm
	defer func() { clear(form.Value) }()
	if err := api.UnmarshalCanonical(raw, maxShare, &form); err != nil || form.Label != shareLabel {
		return Share{}, fmt.Errorf("%w: a share that cannot be decoded", ErrShares) // the decoder's error could contain the share
	}
	value, err := secret.New(form.Value)
	if err != nil {
		return Share{}, fmt.Errorf("%w: %w", ErrShares, err)
	}
	s := Share{Index: form.Index, Threshold: form.Threshold, Key: form.Key, value: value}
	if _, err := s.toShamirShare(); err != nil {
		return Share{}, err
	}
	return s, nil
}

// Seal encrypts the share to an enclave's public key; see NewShareRecipient. The caller must have verified that the enclave's
// evidence covers this key. ShareRecipient.Open needs the same info to decrypt the share.
func (s Share) Seal(to, info []byte) ([]byte, error) {
	plain, err := s.Reveal()
	if err != nil {
		return nil, err
	}
	defer clear(plain)
	kem, kdf, aead := hpkeSuite()
	public, err := kem.NewPublicKey(to)
	if err != nil {
		return nil, fmt.Errorf("%w: the recovering enclave's key cannot be decoded", ErrShares)
	}
	bound, err := api.MarshalCanonical([]any{sealLabel, info})
	if err != nil {
		return nil, err
	}
	return hpke.Seal(public, kdf, aead, bound, plain)
}

// ShareRecipient receives shares in a recovering enclave. Its private key exists only in the memory of this value.
type ShareRecipient struct {
	public []byte
	open   func(info, sealed []byte) ([]byte, error) // holds the private half, so that fmt cannot print it
}

// NewShareRecipient makes a fresh key pair.
func NewShareRecipient() (*ShareRecipient, error) {
	kem, kdf, aead := hpkeSuite()
	private, err := kem.GenerateKey()
	if err != nil {
		return nil, err
	}
	open := func(info, sealed []byte) ([]byte, error) {
		return hpke.Open(private, kdf, aead, info, sealed)
	}
	return &ShareRecipient{public: private.PublicKey().Bytes(), open: open}, nil
}

// Public returns the public key for Share.Seal, 1216 bytes. The enclave's quote covers this key.
func (r *ShareRecipient) Public() []byte { return r.public }

// Open decrypts a share that was sealed to this recipient with the same info.
func (r *ShareRecipient) Open(sealed, info []byte) (Share, error) {
	if len(sealed) > maxSealed {
		return Share{}, fmt.Errorf("%w: an encrypted share of %d bytes", ErrShares, len(sealed))
	}
	bound, err := api.MarshalCanonical([]any{sealLabel, info})
	if err != nil {
		return Share{}, err
	}
	plain, err := r.open(bound, sealed)
	if err != nil {
		return Share{}, fmt.Errorf("%w: a share that was not encrypted to this enclave", ErrShares)
	}
	defer clear(plain)
	return ParseShare(plain)
}

type wrappedForm struct {
	_        struct{} `cbor:",toarray"`
	Label    string
	Identity []byte   // the cluster's public identity key
	Key      [32]byte // SHA-256 of the recovery public key
	Sealed   []byte
}

// hpkeInfo binds wrapped secrets to the cluster and the recovery key.
func (f *wrappedForm) hpkeInfo() ([]byte, error) {
	return api.MarshalCanonical([]any{wrapLabel, f.Identity, f.Key})
}

// WrapSecrets encrypts all secrets to the recovery key. The result may be stored anywhere. It has no protection against rollback. A
// host can supply an older result, which has fewer generations.
func WrapSecrets(s *Secrets, recoveryPublic []byte) ([]byte, error) {
	kem, kdf, aead := hpkeSuite()
	public, err := kem.NewPublicKey(recoveryPublic)
	if err != nil {
		return nil, fmt.Errorf("%w: the recovery key cannot be decoded", ErrWrapped)
	}
	plain, err := s.Reveal()
	if err != nil {
		return nil, err
	}
	defer clear(plain)
	form := wrappedForm{Label: wrapLabel, Identity: s.Identity().Public(), Key: sha256.Sum256(recoveryPublic)}
	info, err := form.hpkeInfo()
	if err != nil {
		return nil, err
	}
	if form.Sealed, err = hpke.Seal(public, kdf, aead, info, plain); err != nil {
		return nil, err
	}
	return api.MarshalCanonical(form)
}

// UnwrapSecrets decrypts wrapped secrets of at most 18816 bytes. It needs enough shares of the recovery key. The argument identity
// is the cluster's public key. Secrets of another cluster are refused.
func UnwrapSecrets(wrapped []byte, shares []Share, identity ed25519.PublicKey) (*Secrets, error) {
	var form wrappedForm
	if err := api.UnmarshalCanonical(wrapped, maxWrapped, &form); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrWrapped, err)
	}
	switch {
	case form.Label != wrapLabel:
		return nil, fmt.Errorf("%w: unsupported format version", ErrWrapped)
	case !identity.Equal(ed25519.PublicKey(form.Identity)): // Equal also refuses a key of the wrong length
		return nil, fmt.Errorf("%w: they belong to another cluster", ErrWrapped)
	}
	private, _, err := combineShares(shares)
	if err != nil {
		return nil, err
	}
	if form.Key != shares[0].Key {
		return nil, fmt.Errorf("%w: they are wrapped to a different recovery key than the shares restore", ErrWrapped)
	}
	info, err := form.hpkeInfo()
	if err != nil {
		return nil, err
	}
	_, kdf, aead := hpkeSuite()
	plain, err := hpke.Open(private, kdf, aead, info, form.Sealed)
	if err != nil {
		return nil, fmt.Errorf("%w: they were changed", ErrWrapped)
	}
	defer clear(plain)
	return ParseSecrets(plain, identity)
}

// NextGeneration returns the secrets with one more root, for a new epoch. The older roots stay, because data that was sealed with
// their keys must stay readable for ever.
func (s *Secrets) NextGeneration() (*Secrets, error) {
	root, err := secret.Random(rootSize)
	if err != nil {
		return nil, err
	}
	roots := append(slices.Clip(s.roots), root)
	next, err := newSecrets(s.identitySeed, roots...)
	if err != nil {
		return nil, err
	}
	next.origins = s.origins
	return next, nil
}
