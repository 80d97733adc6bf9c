package sealing

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"filippo.io/age"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/internal/keypair"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/workload"
	"github.com/claviger/claviger/internal/workload/blobs"
	"github.com/claviger/claviger/kds/derive"
)

const (
	// maxTriedVersions is how many versions Decrypt tries, because an age file names none.
	maxTriedVersions = 16
	// maxPublicKeys bounds the addresses in memory.
	maxPublicKeys = 1024
)

// Sign implements claviger.Keys.Sign.
func (k *Keys) Sign(ctx context.Context, name string, payload []byte) (jws string, version uint64, _ error) {
	if err := keypair.CheckName(name); err != nil {
		return "", 0, withKind(ErrConfig, err)
	}
	policy, err := k.ring.PolicySince(ctx, time.Now().Add(-blobs.VersionLease))
	if err != nil {
		return "", 0, k.conn.explainError(ctx, err)
	}
	err = k.ring.FollowVersions(ctx, policy, func(policy workload.Policy) error {
		id := blobs.PairID{Name: k.rawKeyName(name), Purpose: keypair.Signing, Counter: policy.Live.Counter}
		sign, err := blobs.PrivateKey(ctx, k.ring, id, keypair.NewSigner)
		if err != nil {
			return err
		}
		jws = sign(payload)
		version = id.Counter
		return nil
	})
	return jws, version, k.conn.explainError(ctx, err)
}

// Decrypt implements claviger.Keys.Decrypt.
func (k *Keys) Decrypt(ctx context.Context, name string, file []byte) (plaintext []byte, version uint64, _ error) {
	if err := keypair.CheckName(name); err != nil {
		return nil, 0, withKind(ErrConfig, err)
	}
	called := time.Now()
	policy, err := k.ring.PolicySince(ctx, called.Add(-blobs.VersionLease))
	if err != nil {
		return nil, 0, k.conn.explainError(ctx, err)
	}
	plaintext, err = keypair.Decrypt(file, func(try func(age.Identity) bool) error {
		find := func(policy workload.Policy) (err error) {
			version, err = k.findVersion(ctx, name, policy, try)
			return err
		}
		err := k.ring.FollowVersions(ctx, policy, find)
		if !errors.Is(err, seal.ErrForeign) {
			return err
		}
		later, laterErr := k.ring.PolicyAfterMiss(ctx, called)
		if laterErr != nil {
			return laterErr
		}
		if later != policy {
			return k.ring.FollowVersions(ctx, later, find)
		}
		return err
	})
	return plaintext, version, k.conn.explainError(ctx, err)
}

// findVersion requests an older key only if the newer ones do not match.
func (k *Keys) findVersion(ctx context.Context, name string, policy workload.Policy, try func(age.Identity) bool) (uint64, error) {
	newest := policy.Live.Counter
	id := blobs.PairID{Name: k.rawKeyName(name), Purpose: keypair.Encryption, Counter: newest}
	for ; id.Counter >= policy.OldestEnabled() && newest-id.Counter < maxTriedVersions; id.Counter-- {
		identity, err := blobs.PrivateKey(ctx, k.ring, id, derive.AgeIdentity)
		if err != nil {
			return 0, err
		}
		if try(identity) {
			return id.Counter, nil
		}
	}
	return 0, refusal.Reword(seal.ErrForeign,
		fmt.Sprintf("claviger: the age file is not for the key pair %s/%s in a version from %d to %d", k.name, name, id.Counter+1, newest))
}

// Encrypt implements claviger.Keys.Encrypt.
func (k *Keys) Encrypt(ctx context.Context, address string, plaintext []byte) (file []byte, version uint64, _ error) {
	public, err := k.publicKeysOf(ctx, address, keypair.Encryption)
	if err != nil {
		return nil, 0, err
	}
	file, err = keypair.Encrypt(public.Keys[0].Recipient, plaintext)
	return file, public.Keys[0].Version.Counter, err
}

// Recipient implements claviger.Keys.Recipient.
func (k *Keys) Recipient(ctx context.Context, address string) (string, error) {
	public, err := k.publicKeysOf(ctx, address, keypair.Encryption)
	if err != nil {
		return "", err
	}
	return public.Keys[0].Recipient, nil
}

// JWKS implements claviger.Keys.JWKS.
func (k *Keys) JWKS(ctx context.Context, address string) ([]byte, error) {
	public, err := k.publicKeysOf(ctx, address, keypair.Signing)
	if err != nil {
		return nil, err
	}
	return public.JWKS()
}

// publicKeys has the last answer for each purpose and address.
type publicKeys struct {
	asking keyedlock.Set[string] // so that concurrent calls share a question

	mu   sync.Mutex
	last map[string]*keypair.Public
}

func (p *publicKeys) load(id string) *keypair.Public {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.last[id]
}

func (p *publicKeys) store(id string, public *keypair.Public) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.last == nil || len(p.last) >= maxPublicKeys {
		p.last = map[string]*keypair.Public{}
	}
	p.last[id] = public
}

// publicKeysOf follows the rule for new ciphertext: the answer's question began at most a lease before the call.
func (k *Keys) publicKeysOf(ctx context.Context, address, purpose string) (*keypair.Public, error) {
	notBefore := time.Now().Add(-blobs.VersionLease)
	if k.closed.Load() {
		return nil, ErrClosed
	}
	a, err := k.parseAddress(address)
	if err != nil {
		return nil, withKind(ErrConfig, err)
	}
	id := purpose + " " + address
	unlock, err := k.public.asking.Lock(ctx, id)
	if err != nil {
		return nil, k.conn.explainError(ctx, err)
	}
	defer unlock()
	last := k.public.load(id)
	if last != nil && last.AskedAt.After(notBefore) && !k.knowsOfChange(a, last) {
		return last, nil
	}
	public, err := keypair.FetchPublic(ctx, k.conn.Cluster, a, purpose, last)
	if errors.Is(err, keypair.ErrNoPolicy) {
		return nil, withKind(ErrConfig, err)
	}
	if err != nil {
		return nil, k.conn.explainError(ctx, err)
	}
	k.public.store(id, public)
	return public, nil
}

// knowsOfChange reports whether another request has met a restore or a rotation. So JWKS never lacks a key that Sign has used.
func (k *Keys) knowsOfChange(a keypair.Address, public *keypair.Public) bool {
	newest := public.Keys[0]
	return newest.Epoch < k.policyKeys.Epoch() || (a.Policy == k.conn.Policy && newest.Version.Counter < k.policyKeys.Live().Newest)
}

func (k *Keys) parseAddress(text string) (keypair.Address, error) {
	if strings.ContainsAny(text, ":/") {
		return keypair.ParseAddress(text)
	}
	return keypair.Address{Policy: k.conn.Policy, Name: k.rawKeyName(text)}, keypair.CheckName(text)
}
