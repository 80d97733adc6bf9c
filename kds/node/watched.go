package node

import (
	"context"
	"io"
	"log/slog"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// watched is the machine of the store. It tells of what concerns this boot when
// that is applied, and tells the store when the machine has halted.
type watched struct {
	*state.Machine
	replica   *replica
	slot      string
	policies  *policies
	departure *departure
	ending    *ending
	sweep     signal
	reconcile signal
	log       *slog.Logger
	current   bool // the admission of this boot has been applied
}

// Apply applies the entry.
func (w *watched) Apply(index uint64, entry []byte) any {
	result := w.Machine.Apply(index, entry)
	switch r := result.(type) {
	case state.Admitted:
		w.admitted(r.Member)
	case state.Moved:
		w.event(slog.LevelWarn, "a slot has moved to another machine, by the join key", "member", r.Record.Slot, "from", r.Record.From, "to", r.Record.To, "moves_left", r.Left)
		w.admitted(r.Member)
	case state.RolloutFinished:
		w.event(slog.LevelInfo, "all members satisfy the node policy that waited, and it is in force", "version", r.NodePolicy)
		w.follow(w.View())
	case state.Put:
		w.sweep.ring()
	case state.Operated:
		w.event(slog.LevelInfo, "a statement of the operators was carried out", "kind", r.Kind, "sequence", r.Sequence)
		w.follow(w.View())
	case state.Governed:
		if r.Switched && r.Disabled > 0 {
			w.event(slog.LevelInfo, "approvers have disabled keys", "policy", api.ID(r.Policy), "up_to_counter", r.Disabled)
		} else if r.Switched {
			w.event(slog.LevelInfo, "approvers have enabled keys again", "policy", api.ID(r.Policy))
		}
	case state.Recovered:
		w.whole()
	}
	return result
}

// event logs what an entry has done. Every boot replays the entries before its own admission. Those are no news, and alarms must not ring for them.
func (w *watched) event(level slog.Level, message string, args ...any) {
	w.current = w.current || slices.ContainsFunc(w.View().Members, func(m state.Member) bool { return m.ServerID == w.replica.id })
	if !w.current {
		level, message = slog.LevelDebug, "replayed: "+message
	}
	w.log.Log(context.Background(), level, message, args...)
}

// Halted makes it a raftstore.Halter: the store stops serving with the machine.
func (w *watched) Halted() bool { return w.Machine.Halted() != nil }

// Restore may skip the entry that gave our slot away.
func (w *watched) Restore(r io.Reader) error {
	err := w.Machine.Restore(r)
	if err == nil {
		w.whole()
	}
	return err
}

// whole looks at a state that has come as a whole.
func (w *watched) whole() {
	view := w.View()
	for _, m := range view.Members {
		w.admitted(m)
	}
	w.follow(view)
}

// follow does here what the operators have decided.
func (w *watched) follow(view state.View) {
	w.policies.follow(view)
	if slices.Contains(view.Removed, [32]byte(w.replica.id)) {
		w.departure.lose(ErrRemoved)
	}
	if view.Ended {
		w.ending.begin()
	}
	w.reconcile.ring()
}

func (w *watched) admitted(m state.Member) {
	w.current = w.current || m.ServerID == w.replica.id
	level := slog.LevelDebug
	if w.replica.isLeader() {
		level = slog.LevelInfo
	}
	w.log.Log(context.Background(), level, "admitted", "member", m.Slot, "incarnation", m.Incarnation, "server", api.ID(m.ServerID))
	// Not by the count: a slot that was removed and is taken again counts from 1,
	// and this boot replays who had it before.
	if m.Slot == w.slot && m.ServerID != w.replica.id && slices.Contains(m.Former, [32]byte(w.replica.id)) {
		w.departure.lose(ErrSuperseded)
	}
}
