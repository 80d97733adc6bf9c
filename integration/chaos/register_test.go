//go:build linux

package chaos

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/client"
)

// registerChecker judges the responses of the callers' rollback register. A read of it is one request with its own barrier. So
// it counts whichever node has answered, unlike a read of the log's size.
//
// Each swap raises the version by one, and has a random digest. So the responses are linearizable if each version has one digest,
// which was proposed for it, and no response is below one that was known before its call.
type registerChecker struct {
	mu       sync.Mutex
	newest   uint64
	digests  map[uint64][32]byte // by version, from responses
	proposed map[[32]byte]uint64 // the version of each swap that has begun

	reads, slowReads int
}

func (r *registerChecker) newestVersion() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest
}

// proposeDigest returns the digest for a swap to version.
func (r *registerChecker) proposeDigest(version uint64) (digest [32]byte) {
	rand.Read(digest[:])
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.proposed == nil {
		r.proposed = map[[32]byte]uint64{}
		r.digests = map[uint64][32]byte{}
	}
	r.proposed[digest] = version
	return digest
}

// checkResponse judges a read or a successful swap. atLeast is the result of newestVersion before the call.
func (r *registerChecker) checkResponse(atLeast, version uint64, digest [32]byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	known, isKnown := r.digests[version]
	switch {
	case version < atLeast:
		return fmt.Errorf("the register is at version %d, after it was at %d", version, atLeast)
	case version == 0: // it is unused
		return nil
	case r.proposed[digest] != version:
		return fmt.Errorf("version %d of the register has a digest that nobody has proposed for it", version)
	case isKnown && known != digest:
		return fmt.Errorf("version %d of the register has two digests", version)
	}
	r.digests[version] = digest
	r.newest = max(r.newest, version)
	return nil
}

// slowRead is the duration from which a read has probably met a fault.
const slowRead = 250 * time.Millisecond

func (r *registerChecker) countRead(took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reads++
	if took >= slowRead {
		r.slowReads++
	}
}

// checkProgress fails if no read could have been outdated.
func (r *registerChecker) checkProgress() error {
	if r.newestVersion() == 0 {
		return errors.New("the register has never advanced")
	}
	return nil
}

func (r *registerChecker) formatCounts() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return fmt.Sprintf("%d versions; %d reads judged, of which %d took %v or more", r.newest, r.reads, r.slowReads, slowRead)
}

// useRegister reads the register, and then advances it half of the time.
func (c *caller) useRegister(cl *client.Client) {
	checker := &c.pool.register
	report := func(err error) {
		if err != nil {
			c.pool.cluster.violations.reportf("client %d: %v", c.id, err)
		}
	}
	register, err := cl.Register(c.pool.image.Constraint(), "shared")
	if err != nil {
		report(err)
		return
	}
	ctx, cancel := context.WithTimeout(c.pool.ctx, callTimeout)
	defer cancel()
	atLeast := checker.newestVersion()
	began := time.Now()
	version, digest, err := register.Read(ctx)
	if err != nil {
		c.recordFailedRead(err)
		return
	}
	checker.countRead(time.Since(began))
	report(checker.checkResponse(atLeast, version, digest))
	if mathrand.IntN(2) == 0 {
		return
	}

	digest = checker.proposeDigest(version + 1)
	switch err := register.Swap(ctx, version+1, digest); {
	case err == nil:
		report(checker.checkResponse(version, version+1, digest))
	case !c.isTolerable(err):
		report(err)
	}
}

func TestRegisterChecker(t *testing.T) {
	t.Parallel()
	var r registerChecker
	first, rival, second := r.proposeDigest(1), r.proposeDigest(1), r.proposeDigest(2)
	if r.checkProgress() == nil {
		t.Error("an unused register counts as progress")
	}
	for _, c := range []struct {
		name             string
		atLeast, version uint64
		digest           [32]byte
		good             bool
	}{
		{"an unused register", 0, 0, [32]byte{}, true},
		{"the first swap", 0, 1, first, true},
		{"a second winner", 0, 1, rival, false},
		{"the second swap", 1, 2, second, true},
		{"a read that began before it", 1, 1, first, true},
		{"a stale read", 2, 1, first, false},
		{"a version without a swap", 2, 3, second, false},
	} {
		if err := r.checkResponse(c.atLeast, c.version, c.digest); (err == nil) != c.good {
			t.Errorf("%s: got %v, want accepted = %t", c.name, err, c.good)
		}
	}
	if got := r.newestVersion(); got != 2 {
		t.Errorf("the newest version is %d, want 2", got)
	}
}
