package recovery

import (
	"errors"
	"slices"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/node/internal/replay"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

// What a History comes from.
const (
	KindArchive = "archive" // a disk
	KindAlive   = "alive"   // the memory of a server that lives
	KindStopped = "stopped" // the memory of a server that has stopped for good, which counts as proof
)

// History is what one old server has left, on its disk or in its memory.
type History struct {
	Path    string // as the host named it
	Kind    string
	Problem string // why nothing in it can be used; of the rest, only the next three count then

	Epoch  uint64 // under which a record opened; 0 if none did
	Server api.ID // whose it is, if one did
	root   api.ID // id of the root under which an archive opened here; else zero
	unread End    // of a log that opened and does not replay here; else zero

	Outcome         *replay.Outcome
	members         []state.Member // slots of the state
	Begin, Sequence uint64         // numbers of the first and the last record
	Head            api.ID         // hash of the last
	Torn            string
	End             End
	log             *history.History // nil once it has been compared

	// What is said of it beside the others.
	comparison comparison // with the newest
	forked     api.ID     // another history's server, if what both hold as committed differs; else zero
	Verdict    string     // comparison, in words
	Generation uint64     // newest root generation that is held for it, here or by the survivor; 0: none is
	Final      bool       // this server's signed final checkpoint has been shown
	Refused    string     // why it cannot be the source
	Leaves     string     // what is lost if it is the source
	Admit      uint64     // sequence number of a statement that lets in this build, if its policy does not name it; else zero
}

// End is what an election compares.
type End struct{ Index, Term uint64 }

func (e End) behind(other End) bool {
	return e.Term < other.Term || e.Term == other.Term && e.Index < other.Index
}

// unusable leaves of a history what it proves all the same: that its epoch was,
// its server, and how far its log goes.
func (h *History) unusable(why error) {
	*h = History{Path: h.Path, Kind: h.Kind, Problem: frame.Printable(why.Error()), Epoch: h.Epoch, Server: h.Server, unread: h.unread}
}

// replay rebuilds the state from the log.
func (h *History) replay(clusterID api.ID) error {
	index, term := h.log.Last()
	end := End{index, term}
	o, err := replay.Of(h.log, clusterID)
	if errors.Is(err, replay.ErrUnread) {
		h.unread = end
	}
	if err != nil {
		return err
	}
	h.Outcome, h.members, h.End = o, o.Machine.View().Members, end
	h.Begin, h.Sequence, h.Head = h.log.Begin, h.log.Sequence, h.log.Head
	if h.log.Torn != nil {
		h.Torn = frame.Printable(h.log.Torn.Error())
	}
	return nil
}

// Place is the slot of the server, by the state in its history; empty if that names none.
func (h *History) Place() (slot string, incarnation uint64) {
	return slotOf(h.members, h.Server)
}

// outlived reports whether a server has lost its slot in this history, and has left its configuration.
func (h *History) outlived(id api.ID) bool {
	former := slices.ContainsFunc(h.members, func(m state.Member) bool { return slices.Contains(m.Former, [32]byte(id)) })
	return (former || slices.Contains(h.Outcome.Machine.View().Removed, [32]byte(id))) && !h.Outcome.Has(raftstore.ServerID(id))
}

func slotOf(members []state.Member, id api.ID) (slot string, incarnation uint64) {
	for _, m := range members {
		if m.ServerID == [32]byte(id) {
			return m.Slot, m.Incarnation
		}
		if k := slices.Index(m.Former, [32]byte(id)); k >= 0 {
			return m.Slot, m.Incarnation - uint64(len(m.Former)-k)
		}
	}
	return "", 0
}

func find(list []*History, id api.ID) *History {
	for _, h := range list {
		if h.Problem == "" && h.Server == id {
			return h
		}
	}
	return nil
}
