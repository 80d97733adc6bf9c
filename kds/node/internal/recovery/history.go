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

// The kinds of a History.
const (
	KindArchive = "archive" // a disk
	KindAlive   = "alive"   // the memory of a running server
	KindStopped = "stopped" // the memory of a server that has stopped permanently; this kind proves the stop
)

// History is the log of one old server, from its disk or its memory.
type History struct {
	Path    string // as the host named it
	Kind    string
	Problem string // why it is unusable; then only Path, Kind, Epoch, Server and unreplayedEnd are set

	Epoch          uint64 // the epoch with which a record decrypted; otherwise 0
	Server         api.ID // zero if no record could be decrypted
	encryptedUnder api.ID // id of the root secret with which this enclave decrypted the archive; otherwise zero
	unreplayedEnd  End    // the end of a log that this build can decrypt but not replay; otherwise zero

	Outcome         *replay.Outcome
	members         []state.Member // slots of the state
	Begin, Sequence uint64         // numbers of the first and the last record
	Head            api.ID         // hash of the last record
	Torn            string         // why the archive could not be read to its end; otherwise empty
	End             End
	log             *history.History // nil once it has been compared

	// Results of the comparison with the other histories.
	comparison comparison // with the newest
	forkedFrom api.ID     // the server of a history with other committed entries; else zero
	Verdict    string     // the comparison as text
	Generation uint64     // the newest root generation that this enclave or the survivor holds for this history, or 0
	Final      bool       // this server's signed final checkpoint has been shown
	Refused    string     // why it cannot be the source, which is the history that the new epoch continues
	Leaves     string     // describes the entries that this history leaves behind (loses) if it is the source
	Admit      uint64     // sequence number for a statement that allows this build; 0 if the history's policy already allows it
}

// End is the last entry of a log. Logs are compared by it, as in an election.
type End struct{ Index, Term uint64 }

func (e End) isBehind(other End) bool {
	return e.Term < other.Term || (e.Term == other.Term && e.Index < other.Index)
}

// markUnusable keeps only the facts that the history still proves: its epoch, its server, and the end of its log.
func (h *History) markUnusable(why error) {
	*h = History{
		Path:          h.Path,
		Kind:          h.Kind,
		Problem:       frame.Printable(why.Error()),
		Epoch:         h.Epoch,
		Server:        h.Server,
		unreplayedEnd: h.unreplayedEnd,
	}
}

// replayLog rebuilds the state from the log.
func (h *History) replayLog(clusterID api.ID) error {
	index, term := h.log.Last()
	end := End{index, term}
	o, err := replay.Of(h.log, clusterID)
	if errors.Is(err, replay.ErrUnread) {
		h.unreplayedEnd = end
	}
	if err != nil {
		return err
	}
	h.Outcome = o
	h.members = o.Machine.View().Members
	h.End = end
	h.Begin = h.log.Begin
	h.Sequence = h.log.Sequence
	h.Head = h.log.Head
	if h.log.Torn != nil {
		h.Torn = frame.Printable(h.log.Torn.Error())
	}
	return nil
}

// Place returns the server's slot (its node's stable name) and incarnation (the number of its boot in that slot), according
// to its own history. The slot is empty if the history does not list the server.
func (h *History) Place() (slot string, incarnation uint64) {
	return slotOf(h.members, h.Server)
}

// hasDroppedServer reports whether a server has lost its slot in this history, and has left its configuration.
func (h *History) hasDroppedServer(id api.ID) bool {
	former := slices.ContainsFunc(h.members, func(m state.Member) bool { return slices.Contains(m.Former, [32]byte(id)) })
	lostSlot := former || slices.Contains(h.Outcome.Machine.View().Removed, [32]byte(id))
	return lostSlot && !h.Outcome.Has(raftstore.ServerID(id))
}

// slotOf returns the slot and incarnation of a current or former boot. The slot is empty if no member lists the boot.
func slotOf(members []state.Member, id api.ID) (slot string, incarnation uint64) {
	for _, m := range members {
		if m.ServerID == [32]byte(id) {
			return m.Slot, m.Incarnation
		}
		if k := slices.Index(m.Former, [32]byte(id)); k >= 0 {
			newerBoots := uint64(len(m.Former) - k) // Former lists the oldest boot first
			return m.Slot, m.Incarnation - newerBoots
		}
	}
	return "", 0
}

// findHistory returns the usable history of a server, or nil.
func findHistory(list []*History, id api.ID) *History {
	for _, h := range list {
		if h.Problem == "" && h.Server == id {
			return h
		}
	}
	return nil
}
