package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/nodepolicy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
)

// Findings are what the recovering enclave has found. They prove what lies in the
// histories, and never that there is nothing newer elsewhere.
type Findings struct {
	Roots            bool // whether the roots are held; without them only archives are open that a survivor has opened
	Histories        []*History
	Newest           api.ID   // server whose history is the newest; zero if none can be used
	Servers          []Server // that any history knows
	Receipts, Finals []Proof
}

// Server is one server of an old epoch.
type Server struct {
	Slot     string
	ServerID api.ID
	Epoch    uint64 // the last in which it is known
	Archive  bool   // its archive has been read
	Final    bool   // its signed final checkpoint has been shown
	Alive    bool   // it has answered
	Stopped  bool   // it has stopped for good and has said so, which is proof
}

// Counts reports whether a statement must say what has become of the server if it
// goes on from a history of an epoch.
func (s *Server) Counts(epoch uint64) bool { return s.Epoch >= epoch }

// noSlot stands in a statement for the slot of a server that has none any more.
const noSlot = "none"

// findings describes histories, servers and proofs as they are now.
func (r *recovery) findings(ctx context.Context) (*Findings, error) {
	r.alive.VisitAll(ctx)
	r.gather(ctx)
	if err := errors.Join(ctx.Err(), r.look()); err != nil {
		return nil, err
	}
	_, verified, err := r.Node.Evidence(ctx)
	if err != nil {
		return nil, err
	}
	f := &Findings{Roots: len(r.roots) > 0, Histories: r.past}
	for _, h := range usable(r.past) {
		if v := h.Outcome.Machine.View(); errors.Is(nodepolicy.Check(v.NodePolicyText, verified, r.Node.Now()), nodepolicy.ErrCode) {
			h.Admit = v.Sequence + 1
		}
		h.Final = r.seen.final(h.Server) != nil
		h.Generation = r.roots.generationFor(h)
		h.Refused, h.Leaves = "", frame.Printable(h.loss(r.newest, r.past))
		if err := r.mayContinue(h); err != nil {
			h.Refused = frame.Printable(strings.TrimPrefix(err.Error(), ErrRefused.Error()+": "))
		}
	}
	if r.newest != nil {
		f.Newest, f.Servers = r.newest.Server, r.servers()
	}
	f.Receipts, f.Finals = r.seen.shown()
	return f, nil
}

// mayContinue says why a history cannot be the source of a new epoch, as far as
// this enclave can see.
func (r *recovery) mayContinue(h *History) error {
	if err := r.seen.check(h, r.IdentityKey, r.ClusterID); err != nil {
		return err
	}
	if err := r.roots.check(h); err != nil {
		return err
	}
	if version := h.Outcome.Source.NodePolicy; version < r.MinNodePolicy {
		err := fmt.Errorf("%w: its node policy is version %d, and the operators have seen version %d", ErrRefused, version, r.MinNodePolicy)
		if version+1 == r.MinNodePolicy && len(h.Outcome.Machine.View().NextNodePolicy) > 0 {
			// Only people know whether the removal came later: a host could hide the archive that has it.
			return fmt.Errorf("%w, which still waits here (--then-remove); if the update never ended, start again with min_node_policy: %d", err, version)
		}
		return err
	}
	return nil
}

// servers are all that any history knows, those who could still acknowledge
// something among themselves, each with the last epoch in which it is known:
// whoever goes on from an epoch must account for its servers and for those of
// later ones.
func (r *recovery) servers() []Server {
	var list []Server
	add := func(slot string, id api.ID, epoch uint64) {
		at := slices.IndexFunc(list, func(s Server) bool { return s.ServerID == id })
		switch {
		case slot == "":
		case at < 0:
			list = append(list, r.server(slot, id, epoch))
		default:
			s := &list[at]
			if s.Epoch = max(s.Epoch, epoch); s.Slot == noSlot { // another history knows its slot
				s.Slot = slot
			}
		}
	}
	for _, h := range r.past {
		if h.Problem != "" {
			if !h.Server.IsZero() && h.Epoch > 0 { // nobody says what its server knew, but it has been
				add(noSlot, h.Server, h.Epoch)
			}
			continue
		}
		slot, _ := h.Place()
		add(slot, h.Server, h.Epoch)
		for _, m := range h.members {
			add(m.Slot, m.ServerID, h.Epoch)
		}
		for _, m := range h.Outcome.Servers { // also who lost its slot and was not yet taken out
			slot, _ := slotOf(h.members, api.ID(m.ID))
			add(cmp.Or(slot, noSlot), api.ID(m.ID), h.Epoch)
		}
	}
	slices.SortFunc(list, func(a, b Server) int { return slices.Compare(a.ServerID[:], b.ServerID[:]) })
	return list
}

// server is what is known of one server.
func (r *recovery) server(slot string, id api.ID, epoch uint64) Server {
	s := Server{Slot: slot, ServerID: id, Epoch: epoch, Archive: find(r.disks, id) != nil, Final: r.seen.final(id) != nil}
	if v := r.alive.of(id); v != nil {
		s.Alive, s.Stopped = true, v.Stopped
	}
	return s
}
