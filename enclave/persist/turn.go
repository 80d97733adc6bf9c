package persist

import (
	"context"
	"time"
)

// If the Table is a Queue, hosts that write to the same store take its advisory lock, called the table lock here and a
// turn in the Queue interface. The lock only provides fairness. The Table's version check and the register provide
// correctness.

const (
	// maxLockRetention is the longest that a host retains the table lock between transactions.
	maxLockRetention = 100 * time.Millisecond
	// yieldTime is how long groups are committed without a break, and the longest that the break waits for other hosts.
	yieldTime = 250 * time.Millisecond
)

// hasWriteLock reports whether the Table's lock works. A Queue can say that it does not, for example behind a connection pooler.
func (p *tableBackend) hasWriteLock() bool {
	if q, ok := p.table.(interface{ HasTurns() bool }); ok {
		return q.HasTurns()
	}
	_, ok := p.table.(Queue)
	return ok
}

// acquireTableLock returns the table lock that this host has retained. Otherwise it waits for the lock, if always is set or the
// store is contended. The result done is nil if no lock was taken. The caller holds m.writeLock.
func (m *Map) acquireTableLock(ctx context.Context, always bool) (done func(), err error) {
	if done := m.retained.takeOver(); done != nil {
		return done, nil
	}
	if t := m.table(); t != nil && (always || t.isContended()) {
		if q, ok := t.table.(Queue); ok {
			return q.Turn(ctx, m.name)
		}
	}
	return nil, nil
}

// retainedLock is a table lock that is held for this host's next transaction. Map.writeLock guards it.
type retainedLock struct {
	unlock func() // nil if no lock is retained
	until  time.Time
	timer  *time.Timer
}

// retainTableLock keeps the transaction's table lock for up to d, instead of releasing it when the transaction ends.
func (tx *Tx) retainTableLock(d time.Duration) {
	if tx.unlockTable == nil {
		return
	}
	m := tx.m
	m.retained = retainedLock{unlock: tx.unlockTable, until: time.Now().Add(d), timer: time.AfterFunc(d, func() {
		<-m.writeLock
		m.retained.releaseIfExpired()
		m.writeLock <- struct{}{}
	})}
	tx.unlockTable = nil
}

func (k *retainedLock) takeOver() (done func()) {
	if done = k.unlock; done != nil {
		k.timer.Stop()
		k.unlock = nil
	}
	return done
}

func (k *retainedLock) release() {
	if done := k.takeOver(); done != nil {
		done()
	}
}

func (k *retainedLock) releaseIfExpired() {
	if !time.Now().Before(k.until) {
		k.release()
	}
}

// lastCommit says when the last commit of a writer has ended, and how long it took.
type lastCommit struct {
	ended time.Time
	took  time.Duration
}

func commitSince(began time.Time) lastCommit { return lastCommit{time.Now(), time.Since(began)} }

// leavesNoGap reports whether the next commit follows so soon that another host cannot commit in between.
func (c lastCommit) leavesNoGap(next time.Time) bool { return next.Sub(c.ended) < c.took }

// yieldToOtherHosts lets other hosts commit. A host that lost a race retains the table lock for its retry, so waiting for the lock
// is enough. Without a lock, it pauses for the duration of two commits.
func (p *tableBackend) yieldToOtherHosts(last lastCommit) {
	q, ok := p.table.(Queue)
	if !ok || !p.hasWriteLock() {
		time.Sleep(min(2*last.took, yieldTime))
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), yieldTime)
	defer cancel()
	if done, err := q.Turn(ctx, p.name); err == nil {
		done()
	}
}
