package recovery

import (
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/replay"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// The newest history lists a server without a slot, because the slot was removed. An older history, which may become the source,
// still has that slot. The report must name it, because that state rejects a statement without it.
func TestReportNamesASlotFromAnOlderHistory(t *testing.T) {
	t.Parallel()
	x := raftstore.ServerID{9}
	removed := &History{Server: api.ID{1}, Epoch: 1, members: []state.Member{{Slot: "a", ServerID: api.ID{1}}},
		Outcome: &replay.Outcome{Servers: []raftstore.Member{{ID: x}}}}
	before := &History{Server: api.ID{2}, Epoch: 1, members: []state.Member{{Slot: "b", ServerID: api.ID{2}}, {Slot: "c", ServerID: x}}, Outcome: &replay.Outcome{}}
	for _, list := range [][]*History{{removed, before}, {before, removed}} {
		r := &recovery{histories: list, proofs: &proofs{}, survivors: &Survivors{}}
		servers := r.knownServers()
		if at := slices.IndexFunc(servers, func(s Server) bool { return s.ServerID == api.ID(x) }); at < 0 || servers[at].Slot != "c" || len(servers) != 3 {
			t.Errorf("known servers = %+v, want 3, with the removed one in slot c", servers)
		}
	}
}

// The findings describe three servers: one with an archive, one without, and one that still runs.
func TestFindings(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.startSurvivor(1, 1, 2)
	disk := w.archivedHistory(a, 1, 1, 1)
	shadow := w.archivedHistory(s.id, 1, 1, 1)
	r := w.recoverFromSurvivors(s.addr)
	r.archives, r.openedWithRoots, r.roots = []*History{disk, shadow}, true, rootSets{w.secrets}
	f, err := r.collectFindings(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if !f.Roots {
		t.Error("the findings say that the roots are missing")
	}
	if f.Newest != s.id {
		t.Errorf("newest history = %s, want the survivor %s", f.Newest, s.id)
	}
	if len(f.Histories) != 3 {
		t.Fatalf("%d histories, want 3", len(f.Histories))
	}
	if len(f.Finals) != 0 {
		t.Errorf("%d final checkpoints, want none", len(f.Finals))
	}
	if len(f.Receipts) != 0 {
		t.Errorf("%d receipts, want none", len(f.Receipts))
	}
	if h := f.Histories[2]; !strings.Contains(h.Problem, "its server is running") || shadow.Problem != "" {
		t.Errorf("archive of the live server = %+v, want it set aside in the findings only", h)
	}
	behind := f.Histories[1]
	if behind.Generation != 1 {
		t.Errorf("generation of the older archive = %d, want 1", behind.Generation)
	}
	if behind.HasFinalCheckpoint {
		t.Error("the older archive is reported with a final checkpoint, want none")
	}
	if behind.Refused != "" {
		t.Errorf("the older archive is refused with %q, want it usable", behind.Refused)
	}
	if !strings.Contains(behind.Loss, "is not the newest") {
		t.Errorf("loss of the older archive = %q, want it to say that it is not the newest", behind.Loss)
	}
	if f.Histories[0].Loss != "" {
		t.Errorf("loss of the survivor's history = %q, want none", f.Histories[0].Loss)
	}
	for _, got := range f.Servers {
		want := Server{Slot: "a", ServerID: a, Epoch: 1, Archive: true}
		switch got.ServerID {
		case s.id:
			want = Server{Slot: "b", ServerID: s.id, Epoch: 1, Archive: true, Alive: true}
		case c:
			want = Server{Slot: "c", ServerID: c, Epoch: 1}
		}
		if got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
	r.archives = []*History{{Path: "cut", Problem: "cut", Server: api.ID{8}, Epoch: 2}}
	if f, err = r.collectFindings(t.Context()); err != nil || !slices.Contains(f.Servers, Server{Slot: NoSlot, ServerID: api.ID{8}, Epoch: 2}) {
		t.Errorf("a later epoch of which only a record opens: %+v, %v, want its server listed without a slot", f.Servers, err)
	}
	for epoch, counts := range map[uint64]bool{1: true, 2: true, 3: false} {
		if s := (Server{Epoch: 2}); NeedsFate(s, epoch) != counts {
			t.Errorf("NeedsFate is wrong for a server of epoch 2 and a source of epoch %d, want %t", epoch, counts)
		}
	}
}

// If an archive has a newer signed node policy that revokes a survivor's build, that survivor's history becomes unusable.
func TestExpelledSurvivor(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := w.startSurvivor(1, 1, 2)
	other := image
	other.Version = "2"
	change := w.operatorEntry(1, &api.NodePolicyChange{Parent: 1, Constraints: []string{other.Constraint()}})
	r := w.recoverFromSurvivors(s.addr)
	r.archives, r.openedWithRoots, r.roots = []*History{w.archivedHistory(a, 1, 1, 1), {Problem: "torn"}}, true, rootSets{w.secrets}
	r.survivors.VisitAll(t.Context())
	r.gatherHistories(t.Context())
	if !r.survivors.List[0].hasUsableHistory() {
		t.Fatalf("survivor before the revocation = %+v, want it usable", r.survivors.List[0].History)
	}
	r.archives = append(r.archives, w.historyWithEntries(c, 1, 1, append(w.epochEntries(1, 1), change)))
	r.gatherHistories(t.Context())
	if r.survivors.List[0].hasUsableHistory() || !strings.Contains(r.survivors.List[0].History.Problem, "revoked its code in version 2") {
		t.Errorf("survivor after the revocation = %+v, want it refused by version 2", r.survivors.List[0].History)
	}
}

func TestLogPositionsAreOrderedByTermThenIndex(t *testing.T) {
	t.Parallel()
	e := LogPosition{Index: 5, Term: 5}
	for other, behind := range map[LogPosition]bool{{5, 5}: false, {6, 5}: true, {4, 5}: false, {1, 6}: true, {9, 4}: false} {
		if e.isBehind(other) != behind {
			t.Errorf("%+v behind %+v: %t, want %t", e, other, !behind, behind)
		}
	}
}

// A slot remembers who held it before, and in which order.
func TestSlotRemembersTheOrderOfFormerBoots(t *testing.T) {
	t.Parallel()
	members := []state.Member{{Slot: "x", ServerID: api.ID{7}, Incarnation: 9}, {Slot: "a", ServerID: c, Incarnation: 5, Former: [][32]byte{a, b}}}
	for id, want := range map[api.ID]uint64{a: 3, b: 4, c: 5, self: 0} {
		if slot, incarnation := slotOf(members, id); incarnation != want || (slot == "a") != (want > 0) {
			t.Errorf("server %.4s: incarnation %d of slot %q, want %d of slot a (0 means no slot)", id, incarnation, slot, want)
		}
	}
}
