package node

import (
	"context"
	"io"
	"log/slog"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/disk"
	"github.com/claviger/claviger/kds/state"
)

// observedMachine wraps the state machine for the store. It notifies the other parts of the node of applied entries that concern
// them. It also lets the store see that the state machine has halted.
type observedMachine struct {
	*state.Machine
	replica             *replica
	slot                string // this node's stable name, which passes from one boot to the next
	policies            *nodePolicies
	departure           *departure
	epochEnd            *epochEnd
	leaves              *disk.Leaves
	wakeSweeper         wakeup
	wakeReconciler      wakeup
	log                 *slog.Logger
	ownAdmissionApplied bool
}

// Apply applies the entry.
func (w *observedMachine) Apply(index uint64, entry []byte) any {
	result := w.Machine.Apply(index, entry)
	w.leaves.NoteApplied()
	switch r := result.(type) {
	case state.Admitted:
		w.observeAdmission(r.Member)
	case state.Moved:
		w.logEvent(slog.LevelWarn, "a node was rescheduled to another machine with the join key",
			"member", r.Record.Slot, "from", r.Record.From, "to", r.Record.To, "moves_left", r.Left)
		w.observeAdmission(r.Member)
	case state.RolloutFinished:
		w.logEvent(slog.LevelInfo, "all members satisfy the pending node policy, which is now in force", "version", r.NodePolicy)
		w.applyOperatorDecisions(w.View())
	case state.Put: // new collateral, with which the members must be verified again
		w.wakeSweeper.notify()
	case state.Operated:
		w.logEvent(slog.LevelInfo, "a statement of the operators was carried out", "kind", r.Kind, "sequence", r.Sequence)
		w.applyOperatorDecisions(w.View())
	case state.Governed: // a statement of a policy's approvers; Switched means that it has disabled or enabled keys
		if r.Switched && r.Disabled > 0 {
			w.logEvent(slog.LevelInfo, "approvers have disabled keys", "policy", api.ID(r.Policy), "up_to_counter", r.Disabled)
		} else if r.Switched {
			w.logEvent(slog.LevelInfo, "approvers have enabled keys again", "policy", api.ID(r.Policy))
		}
	case state.Recovered:
		w.observeWholeState()
	}
	return result
}

// logEvent logs the effect of an entry. Every boot (one run of a node) replays the entries from before its own admission.
// These old entries are logged at debug level, so that they raise no alarm.
func (w *observedMachine) logEvent(level slog.Level, message string, args ...any) {
	if !w.ownAdmissionApplied {
		w.ownAdmissionApplied = slices.ContainsFunc(w.View().Members, func(m state.Member) bool { return m.ServerID == w.replica.id })
	}
	if !w.ownAdmissionApplied {
		level = slog.LevelDebug
		message = "replayed: " + message
	}
	w.log.Log(context.Background(), level, message, args...)
}

// Halted implements raftstore.Halter, so the store stops serving when the state machine halts.
func (w *observedMachine) Halted() bool { return w.Machine.Halted() != nil }

// Restore inspects the whole state, because a snapshot may skip the entry that gave this boot's slot away.
func (w *observedMachine) Restore(r io.Reader) error {
	_ = w.leaves.Flush() // the state machine is about to forget its recent leaves
	if err := w.Machine.Restore(r); err != nil {
		return err
	}
	w.observeWholeState()
	return nil
}

// observeWholeState notifies the other parts of the node after a snapshot or a recovery has replaced the whole state.
func (w *observedMachine) observeWholeState() {
	view := w.View()
	for _, m := range view.Members {
		w.observeAdmission(m)
	}
	w.applyOperatorDecisions(view)
}

// applyOperatorDecisions carries out the operators' decisions on this node.
func (w *observedMachine) applyOperatorDecisions(view state.View) {
	w.policies.adoptFromState(view)
	if slices.Contains(view.Removed, [32]byte(w.replica.id)) {
		w.departure.markSlotLost(ErrRemoved)
	}
	if view.Ended {
		w.epochEnd.begin()
	}
	w.wakeReconciler.notify()
}

func (w *observedMachine) observeAdmission(m state.Member) {
	w.ownAdmissionApplied = w.ownAdmissionApplied || m.ServerID == w.replica.id
	level := slog.LevelDebug
	if w.replica.isLeader() {
		level = slog.LevelInfo
	}
	w.log.Log(context.Background(), level, "admitted", "member", m.Slot, "incarnation", m.Incarnation, "server", api.ID(m.ServerID))
	// Use the list of former boots, and do not compare incarnations. They start at 1 again after a slot is removed. So an old
	// admission in the log can have a higher number than this boot.
	if m.Slot == w.slot && m.ServerID != w.replica.id && slices.Contains(m.Former, [32]byte(w.replica.id)) {
		w.departure.markSlotLost(ErrSuperseded)
	}
}
