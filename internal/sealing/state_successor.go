package sealing

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/pause"
)

// A revoked build keeps its key, and the header of a state needs no secret, so that build can make a blob that follows the newest one.
// A process therefore commits only a blob that it has prepared itself, or one that has the newest key version.

const (
	// writerWait is how long a reader waits for the commit of a writer that has prepared its blob just before a rotation.
	writerWait  = 2 * time.Second
	writerPoll  = 250 * time.Millisecond
	maxPrepared = 4096
)

// preparedBlobs has the digests of the blobs that this process has prepared, and not committed yet. A forgotten one is treated
// like the blob of another process. The zero value is ready for concurrent use.
type preparedBlobs struct {
	mu      sync.Mutex
	digests map[Digest]bool
}

func (p *preparedBlobs) add(digest Digest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.digests == nil {
		p.digests = map[Digest]bool{}
	}
	if len(p.digests) >= maxPrepared { // most of them were abandoned
		for arbitrary := range p.digests {
			delete(p.digests, arbitrary)
			break
		}
	}
	p.digests[digest] = true
}

func (p *preparedBlobs) has(digest Digest) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.digests[digest]
}

func (p *preparedBlobs) remove(digest Digest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.digests, digest)
}

// commitSuccessor tries to commit an authentic blob that follows the register's position, and returns the position afterwards.
func (c *stateCall) commitSuccessor(ctx context.Context, h stateHeader, own Digest, sealed []byte, isCommit bool) (position, error) {
	if c.positions.prepared.has(own) {
		return c.swapTo(ctx, h, own, isCommit)
	}
	key, err := seal.Inspect(bytes.NewReader(sealed))
	if err != nil {
		return position{}, err
	}
	newest, err := c.ring.NewestVersionSince(ctx, time.Now()) // an earlier answer could precede a rotation
	if err != nil {
		return position{}, c.conn.explainError(ctx, err)
	}
	if key.Version.Counter >= newest {
		return c.swapTo(ctx, h, own, isCommit)
	}

	current, err := c.awaitWriter(ctx, h)
	if err != nil || !h.follows(current) {
		return current, err
	}
	return position{}, c.oldKeyError(own, key.Version.Counter, newest)
}

// oldKeyError refuses a successor that has an old key version. After a restore, later blobs may have been committed too.
func (c *stateCall) oldKeyError(own Digest, keyVersion, newest uint64) error {
	advice := "Keep it"
	if c.register.Provisional() {
		advice = "Keep it, but look for a newer copy first: the cluster has been restored, and if the host is hiding one, " +
			"accepting this blob ROLLS BACK the state"
	}
	return fmt.Errorf("%w: the cluster has no commit of this blob of %s, and it has key version %d, although the newest is %d. "+
		"Its writer has stopped before the rotation, or a restore of the cluster has lost the commit, or a revoked build has forged it. "+
		"%s. If no revoked build can have written it, the %s",
		ErrStale, c.name, keyVersion, newest, advice, c.register.HowToAccept(own))
}

// awaitWriter returns the register's position once the blob no longer follows it, or after writerWait.
func (c *stateCall) awaitWriter(ctx context.Context, h stateHeader) (position, error) {
	deadline := time.Now().Add(writerWait)
	for {
		current, err := c.readPosition(ctx, h.receipt)
		if err != nil || !h.follows(current) || !time.Now().Before(deadline) {
			return current, err
		}
		if err := pause.For(ctx, writerPoll); err != nil {
			return position{}, c.conn.explainError(ctx, err)
		}
	}
}

func (h *stateHeader) follows(at position) bool {
	return at.digest == h.previous && at.version+1 == h.version
}
