package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// This file adds and removes servers. Every leader admits them as kds/node does, and the host causes no more failures than the
// cluster must survive.

// survivesLossOf reports whether a quorum stays alive without b, in every configuration that may be in force: the last
// committed one, and all later ones in any log.
func (w *chaosCluster) survivesLossOf(b *boot) bool {
	var committed uint64
	var now []Member
	for _, l := range w.liveBoots() {
		if list, at := l.Members(); at > committed {
			committed, now = at, list
		}
	}
	configs := [][]Member{now}
	for _, l := range w.liveBoots() {
		configs = append(configs, l.appendedAfter(committed)...)
	}
	w.mu.Lock()
	for _, p := range w.plannedConfigs {
		if time.Now().Before(p.until) {
			configs = append(configs, p.members)
		}
	}
	w.mu.Unlock()
	for _, list := range configs {
		voters, alive := 0, 0
		for _, m := range list {
			if !m.Voter {
				continue
			}
			voters++
			if v := w.byID(m.ID); v != b && !v.dead.Load() && !v.doomed.Load() {
				alive++
			}
		}
		if alive <= voters/2 {
			return false
		}
	}
	return true
}

// plannedConfig is a configuration that a leader has proposed, and that may not be in any log yet.
type plannedConfig struct {
	members []Member
	until   time.Time // survivesLossOf considers it until this time
}

// notePlannedConfig records a configuration that a leader is about to propose. The caller passes the result to outcome. The host can
// delay the entry after the leader has checked its peers, so the loss of a voter already counts against that configuration.
func (w *chaosCluster) notePlannedConfig(next []Member) (outcome func(error)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// Earlier plans stay, because one whose proposal has timed out may still be appended.
	p := &plannedConfig{members: next, until: time.Now().Add(time.Hour)}
	w.plannedConfigs = append(w.plannedConfigs, p)
	return func(err error) {
		w.mu.Lock()
		defer w.mu.Unlock()
		p.until = time.Now()
		if err != nil {
			p.until = time.Now().Add(5 * time.Second)
		}
	}
}

// appendedAfter returns the configurations in b's log after index.
func (b *boot) appendedAfter(index uint64) (list [][]Member) {
	b.logs.mu.RLock()
	defer b.logs.mu.RUnlock()
	for _, l := range b.logs.entries {
		if l.Index <= index || l.Type != raft.LogConfiguration {
			continue
		}
		m := newMembers(func(ServerID) {})
		m.applyConfiguration(l.Index, raft.DecodeConfiguration(l.Data))
		list = append(list, m.current)
	}
	return list
}

// claimSlot asks reachable leaders to admit b, until it has its slot or a newer boot has superseded it.
func (w *chaosCluster) claimSlot(b *boot) {
	pause := func(d time.Duration) bool {
		select {
		case <-time.After(d):
			return w.ctx.Err() == nil && !b.dead.Load()
		case <-w.ctx.Done():
			return false
		}
	}
	d := newRandomSource(w.seed, uint64(10000+b.number))
	for pause(time.Duration(5+d.intN(30)) * time.Millisecond) {
		live := w.liveBoots()
		member := live[d.intN(len(live))]
		if member == b || !member.IsLeader() || !w.net.isReachable(b, member) {
			continue
		}
		switch slots := member.machine.slotOwners(); {
		case slots[b.slot] == b.id:
			return // the rest is the leader's work
		case w.newestBoot(b.slot) != b && d.intN(4) > 0:
			continue // an older clone asks less often
		}
		ctx, cancel := context.WithTimeout(w.ctx, time.Second)
		_, result, err := member.Propose(ctx, admitEntry(b.slot, b.id))
		cancel()
		if err == nil {
			if result == errSuperseded {
				w.addTrace("boot %d has lost slot %d", b.number, b.slot)
				w.stats.countEvent("claim of a superseded boot refused")
				return
			}
			w.addTrace("boot %d is admitted to slot %d by boot %d", b.number, b.slot, member.number)
			return
		}
	}
}

// runAdmissions carries out admissions while this server leads. Every server runs it,
// so that after a change of leader two may be at work on one slot.
func (b *boot) runAdmissions() {
	w, d := b.w, newRandomSource(b.w.seed, uint64(20000+b.number))
	for {
		select {
		case <-time.After(time.Duration(20+d.intN(40)) * time.Millisecond):
		case <-w.ctx.Done():
			return
		case <-b.Done():
			return
		}
		if !b.IsLeader() {
			continue
		}
		if what, err := b.stepDeparture(); what != "" {
			if err == nil {
				w.stats.countEvent("departure: " + strings.TrimRight(what, " 0123456789"))
			}
			w.addTrace("boot %d leads and %s: %v", b.number, what, err)
		}
		if what, err := b.stepAdmission(); what != "" {
			if err == nil {
				w.stats.countEvent("admission: " + strings.Fields(what)[0])
			} else {
				w.stats.countEvent("admission step interrupted")
			}
			w.addTrace("boot %d leads and %s: %v", b.number, what, err)
		}
	}
}

// stepAdmission makes the next membership change that the admissions require. The change is conditional on the configuration
// that it was derived from.
func (b *boot) stepAdmission() (string, error) {
	w := b.w
	list, at := b.Members()
	slots := b.machine.slotOwners()
	holds := map[int]*Member{} // the admitted boot of a slot, as it is in the configuration
	var olds, strays []Member  // superseded boots that are still voters, and those that are nonvoters
	for _, m := range list {
		boot := w.byID(m.ID)
		switch {
		case slots[boot.slot] == m.ID:
			holds[boot.slot] = &m
		case m.Voter:
			olds = append(olds, m)
		default:
			strays = append(strays, m)
		}
	}
	for _, m := range strays {
		_, err := b.Remove(w.stepContext(), m.ID, at)
		return "drops the nonvoter of slot " + m.Address, err
	}
	oldOf := func(slot int) *Member {
		for _, m := range olds {
			if w.byID(m.ID).slot == slot {
				return &m
			}
		}
		return nil
	}
	voters := countVoters(list)
	for slot := range w.slotCount() { // finish replacements in progress before adding nonvoters
		id, taken := slots[slot]
		m, old := holds[slot], oldOf(slot)
		if !taken || m == nil || m.Voter {
			continue
		}
		next := w.byID(id)
		if !w.net.isReachable(b, next) || next.AppliedIndex() < at || next.leaves.Load() {
			continue
		}
		if next.doomed.Load() { // a second voter that is about to fail would take the quorum from a lone one
			continue
		}
		if old == nil {
			done := w.notePlannedConfig(append(slices.Clone(list), Member{ID: id, Voter: true}))
			_, err := b.AddVoter(w.stepContext(), id, next.addr, at)
			done(err)
			if err == nil && next.wasDemoted.Swap(false) {
				w.stats.countEvent(eventVotesAgain)
			}
			return fmt.Sprintf("promotes boot %d", next.number), err
		}
		if whole := len(slots); voters == whole && !w.hasDoomedVoter(list) { // only one slot at a time may lack its voter
			if old.ID == b.id {
				// Like a key node, the leader yields only if the cluster can do without its vote.
				if b.checkNewQuorum(w.stepContext(), opRemove, old.ID) != nil || b.TransferLeadership(w.stepContext()) != nil {
					continue // as for a refused removal
				}
				return "leaves its own removal to another leader", nil
			}
			done := w.notePlannedConfig(slices.DeleteFunc(slices.Clone(list), func(m Member) bool { return m.ID == old.ID }))
			_, err := b.Remove(w.stepContext(), old.ID, at)
			done(err)
			if errors.Is(err, ErrNoQuorum) && !errors.Is(err, ErrOutcomeUnknown) {
				w.stats.countEvent("admission: removal refused")
				continue // another slot may be the one whose voter is down
			}
			return fmt.Sprintf("removes boot %d for boot %d", w.byID(old.ID).number, next.number), err
		}
	}
	for slot := range w.slotCount() {
		id, taken := slots[slot]
		if !taken || holds[slot] != nil {
			continue
		}
		next := w.byID(id)
		if !w.net.isReachable(b, next) || next.dead.Load() {
			continue
		}
		next.hasRoots.Store(true)
		_, err := b.AddNonvoter(w.stepContext(), id, next.addr, at)
		return fmt.Sprintf("adds boot %d", next.number), err
	}
	return "", nil
}

// hasDoomedVoter reports whether a voter has a full disk but has not noticed: it still answers, but will not store a change.
// Removing a healthy voter then loses two, which no cluster of three survives. Operators must know this limit.
func (w *chaosCluster) hasDoomedVoter(list []Member) bool {
	return slices.ContainsFunc(list, func(m Member) bool {
		v := w.byID(m.ID)
		return m.Voter && v.doomed.Load() && !v.dead.Load()
	})
}

// stepContext returns a context with the timeout of one admission step.
func (w *chaosCluster) stepContext() context.Context {
	ctx, cancel := context.WithTimeout(w.ctx, time.Second)
	context.AfterFunc(ctx, cancel)
	return ctx
}
