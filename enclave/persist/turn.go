package persist

import (
	"context"
	"time"
)

// Hosts that write to one store take turns in the Table, if it is a Queue. Turns are for fairness only: the Table and the register decide.

const (
	// keepTime is the longest that a host keeps its turn between transactions.
	keepTime = 100 * time.Millisecond
	// yieldTime is how long groups are committed without a break, and the longest that the break waits for other hosts.
	yieldTime = 250 * time.Millisecond
)

// hasTurns reports whether the Table makes writers wait. A Queue can say that it does not, for example behind a connection pooler.
func (p *inTable) hasTurns() bool {
	if q, ok := p.table.(interface{ HasTurns() bool }); ok {
		return q.HasTurns()
	}
	_, ok := p.table.(Queue)
	return ok
}

// turn returns the turn that this host has kept. Otherwise it waits for one, if always is set or other hosts write as well.
// Done is nil without a turn. The caller holds m.write.
func (m *Map) turn(ctx context.Context, always bool) (done func(), err error) {
	if done := m.kept.take(); done != nil {
		return done, nil
	}
	if t := m.table(); t != nil && (always || t.rivals()) {
		if q, ok := t.table.(Queue); ok {
			return q.Turn(ctx, m.name)
		}
	}
	return nil, nil
}

// keptTurn is a turn in the Table that waits for the next transaction of this host. Map.write guards it.
type keptTurn struct {
	done  func() // nil without a turn
	until time.Time
	timer *time.Timer
}

// keepTurn takes the turn from a transaction, so that its end does not give the turn on.
func (tx *Tx) keepTurn(d time.Duration) {
	if tx.turn == nil {
		return
	}
	m := tx.m
	m.kept = keptTurn{done: tx.turn, until: time.Now().Add(d), timer: time.AfterFunc(d, func() {
		<-m.write
		m.kept.expire()
		m.write <- struct{}{}
	})}
	tx.turn = nil
}

func (k *keptTurn) take() (done func()) {
	if done = k.done; done != nil {
		k.timer.Stop()
		k.done = nil
	}
	return done
}

func (k *keptTurn) release() {
	if done := k.take(); done != nil {
		done()
	}
}

func (k *keptTurn) expire() {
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

// yield lets other hosts commit. A host that has lost keeps its turn for the next try, so waiting for the turn is enough.
// Without turns, yield leaves a gap of two commits.
func (p *inTable) yield(last lastCommit) {
	q, ok := p.table.(Queue)
	if !ok || !p.hasTurns() {
		time.Sleep(min(2*last.took, yieldTime))
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), yieldTime)
	defer cancel()
	if done, err := q.Turn(ctx, p.name); err == nil {
		done()
	}
}
