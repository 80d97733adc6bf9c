package operate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/kds/api"
)

// isSurvivor reports whether a node still runs the process from before a recovery. That process holds its slot, and its management
// API shows it as serving, but it never votes again.
func (m *machine) isSurvivor(view *clusterstatus.View) bool {
	if m.Functions || !m.isServing() {
		return false
	}
	member := memberOf(view, m.Name)
	fromEarlierEpoch := member.Admitted == 0 && !member.Voter
	return fromEarlierEpoch && member.ServerID == m.Status.ServerID
}

// isHealthyVoter reports whether the member in a slot is a voter that answers and follows the leader.
func isHealthyVoter(view *clusterstatus.View, slot string) bool {
	counts := slices.ContainsFunc(view.Health, func(h clusterstatus.MemberHealth) bool { return h.Slot == slot && h.Counts() })
	return counts && memberOf(view, slot).Voter
}

func hasFullDisk(view *clusterstatus.View, slot string) bool {
	return slices.ContainsFunc(view.Health, func(h clusterstatus.MemberHealth) bool { return h.Slot == slot && h.Node.Disk == api.DiskFull })
}

// planSurvivors plans to restart the survivors of a recovery. They vote only after a restart, and removals and other restarts
// need their votes.
func (p *plan) planSurvivors() {
	for _, m := range p.nodes {
		if !m.isSurvivor(p.view) {
			continue
		}
		hook := p.spec.Hooks.Reboot
		action := "reboot %s"
		if p.checkCode(m, p.policy) != nil {
			hook = p.spec.Hooks.Replace
			action = "restart %s with the new image"
		}
		p.addStep(func(ctx context.Context) error { return p.restartMachine(ctx, m, hook) },
			action+", by %s\nit is a survivor of the recovery, and votes only after a restart", m, cmp.Or(hook, "hand"))
	}
}

// restartOrder returns the machines, other than survivors, in the order in which to restart them. Nodes that do not vote
// come first, because no other node may stop before they are back. Those with a full disk follow, for the same reason. The rest
// stay sorted by name, so that after an interrupt the next run begins with the machine whose reboot may be under way.
func (p *plan) restartOrder() []*machine {
	var first, full, later []*machine
	for _, m := range p.machines {
		switch {
		case m.isSurvivor(p.view): // planSurvivors restarts it
		case !m.Functions && !isHealthyVoter(p.view, m.Name):
			first = append(first, m)
		case !m.Functions && hasFullDisk(p.view, m.Name):
			full = append(full, m)
		default:
			later = append(later, m)
		}
	}
	return slices.Concat(first, full, later)
}

// checkSurvivorMayStop is used for a survivor instead of 'may-stop', which would wait forever for the votes of survivors.
// Stopping a survivor costs no vote. It does erase a copy of the root secrets, so the new epoch must have a leader that
// can admit the node again.
func checkSurvivorMayStop(view *clusterstatus.View) error {
	if view.Ended {
		return errors.New("it must not stop now: the operators have ended this epoch")
	}
	// Only the leader's own response includes the lag.
	hasLeader := slices.ContainsFunc(view.Members, func(m api.Member) bool { return m.Leader && m.Lag != nil })
	if !hasLeader {
		return errors.New("it must not stop now: no leader of the new epoch answers")
	}
	return nil
}

// checkVoters fails unless all nodes vote. That a node occupies its slot is not enough, because a failed node keeps its slot.
func (p *plan) checkVoters(view *clusterstatus.View) error {
	var reasons []error
	for _, m := range p.nodes {
		if !isHealthyVoter(view, m.Name) {
			reasons = append(reasons, fmt.Errorf("%s %s", m, whyNoVote(view, m)))
		}
	}
	if len(reasons) == 0 {
		return nil
	}
	return fmt.Errorf("only %d of %d nodes vote and answer:\n%w",
		len(p.nodes)-len(reasons), len(p.nodes), errors.Join(reasons...))
}

func whyNoVote(view *clusterstatus.View, m *machine) string {
	switch {
	case !memberOf(view, m.Name).Voter && !view.HasStopped(m.Name):
		return "has no vote yet"
	case !slices.Contains(view.Answering, m.Name):
		return "does not answer at " + memberOf(view, m.Name).APIAddr
	}
	return "does not follow the leader. Check its disk, and its connection to the other nodes"
}
