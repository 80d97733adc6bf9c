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

// slots decides which boot (one run of a node's process) may have a slot (a node's stable name). It raises the clone alarm
// if two live boots claim the same slot.
type slots struct {
	life        *lifecycle
	replica     *replica
	peers       *peers
	rateLimiter bootRateLimiter
	clock       func() time.Time // for rateLimiter; the process's own clock, because no security depends on it
	tune        *tuning
	metrics     *metrics
	log         *slog.Logger
}

// checkAndFindHolder checks that the joiner may have the slot, and returns its holder, or zero for a free slot. A slot belongs to the
// platform that took it first, or that has a ticket (a signed permission) from the operators. The state machine enforces
// this rule too. The early check keeps an unauthorised machine from raising the clone alarm.
func (s *slots) checkAndFindHolder(slot string, joiner, platform [32]byte) (state.Member, error) {
	if err := s.checkTicket(slot, joiner, platform); err != nil {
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

// checkClaim decides whether the joiner gets the slot now.
func (s *slots) checkClaim(ctx context.Context, slot string, joiner, platform [32]byte) error {
	holder, err := s.checkAndFindHolder(slot, joiner, platform)
	if err != nil || holder.Slot == "" || holder.ServerID == joiner { // refused; or the slot is free, or the joiner holds it already
		return err
	}
	if err := s.checkBootRate(holder); err != nil {
		return err
	}
	if holder.ServerID == s.replica.id {
		s.raiseCloneAlarm(holder)
		return s.yieldLeadership(ctx)
	}
	s.life.work.Go(func() { s.probeForClone(holder) }) // in the background, because the old address may never answer
	return nil
}

// checkTicket refuses a boot that Apply would reject for a missing ticket. It does so before anything is written, and before
// a clone alarm. A host can run any number of genuine enclaves, and each of them can retry without end.
func (s *slots) checkTicket(slot string, joiner, platform [32]byte) error {
	err := s.replica.machine.Entitled(slot, joiner, platform) // nil if the joiner has a right to the slot
	switch {
	case err == nil:
		return nil
	case errors.Is(err, state.ErrTicket): // not final: the caller tries the join key, or lets the boot wait for a ticket
		return &state.Rejected{Err: err}
	case errors.Is(err, state.ErrOneSlot):
		return &frame.Refusal{Text: err.Error() + "; start this node on a machine that has no slot, as docs/how-to/vm-migration.md describes"}
	// After the next case, only a boot that was superseded or removed is left.
	case !errors.Is(err, state.ErrSuperseded) && !errors.Is(err, state.ErrRemoved):
		return &frame.Refusal{Text: err.Error()}
	case s.replica.inConfiguration(joiner): // the boot must not give up, because its copy of the root secrets may be needed
		return &frame.Refusal{Retry: true, Text: err.Error() + "; it is still in the configuration"}
	}
	return &frame.Refusal{Superseded: true, Text: err.Error()}
}

// checkBootRate makes a new boot wait if its slot has had too many new boots recently. A clone that must wait still raises
// the alarm at every try.
func (s *slots) checkBootRate(m state.Member) error {
	wait := s.rateLimiter.takeToken(m.Slot, s.clock(), s.tune.bootBurst, s.tune.bootRefill)
	if wait == 0 {
		return nil
	}
	s.metrics.slowedAdmissions.Inc()
	s.log.Warn("a slot's node is being replaced too often; its next admission is delayed",
		"claimed", m.Slot, "incarnation", m.Incarnation, "wait", wait)
	if m.ServerID != s.replica.id {
		s.life.work.Go(func() { s.probeForClone(m) })
	}
	return &frame.Refusal{Retry: true, Text: fmt.Sprintf("the node in slot %s was replaced too often; the next admission is possible in %v. "+
		"If you have not restarted it, two machines claim the slot: see the clone alarms", m.Slot, wait.Round(time.Second/10))}
}

// probeForClone raises the clone alarm if the older boot of a slot still answers with its own key. The newer boot gets the
// slot anyway.
func (s *slots) probeForClone(m state.Member) {
	ctx, cancel := context.WithTimeout(s.life.ctx, s.tune.cloneProbeTimeout)
	defer cancel()
	if s.peers.probeServer(ctx, m.ServerID, m.RaftAddr) == nil {
		s.raiseCloneAlarm(m)
	}
}

func (s *slots) raiseCloneAlarm(m state.Member) {
	s.metrics.cloneAlarms.Inc()
	s.log.Error("CLONE ALARM: a new boot claims a slot whose previous boot is still running; the new one replaces it",
		"claimed", m.Slot, "alive_incarnation", m.Incarnation)
}

// yieldLeadership handles a claim on the leader's own slot, and always returns a refusal. Leadership first goes to another voter,
// which then admits the new boot.
func (s *slots) yieldLeadership(ctx context.Context) error {
	if err := s.replica.store.Load().TransferLeadership(ctx); err != nil {
		return &frame.Refusal{Retry: true, Text: "the slot's current boot is the leader, and no other node can take over; stop it first"}
	}
	return &frame.Refusal{Retry: true, Text: "the slot's current boot has transferred leadership; try again"}
}

type slotStatus int

const (
	hasNoSlot slotStatus = iota
	hasSlot
	wasSuperseded
)

func slotStatusOf(view state.View, id raftstore.ServerID) slotStatus {
	if slices.ContainsFunc(view.Members, func(m state.Member) bool { return m.ServerID == id }) {
		return hasSlot
	}
	if _, superseded := formerSlot(view, id); superseded {
		return wasSuperseded
	}
	return hasNoSlot
}

// formerSlot returns the slot in which a newer boot has superseded the server.
func formerSlot(view state.View, id raftstore.ServerID) (slot string, superseded bool) {
	for _, m := range view.Members {
		if slices.Contains(m.Former, [32]byte(id)) {
			return m.Slot, true
		}
	}
	return "", false
}
