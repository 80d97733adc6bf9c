package node

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/raftstore"
)

const supersedeLook = 100 * time.Millisecond

// departure is why this boot has to leave the cluster, and how it finds out that it
// is out.
type departure struct {
	replica *replica
	checks  *memberChecks
	peers   *peers
	tune    *tuning
	metrics *metrics
	log     *slog.Logger

	once sync.Once
	lost chan struct{} // closed when the state gives our slot to another boot, or takes it away
	why  error         // ErrSuperseded or ErrRemoved; written before lost is closed
}

// lose notes that the state no longer has this boot in the slot.
func (d *departure) lose(why error) {
	d.once.Do(func() {
		d.why = why
		close(d.lost)
	})
}

// reason says why this boot has to leave, or nil. A change of the node policy may
// be taken back before it has left.
func (d *departure) reason() error {
	if isClosed(d.lost) {
		return d.why
	}
	if d.checks.expelled(d.replica.id) {
		return ErrExpelled
	}
	return nil
}

// await returns why this boot is out of the configuration once it is, or nil when
// ctx ends or fenced is closed: then its roots may still be asked for. Until it is
// out it stays a voter, since the admission of the newer boot may never finish, and
// its roots may be the last. The leader stops talking to a removed server before
// that can learn of its removal, or of what led to it, so silence makes it ask; but
// only an answer makes it stop.
func (d *departure) await(ctx context.Context, fenced <-chan struct{}) error {
	s := d.replica.store.Load()
	tick := time.NewTicker(min(supersedeLook, d.tune.supersedeGrace))
	defer tick.Stop()
	for heard, told := time.Now(), false; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-fenced:
			return nil
		case <-tick.C:
		}
		if _, _, ok := s.Leader(); ok {
			heard, told = time.Now(), false
		} else if time.Since(heard) > d.tune.supersedeGrace {
			if why := d.ask(ctx); why != nil {
				return why
			}
			if d.reason() != nil {
				d.metrics.waiting.Inc()
			} else if !told {
				told = d.tellLost(ctx)
			}
			heard = time.Now()
		}
	}
}

// tellLost says so where no leader can be elected, for want of voters that answer.
func (d *departure) tellLost(ctx context.Context) bool {
	voters := slices.DeleteFunc(d.replica.members(), func(m raftstore.Member) bool { return !m.Voter })
	answer := d.peers.answering(ctx, voters)
	if ctx.Err() != nil || answer > len(voters)/2 {
		return false
	}
	d.log.Error("THE MAJORITY IS GONE, or cut off from here: nothing can be committed; "+lostMajority, "voters", len(voters), "answer", answer)
	return true
}

// ask asks those who are, or were, members with this boot. One that has applied
// the newer boot's admission, or what else put this boot out, and does not have it
// in its configuration refuses with a code that says so. No vote can be given to
// this boot after that (promote), so what one peer has committed is final. It
// returns nil without such an answer.
func (d *departure) ask(ctx context.Context) error {
	known := map[raftstore.ServerID]string{}
	for _, m := range d.replica.view().Members {
		known[m.ServerID] = m.RaftAddr
	}
	for _, m := range d.replica.members() {
		known[m.ID] = m.Address
	}
	delete(known, d.replica.id)
	for id, addr := range known {
		err := d.peers.ask(ctx, id, addr)
		if r, ok := errors.AsType[*ratls.RefusedError](err); ok && outFor[r.Code] != nil {
			return outFor[r.Code]
		}
	}
	return nil
}

// outFor is what Run returns where a peer has said that this boot is out.
var outFor = map[ratls.Code]error{codeSuperseded: ErrSuperseded, codeRemoved: ErrRemoved, codeExpelled: ErrExpelled}
