package sealing

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/refusal"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/kds/client"
)

// A state is a blob whose digest is in a rollback register. A writer prepares the next blob, stores it, and commits it. Opening
// accepts the blob that the register names. It also accepts its direct successor, and commits that. So a crash at any step needs
// no code of its own, and of two clones only one can continue. state_successor.go says which successors are trusted.

const (
	// positionLease is how long an answer about a register saves asking again. The swap still decides, so the lease only bounds
	// how long after a restore one version could stand for two blobs.
	positionLease = time.Second
	maxPositions  = 1024
)

var emptyDigest = sha256.Sum256(nil)

// position is what a register held at one moment.
type position struct {
	version uint64
	digest  Digest
	askedAt time.Time
}

// positions saves requests: it has the last position of recently used states. The cluster's client keeps their receipts. The
// zero value is ready for concurrent use.
type positions struct {
	mu     sync.Mutex
	byName map[string]position

	prepared preparedBlobs
}

// recentAt returns a state's position if it has that digest, and its lease has not ended.
func (p *positions) recentAt(name string, digest Digest) (_ position, found bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	known := p.byName[name]
	return known, known.digest == digest && time.Since(known.askedAt) < positionLease
}

func (p *positions) remember(name string, at position) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byName == nil || len(p.byName) >= maxPositions {
		p.byName = map[string]position{}
	}
	if at.version > 0 && !at.askedAt.Before(p.byName[name].askedAt) { // the client keeps no receipt of an unused register
		p.byName[name] = at
	}
}

// stateCall is one call about a state.
type stateCall struct {
	*Keys
	name     string
	register *client.Register
}

func (k *Keys) beginStateCall(name string) (*stateCall, error) {
	if k.closed.Load() {
		return nil, ErrClosed
	}
	if !isStateName(name) {
		return nil, fmt.Errorf("%w: the state's name %.80q: use 1 to %d visible ASCII characters", ErrConfig, name, maxKeyName)
	}
	r, err := k.conn.Cluster.Register(k.conn.Policy, k.name+"/state/"+name)
	if err != nil {
		return nil, withKind(ErrConfig, err)
	}
	return &stateCall{Keys: k, name: name, register: r}, nil
}

// PrepareState returns the blob that follows the one with the digest after. It leaves the register's value as it is. After a restore,
// it counts as a write: no newer copy can replace the given one afterwards.
func (k *Keys) PrepareState(ctx context.Context, name string, after Digest, data []byte) ([]byte, error) {
	c, err := k.beginStateCall(name)
	if err != nil {
		return nil, err
	}
	if len(data) > MaxState {
		return nil, fmt.Errorf("%w: a state holds at most %d bytes; seal larger data separately, and keep its hash in the state", ErrConfig, MaxState)
	}
	current, isRecent := k.positions.recentAt(name, after)
	if !isRecent {
		current, err = c.readPosition(ctx, nil)
		if err != nil {
			return nil, err
		}
	}
	if current.digest != after {
		return nil, fmt.Errorf("%w: %s is at version %d, whose blob has another digest; read the state again", ErrStale, name, current.version)
	}
	if err := c.register.Settle(ctx, current.version, current.digest); err != nil {
		return nil, c.explainRegisterError(ctx, err)
	}
	header := (&stateHeader{version: current.version + 1, previous: after, name: name, receipt: c.register.Receipt()}).marshal()
	sealed, err := k.ring.Sealer().Seal(ctx, data, header)
	if err != nil {
		return nil, k.conn.explainError(ctx, err)
	}
	blob := append(header, sealed...)
	k.positions.prepared.add(sha256.Sum256(blob))
	return blob, nil
}

// OpenState returns the data of a state's newest blob. If the blob directly follows the newest, it becomes the newest first.
func (k *Keys) OpenState(ctx context.Context, name string, blob []byte) ([]byte, error) {
	const isCommit = false
	return k.openState(ctx, name, blob, isCommit)
}

// CommitState is like OpenState, for the writer of a blob. It returns ErrStale only if the cluster has no commit of the blob.
func (k *Keys) CommitState(ctx context.Context, name string, blob []byte) ([]byte, error) {
	const isCommit = true
	return k.openState(ctx, name, blob, isCommit)
}

func (k *Keys) openState(ctx context.Context, name string, blob []byte, isCommit bool) ([]byte, error) {
	c, err := k.beginStateCall(name)
	if err != nil {
		return nil, err
	}
	own := sha256.Sum256(blob)
	if len(blob) == 0 {
		current, err := c.readPosition(ctx, nil)
		if err == nil && current.digest != own {
			err = c.staleError("is missing", nil, own, current)
		}
		return nil, err
	}
	h, size, err := parseStateHeader(blob)
	if err != nil {
		return nil, err
	}
	if h.name != name {
		return nil, fmt.Errorf("%w: it belongs to the state %q, and not to %q", seal.ErrForeign, h.name, name)
	}

	// 1. Ask the register before the key. After a restore, that shows the receipt to the cluster. The blob of another process
	// may have been committed or accepted since the last answer.
	current, isRecent := k.positions.recentAt(name, h.previous)
	if !isRecent || !k.positions.prepared.has(own) {
		current, err = c.readPosition(ctx, h.receipt)
		if err != nil {
			return nil, err
		}
	}
	// 2. Only an authentic blob may be committed, or be offered to the approvers.
	data, err := k.ring.Sealer().Unseal(ctx, blob[size:], blob[:size])
	if err != nil {
		return nil, k.conn.explainError(ctx, err)
	}
	// 3. A remembered position has the digest of the predecessor, so only a fresh answer can accept the blob.
	if h.follows(current) {
		current, err = c.commitSuccessor(ctx, h, own, blob[size:], isCommit)
	}
	if err == nil && current.digest == own && isCommit { // a reader may have been first, which is no write
		if err = c.register.Settle(ctx, current.version, own); err != nil {
			err = c.explainRegisterError(ctx, err)
		}
	}
	switch {
	case err != nil || current.digest == own:
	case current.version > h.version && isCommit:
		err = fmt.Errorf("%w: it has version %d, and %s is at version %d", ErrOvertaken, h.version, name, current.version)
	default:
		err = c.staleError(fmt.Sprint("has version ", h.version), blob[size:], own, current)
	}
	if err != nil {
		clear(data)
		return nil, err
	}
	k.positions.prepared.remove(own)
	return data, nil
}

// readPosition asks the cluster. If a restore has put the register in doubt, it shows the receipt, which may be nil.
func (c *stateCall) readPosition(ctx context.Context, receipt []byte) (position, error) {
	askedAt := time.Now()
	version, digest, err := c.register.Read(register.AsReader(ctx, receipt))
	if errors.Is(err, register.ErrUnconfirmed) && c.register.Prove(ctx, receipt) == nil { // below feature level 21
		version, digest, err = c.register.Read(ctx)
	}
	if err != nil {
		return position{}, c.explainRegisterError(ctx, err)
	}
	if version == 0 {
		digest = emptyDigest
	}
	return c.notePosition(version, digest, askedAt), nil
}

// swapTo tries to commit a blob, and returns the register's position afterwards.
func (c *stateCall) swapTo(ctx context.Context, h stateHeader, own Digest, isCommit bool) (position, error) {
	askedAt := time.Now()
	swapCtx := ctx
	if !isCommit {
		swapCtx = register.AsReader(ctx, h.receipt)
	}
	err := c.register.Swap(swapCtx, h.version, own)
	switch {
	case err == nil:
		return c.notePosition(h.version, own, askedAt), nil
	case matchesAny(err, register.ErrConflict, client.ErrOutcome, register.ErrUnconfirmed):
		// A reader may have committed this very blob, or an earlier attempt whose reply was lost.
		return c.readPosition(ctx, h.receipt)
	}
	return position{}, c.explainRegisterError(ctx, err)
}

func (c *stateCall) notePosition(version uint64, digest Digest, askedAt time.Time) position {
	at := position{version: version, digest: digest, askedAt: askedAt}
	c.positions.remember(c.name, at)
	return at
}

// staleError warns before it names the command that accepts the blob, because the host chooses which blob the program gets.
func (c *stateCall) staleError(blobIs string, sealed []byte, own Digest, current position) error {
	effect := "Accepting this blob ROLLS BACK the state, and undoes every later update"
	if key, err := seal.Inspect(bytes.NewReader(sealed)); err == nil {
		effect += fmt.Sprintf(". Check where it comes from, because a revoked build that knows key version %d can have forged it", key.Version.Counter)
	}
	if own == emptyDigest {
		effect = "Accepting the missing blob RESETS the state to empty, and undoes every update"
	}
	return fmt.Errorf("%w: the blob %s, and the newest blob of %s is another, with version %d. "+
		"Unless another writer has just replaced it, look for the newest copy first, because the host can cause this error on purpose. "+
		"%s. Only if the newest copy is lost for good, the %s",
		ErrStale, blobIs, c.name, current.version, effect, c.register.HowToAccept(own))
}

func (c *stateCall) explainRegisterError(ctx context.Context, err error) error {
	// The registers' errors are named after the package of stores, which a program with states does not use.
	err = refusal.Reword(err, strings.ReplaceAll(err.Error(), "persist: ", ""))
	switch {
	case errors.Is(err, register.ErrUnconfirmed):
		return fmt.Errorf("%w: read the state %s, and every other one, from its newest blob before anybody confirms its register: %w",
			ErrUnconfirmed, c.name, err)
	case matchesAny(err, register.ErrRolledBack, register.ErrConflict):
		return fmt.Errorf("%w: %w", ErrStale, err)
	case matchesAny(err, client.ErrRegisterRoom, register.ErrRemoved):
		return fmt.Errorf("%w: the state %s: %w", ErrConfig, c.name, err)
	}
	return c.conn.explainError(ctx, c.ring.CheckRefusal(ctx, err))
}
