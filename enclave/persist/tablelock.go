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
	// yieldTime is how long a host commits groups back to back before it lets other hosts commit. It is also the
	// longest that the host then waits for them.
	yieldTime = 250 * time.Millisecond
)

// hasTableLock reports whether the Table has a working lock. A Queue can report through a method HasTurns that its lock
// does not work, for example behind a connection pooler.
func (p *tableBackend) hasTableLock() bool {
	if q, ok := p.table.(interface{ HasTurns() bool }); ok {
		return q.HasTurns()
	}
	_, ok := p.table.(Queue)
	return ok
}

// acquireTableLock takes over the table lock if this host has retained it. If no lock is retained, it waits for the lock, but
// only if forceLock is set or the store is contended. It returns the function that releases the lock, or nil if it took none.
// The caller holds m.writeLock.
func (m *Map) acquireTableLock(ctx context.Context, forceLock bool) (done func(), err error) {
	if done := m.retained.takeOver(); done != nil {
		return done, nil
	}
	if t := m.table(); t != nil && (forceLock || t.isContended()) {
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
	releaseOnExpiry := func() {
		<-m.writeLock // receiving the token takes the write lock
		m.retained.releaseIfExpired()
		m.writeLock <- struct{}{}
	}
	m.retained = retainedLock{
		unlock: tx.unlockTable,
		until:  time.Now().Add(d),
		timer:  time.AfterFunc(d, releaseOnExpiry),
	}
	tx.unlockTable = nil
}

// takeOver passes the retained lock to the caller, who must call done to release it. It returns nil if no lock is retained.
func (l *retainedLock) takeOver() (done func()) {
	done = l.unlock
	if done != nil {
		l.timer.Stop()
		l.unlock = nil
	}
	return done
}

func (l *retainedLock) release() {
	if done := l.takeOver(); done != nil {
		done()
	}
}

func (l *retainedLock) releaseIfExpired() {
	if !time.Now().Before(l.until) {
		l.release()
	}
}

// lastCommit records when a writer's last commit ended, and how long it took.
type lastCommit struct {
	ended time.Time
	took  time.Duration
}

// finishedCommit describes a commit that started at the given time and has just ended.
func finishedCommit(began time.Time) lastCommit {
	return lastCommit{ended: time.Now(), took: time.Since(began)}
}

// leavesNoGap reports whether the next commit follows so soon that another host cannot commit in between.
func (c lastCommit) leavesNoGap(next time.Time) bool { return next.Sub(c.ended) < c.took }

// yieldToOtherHosts lets other hosts commit. It waits for the table lock and releases it at once. That is enough, because a
// host that lost a race retains the lock for its retry. If the Table has no lock, it pauses for the duration of two commits.
func (p *tableBackend) yieldToOtherHosts(last lastCommit) {
	q, ok := p.table.(Queue)
	if !ok || !p.hasTableLock() {
		time.Sleep(min(2*last.took, yieldTime))
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), yieldTime)
	defer cancel()
	if done, err := q.Turn(ctx, p.name); err == nil {
		done()
	}
}
