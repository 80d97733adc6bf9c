package raftstore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/claviger/claviger/internal/testing/faulttest"
)

// runClient writes to and reads from all live servers, including superseded ones and clones, like a client that gets its
// addresses from the host.
func (w *chaosCluster) runClient(ctx context.Context, number int) {
	d := newRandomSource(w.seed, uint64(100+number))
	for i := 0; ctx.Err() == nil; i++ {
		live := w.liveBoots()
		b := live[d.intN(len(live))]
		if d.intN(3) > 0 { // mostly the leader, if this server knows one
			if id, _, ok := b.Leader(); ok {
				if l := w.byID(id); l != nil && !l.dead.Load() {
					b = l
				}
			}
		}
		key := w.keyName(d.intN(3))
		value := fmt.Sprintf("%d.%d,", number, i)
		limit := 200*time.Millisecond + d.upTo(800*time.Millisecond)
		switch k := d.intN(10); {
		case k < 2:
			w.writeValue(ctx, number, b, faulttest.Call{Op: faulttest.Set, Key: key, Value: value}, limit, d.intN(2) == 0)
		case k < 6:
			w.writeValue(ctx, number, b, faulttest.Call{Op: faulttest.Append, Key: key, Value: value}, limit, d.intN(2) == 0)
		default:
			w.readValue(ctx, number, b, key, limit, d.intN(2) == 0)
		}
		time.Sleep(2*time.Millisecond + d.upTo(w.maxClientPause()))
	}
}

// maxClientPause is the longest pause of a client: most rounds are calm, some are busy.
func (w *chaosCluster) maxClientPause() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.round%8 == 7 {
		return 10 * time.Millisecond
	}
	return 250 * time.Millisecond
}

// keyName names the registers in use: three for every few rounds, so that histories
// of one key stay short enough to be checked.
func (w *chaosCluster) keyName(n int) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprintf("%d/%d", w.round/6, n)
}

// mayHaveCommitted reports whether a write that failed with err may still take effect. All other errors promise that it does
// not, and the linearizability check enforces that.
func mayHaveCommitted(err error) bool {
	_, elsewhere := errors.AsType[*NotLeaderError](err)
	return !elsewhere && !errors.Is(err, ErrBusy) && (!errors.Is(err, ErrNoQuorum) || errors.Is(err, ErrOutcomeUnknown))
}

// writeValue makes one write on b, and adds it to the history unless it certainly failed. With anywhere it uses Submit, which a follower
// forwards, and otherwise Propose.
func (w *chaosCluster) writeValue(ctx context.Context, number int, b *boot, c faulttest.Call, limit time.Duration, anywhere bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	entry := kvEntry(c)
	do, how := b.Propose, "propose"
	if anywhere {
		do, how = b.Submit, "submit"
	}
	o := porcupine.Operation{ClientId: number, Input: c, Call: w.history.Tick(), Metadata: fmt.Sprintf("%s to boot %d", how, b.number)}
	leads := b.IsLeader()
	index, result, err := do(ctx, entry)
	if err == nil {
		w.countForwarded(leads)
		w.onAcknowledged(b, index, entry)
		o.Return, o.Output = w.history.Tick(), faulttest.Answer{Value: result.(string), Known: true}
		w.stats.countEvent("client: " + how)
		w.history.Add(o)
		return
	}
	w.checkError(ctx, b, "write", err)
	if mayHaveCommitted(err) {
		w.stats.countEvent("client: outcome unknown")
		o.Return, o.Output = math.MaxInt64, faulttest.Answer{}
		w.history.Add(o)
	}
}

// readValue makes one read on b, and adds it to the history if it succeeds. With anywhere it uses Read, which a follower can serve, and
// otherwise SafeRead.
func (w *chaosCluster) readValue(ctx context.Context, number int, b *boot, key string, limit time.Duration, anywhere bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	do, how := w.mutation.safeRead(b), "safe read"
	if anywhere && w.mutation != readsByVerifyLeader {
		do, how = b.Read, "read"
	}
	o := porcupine.Operation{ClientId: number, Input: faulttest.Call{Key: key}, Call: w.history.Tick(), Metadata: fmt.Sprintf("%s of boot %d", how, b.number)}
	leads := b.IsLeader()
	if err := do(ctx); err != nil {
		w.checkError(ctx, b, "read", err)
		return
	}
	w.countForwarded(leads)
	o.Output = faulttest.Answer{Value: b.machine.getValue(key), Known: true}
	o.Return = w.history.Tick()
	w.stats.countEvent("client: " + how)
	w.history.Add(o)
}

// checkError records a violation if a client got an undocumented error.
func (w *chaosCluster) checkError(ctx context.Context, b *boot, what string, err error) {
	documented := isLeadershipError(err) || errors.Is(err, ErrBusy) || errors.Is(err, ErrStopped)
	if !documented && ctx.Err() == nil && b.Err() == nil {
		w.addViolation("a %s of boot %d failed with %v", what, b.number, err)
	}
}

func (w *chaosCluster) countForwarded(leads bool) {
	if !leads {
		w.stats.countEvent("client: served by a follower")
	}
}
