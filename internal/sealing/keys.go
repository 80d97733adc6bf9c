package sealing

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync/atomic"

	"filippo.io/age"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/internal/keypair"
	"github.com/claviger/claviger/internal/workload/blobs"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// Keys is the underlying type of claviger.Keys, so an exported field would become public.
type Keys struct {
	name       string
	conn       *Connection
	policyKeys *workloadkeys.Keys
	ring       *blobs.Ring
	positions  *positions
	updates    *keyedlock.Set[string] // of states
	public     *publicKeys
	closed     atomic.Bool
	ownsConn   bool // Close also closes the place and the client
}

// Connect is a program's first request. See blobs.Ring.Connect.
func (k *Keys) Connect(ctx context.Context) error { return k.ring.Connect(ctx) }

// Prefetch follows Connect. See blobs.Ring.Prefetch.
func (k *Keys) Prefetch(ctx context.Context) { k.ring.Prefetch(ctx) }

// Close implements claviger.Keys.Close.
func (k *Keys) Close() error {
	if k.closed.Swap(true) {
		return nil
	}
	k.ring.Close()
	if !k.ownsConn {
		return nil
	}
	return k.conn.close()
}

// maxKeyName leaves space for the longest program name within api.MaxName.
const maxKeyName = 128

// The keys have the same names as those of App.Seal and App.KeyAt, so that a program can become an app and keep its data.
func (k *Keys) blobKeyName() string           { return k.name + "/seal" }
func (k *Keys) rawKeyName(name string) string { return k.name + "/key/" + name }

// Seal implements claviger.Keys.Seal.
func (k *Keys) Seal(ctx context.Context, plaintext, additionalData []byte) ([]byte, error) {
	if err := checkAdditionalData(additionalData); err != nil {
		return nil, err
	}
	blob, err := k.ring.Sealer().Seal(ctx, plaintext, additionalData)
	return blob, k.conn.explainError(ctx, err)
}

// Unseal implements claviger.Keys.Unseal.
func (k *Keys) Unseal(ctx context.Context, blob, additionalData []byte) ([]byte, error) {
	if k.closed.Load() { // also for a blob that is refused without a key
		return nil, ErrClosed
	}
	if err := checkAdditionalData(additionalData); err != nil {
		return nil, err
	}
	plaintext, err := k.ring.Sealer().Unseal(ctx, blob, additionalData)
	return plaintext, k.conn.explainError(ctx, err)
}

// Writer implements claviger.Keys.Writer.
func (k *Keys) Writer(ctx context.Context, dst io.Writer, additionalData []byte) (io.WriteCloser, error) {
	if err := checkAdditionalData(additionalData); err != nil {
		return nil, err
	}
	w, err := k.ring.Sealer().Writer(ctx, dst, additionalData)
	return k.conn.explainWriter(ctx, w, err)
}

// Reader implements claviger.Keys.Reader.
func (k *Keys) Reader(ctx context.Context, src io.Reader, additionalData []byte) (io.Reader, error) {
	if k.closed.Load() {
		return nil, ErrClosed
	}
	if err := checkAdditionalData(additionalData); err != nil {
		return nil, err
	}
	r, err := k.ring.Sealer().Reader(ctx, src, additionalData)
	return k.conn.explainReader(ctx, r, err)
}

// Outdated implements claviger.Keys.Outdated.
func (k *Keys) Outdated(ctx context.Context, blob []byte) (bool, error) {
	if k.closed.Load() {
		return false, ErrClosed
	}
	if _, size, err := parseStateHeader(blob); err == nil {
		blob = blob[size:]
	}
	h, err := seal.Inspect(bytes.NewReader(blob))
	if err != nil {
		return false, err
	}
	if h.Constraint != k.policyKeys.Constraint() || h.Name != k.blobKeyName() {
		return false, &seal.BlobError{Header: h, Err: seal.ErrForeign}
	}
	newest, err := k.ring.NewestVersion(ctx)
	if err != nil {
		return false, k.conn.explainError(ctx, err)
	}
	return h.Version.Counter < newest, nil
}

// Ready implements claviger.Keys.Ready.
func (k *Keys) Ready() error {
	err := k.ring.Ready()
	if err == nil {
		return nil
	}
	if explained := k.conn.explainError(context.Background(), err); matchesAny(explained, ErrClosed, ErrDenied, ErrUnconfirmed) {
		return explained
	}
	return withKind(ErrUnavailable, err)
}

// AwaitReady is like Ready for keys of Connection.Keys, which may not have asked the cluster yet. The first call does what Open does.
func (k *Keys) AwaitReady(ctx context.Context) error {
	if err := k.ring.AwaitFirstAnswer(ctx); err != nil {
		return k.conn.explainError(ctx, err)
	}
	return k.Ready()
}

// Key implements claviger.Keys.Key.
func (k *Keys) Key(ctx context.Context, name string, version uint64) ([]byte, error) {
	key, err := k.numberedKey(ctx, name, seal.Purpose, version)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	return key.Reveal(), nil
}

// Identity implements claviger.Keys.Identity.
func (k *Keys) Identity(ctx context.Context, name string, version uint64) (age.Identity, error) {
	identity, err := k.numberedIdentity(ctx, name, version)
	if err != nil {
		return nil, err
	}
	return hiddenIdentity(identity.Unwrap), nil
}

// PrintableIdentity is like Identity, for the agent, whose clients need the private key as text. It takes only the names that Decrypt
// takes, because an address would silently name another pair.
func (k *Keys) PrintableIdentity(ctx context.Context, name string, version uint64) (*age.X25519Identity, error) {
	if err := keypair.CheckName(name); err != nil {
		return nil, withKind(ErrConfig, err)
	}
	return k.numberedIdentity(ctx, name, version)
}

func (k *Keys) numberedIdentity(ctx context.Context, name string, version uint64) (*age.X25519Identity, error) {
	key, err := k.numberedKey(ctx, name, "age", version)
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	return derive.AgeIdentity(key)
}

// hiddenIdentity keeps an identity out of logs. The String method of age's own type returns the private key.
type hiddenIdentity func([]*age.Stanza) ([]byte, error)

func (h hiddenIdentity) Unwrap(stanzas []*age.Stanza) ([]byte, error) { return h(stanzas) }

func (k *Keys) numberedKey(ctx context.Context, name, purpose string, version uint64) (secret.Key, error) {
	switch {
	case k.closed.Load():
		return secret.Key{}, ErrClosed
	case !api.ValidName(name) || len(name) > maxKeyName:
		return secret.Key{}, fmt.Errorf("%w: the key name %.80q: use 1 to %d visible ASCII characters", ErrConfig, name, maxKeyName)
	case version == 0:
		return secret.Key{}, fmt.Errorf("%w: key versions start at 1", ErrConfig)
	}
	key, err := k.policyKeys.NumberedKey(ctx, k.rawKeyName(name), purpose, version)
	if err != nil {
		err = fmt.Errorf("version %d of the key %s: %w", version, name, k.ring.CheckRefusal(ctx, err))
		return secret.Key{}, k.conn.explainError(ctx, err)
	}
	return key, nil
}

// recordHold lists the key versions of the program's blobs in the inventory.
func recordHold(ctx context.Context, keyState *workloadkeys.Name) error {
	const clusterChoosesFirstVersion = 0
	_, err := workloadkeys.SelectForWriting(ctx, keyState, clusterChoosesFirstVersion)
	return err
}
