package persist

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/register"
)

// The host can copy a store's files, and let a second process continue from the copy. Only the register shows that, so nothing that
// was read from files may be revealed until a register read or a commit that began after the request has succeeded.

// Confirm checks with the rollback register that no other copy of the store's files has committed since this one did. If one has, the
// Map stops with ErrConflict. If the cluster does not answer, the error matches ErrRegister, and the Map keeps running.
//
// Transactions make this check by themselves. Call Confirm before you use something that you have kept from an earlier one. Concurrent
// callers share a register read; see also [Since]. For a store in a Table, Confirm does nothing, because other hosts may write to it.
func (m *Map) Confirm(ctx context.Context) error {
	if m.register == nil {
		return fmt.Errorf("%w: the store has no Register", ErrOptions)
	}
	if m.table() != nil {
		return nil
	}
	return m.confirmFiles(ctx, sinceOf(ctx))
}

// confirmFiles returns nil once the Map is known to have been the newest copy at some instant after since.
func (m *Map) confirmFiles(ctx context.Context, since Instant) error {
	if m.register == nil || m.refreshedAfter(since) {
		return nil
	}
	read := m.joinRead(ctx, since)
	select {
	case <-read.done:
		return read.err
	case <-ctx.Done():
		m.reads.abandon(read)
		return ctx.Err()
	}
}

// sharedRead is one read of the register, on which several callers wait.
type sharedRead struct {
	ctx     context.Context
	cancel  context.CancelFunc
	waiters int
	began   Instant
	done    chan struct{} // closed when err is final
	err     error
}

// readQueue runs one register read at a time.
type readQueue struct {
	mu      sync.Mutex
	running bool        // runReads is active
	current *sharedRead // in flight, or nil
	next    *sharedRead // collects callers, or nil

	// See lingerForReaders.
	expected int // callers that were waiting when the last read ended
	last     lastCommit
	complete chan struct{} // closed when next has the expected callers; nil unless the queue lingers
}

// joinRead returns a read that begins after since.
func (m *Map) joinRead(ctx context.Context, since Instant) *sharedRead {
	q := &m.reads
	q.mu.Lock()
	defer q.mu.Unlock()
	if r := q.current; r != nil && r.began.n > since.n && r.waiters > 0 { // without waiters, it has been cancelled
		r.waiters++
		return r
	}
	if q.next == nil {
		q.next = &sharedRead{done: make(chan struct{})}
		q.next.ctx, q.next.cancel = context.WithCancel(context.WithoutCancel(ctx))
	}
	q.next.waiters++
	if q.complete != nil && q.next.waiters >= q.expected {
		close(q.complete)
		q.complete = nil
	}
	if !q.running {
		q.running = true
		go m.runReads()
	}
	return q.next
}

// abandon removes a caller from r, and cancels r if that was its last one.
func (q *readQueue) abandon(r *sharedRead) {
	q.mu.Lock()
	defer q.mu.Unlock()
	r.waiters--
	if r.waiters > 0 {
		return
	}
	r.cancel()
	if q.next == r {
		q.next = nil
	}
}

// runReads reads the register until no caller is waiting.
func (m *Map) runReads() {
	q := &m.reads
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.lingerForReaders(); q.next != nil; q.lingerForReaders() {
		r := q.next
		q.current, q.next = r, nil
		r.began = Now()
		q.mu.Unlock()

		start := time.Now()
		r.err = m.compareFilesWithRegister(r.ctx, r.began)
		r.cancel()

		q.mu.Lock()
		q.last = finishedCommit(start)
		q.current = nil
		q.expected = r.waiters
		if q.next != nil {
			q.expected += q.next.waiters
		}
		close(r.done)
	}
	q.running = false
}

// lingerReads bounds the wait of lingerForReaders, as a multiple of the duration of the last read.
const lingerReads = 2

// lingerForReaders delays a read for the callers of the previous one, as lingerForWriters does for a commit. A read costs as much as
// several small transactions, so it should serve as many as it can. The caller holds q.mu.
func (q *readQueue) lingerForReaders() {
	wait := time.Until(q.last.ended.Add(min(lingerReads*q.last.took, lingerTime)))
	if q.next == nil || q.next.waiters >= q.expected || wait <= 0 {
		return
	}
	complete := make(chan struct{})
	q.complete = complete
	q.mu.Unlock()
	select {
	case <-complete:
	case <-time.After(wait):
	}
	q.mu.Lock()
	q.complete = nil
}

// compareFilesWithRegister reads the register, and stops the Map unless that holds one of the Map's own states. It takes no write
// lock, because its caller may hold that.
func (m *Map) compareFilesWithRegister(ctx context.Context, began Instant) error {
	before, err := m.currentVersion()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	regVersion, regDigest, err := readRegisterFor(ctx, m.register, m.readOnly, [][]byte{receiptOf(m.register)})
	switch {
	case m.table() != nil: // the store has migrated meanwhile, and other hosts may have continued it
		_, err := m.refreshes(ctx, forReader)
		return err
	case errors.Is(err, ErrRemoved), errors.Is(err, ErrRolledBack):
		return m.markFailed(fmt.Errorf("%w: %w", ErrConflict, err))
	case err != nil:
		return fmt.Errorf("%w: %w", register.ErrUnchecked, err)
	}

	// Load the commit in flight first. If it ends in between, it is then the current version.
	inFlight := m.files.confirming.Load()
	after, err := m.currentVersion()
	switch {
	case err != nil:
		return err
	case regDigest == before.digest, regDigest == after.digest:
	case before.registered < regVersion && regVersion < after.registered: // this Map has advanced the register since it was read
	case inFlight != nil && regDigest == inFlight.digest:
		if inFlight.inFile() { // the host may be delaying the cluster's answer, while a copy already shows this version
			m.publishVersion(inFlight)
		}
	case m.readOnly && new(*after).compareToRegister(regVersion, regDigest) == versionPending: // as Open has accepted it
	default:
		return m.markFailed(fmt.Errorf("%w: this copy has version %d, but the register holds version %d with another digest",
			ErrConflict, after.registered, regVersion))
	}
	m.recordRefresh(began)
	return nil
}
