package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// slots decides who may have a slot, and raises the clone alarm.
type slots struct {
	life    *life
	replica *replica
	peers   *peers
	pace    pace
	clock   func() time.Time // for pace: the process's own, since no safety hangs on it
	tune    *tuning
	metrics *metrics
	log     *slog.Logger
}

// holder is who has the slot that the joiner may have; zero for nobody. A slot
// belongs to the platform that took it first, or that the operators have signed a
// ticket for; the state enforces that too, but a stranger must not even get as far
// as the clone alarm.
func (s *slots) holder(slot string, joiner, platform [32]byte) (state.Member, error) {
	if err := s.entitled(slot, joiner, platform); err != nil {
		return state.Member{}, err
	}
	v := s.replica.view()
	if at := slices.IndexFunc(v.Members, func(m state.Member) bool { return m.Slot == slot }); at >= 0 {
		return v.Members[at], nil
	}
	if len(v.Members) >= MaxSlots {
		return state.Member{}, &frame.Refusal{Text: fmt.Sprintf("the cluster has %d slots already, the most this build allows", MaxSlots)}
	}
	return state.Member{}, nil
}

// check decides whether the joiner gets the slot now.
func (s *slots) check(ctx context.Context, slot string, joiner, platform [32]byte) error {
	holder, err := s.holder(slot, joiner, platform)
	if err != nil || holder.Slot == "" || holder.ServerID == joiner {
		return err
	}
	if err := s.paced(holder); err != nil {
		return err
	}
	if holder.ServerID == s.replica.id {
		return s.yield(ctx, holder)
	}
	s.life.work.Go(func() { s.probe(holder) }) // beside the admission: at the address may be a silent host
	return nil
}

// entitled refuses a boot that Apply would reject for want of a ticket, before
// anything is written for it and before it can raise a clone alarm: a host may
// run any number of genuine enclaves, and each of them may ask for ever.
func (s *slots) entitled(slot string, joiner, platform [32]byte) error {
	err := s.replica.machine.Entitled(slot, joiner, platform)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, state.ErrTicket): // the join key may help, or the boot waits
		return &state.Rejected{Err: err}
	case !errors.Is(err, state.ErrSuperseded) && !errors.Is(err, state.ErrRemoved):
		return &frame.Refusal{Text: err.Error()}
	case s.replica.counts(joiner): // its roots may be needed: it must not give up
		return &frame.Refusal{Retry: true, Text: err.Error() + "; it is still in the configuration"}
	}
	return &frame.Refusal{Superseded: true, Text: err.Error()}
}

// paced makes a new boot wait whose slot has changed hands too often. The alarm
// comes first: a clone that flaps is alarmed at every try, and slowed.
func (s *slots) paced(m state.Member) error {
	wait := s.pace.take(m.Slot, s.clock(), s.tune.paceBurst, s.tune.paceRefill)
	if wait == 0 {
		return nil
	}
	s.metrics.slowed.Inc()
	s.log.Warn("a slot changes hands too often; its next boot has to wait", "claimed", m.Slot, "incarnation", m.Incarnation, "wait", wait)
	if m.ServerID != s.replica.id {
		s.life.work.Go(func() { s.probe(m) })
	}
	return &frame.Refusal{Retry: true, Text: fmt.Sprintf("slot %s has changed hands too often; the next boot of it is admitted in %v. "+
		"If you have not restarted it, two machines claim the slot: see the clone alarms", m.Slot, wait.Round(time.Second/10))}
}

// probe raises the clone alarm when the older boot of a slot answers with its own
// key while a new boot asks for the place. The newest still supersedes.
func (s *slots) probe(m state.Member) {
	ctx, cancel := context.WithTimeout(s.life.ctx, s.tune.aliveProbe)
	defer cancel()
	if s.peers.ask(ctx, m.ServerID, m.RaftAddr) == nil {
		s.alarm(m)
	}
}

func (s *slots) alarm(m state.Member) {
	s.metrics.clones.Inc()
	s.log.Error("CLONE ALARM: a new boot asks for a slot whose older boot is alive; the newest supersedes",
		"claimed", m.Slot, "alive_incarnation", m.Incarnation)
}

// yield is for a claim on the leader's own slot: leadership goes to another voter
// first, which then admits the claimant.
func (s *slots) yield(ctx context.Context, own state.Member) error {
	s.alarm(own)
	if err := s.replica.store.Load().TransferLeadership(ctx); err != nil {
		return &frame.Refusal{Retry: true, Text: "the slot's present boot leads the cluster and nobody can take over; stop it first"}
	}
	return &frame.Refusal{Retry: true, Text: "the slot's present boot has handed over leadership; try again"}
}

type place int

const (
	noPlace place = iota
	hasSlot
	wasSuperseded
)

func placeOf(view state.View, id raftstore.ServerID) place {
	if slices.ContainsFunc(view.Members, func(m state.Member) bool { return m.ServerID == id }) {
		return hasSlot
	}
	if _, superseded := formerSlot(view, id); superseded {
		return wasSuperseded
	}
	return noPlace
}

// formerSlot is the slot in which a newer boot has superseded the server.
func formerSlot(view state.View, id raftstore.ServerID) (slot string, superseded bool) {
	for _, m := range view.Members {
		if slices.Contains(m.Former, [32]byte(id)) {
			return m.Slot, true
		}
	}
	return "", false
}
