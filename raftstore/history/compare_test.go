package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/claviger/claviger/raftstore"
)

// logOf returns an uncompacted log with one entry for each given term. An entry's data depends on name and its index.
func logOf(name string, terms ...uint64) *History {
	h := &History{Chain: raftstore.Chain{ClusterID: [32]byte{1}, Epoch: 1}}
	for i, term := range terms {
		e := Entry{Index: uint64(i) + 1, Term: term, Data: fmt.Appendf(nil, "%s %d", name, i)}
		if i%5 == 2 {
			e.Type, e.Data = Noop, nil
		}
		h.Entries = append(h.Entries, e)
	}
	return h
}

// compactHistory returns a copy of h with a snapshot up to index. Its log keeps the last trailing entries that the snapshot covers.
func compactHistory(h *History, index, trailing uint64) *History {
	out := *h
	var chain [32]byte
	s := &Snapshot{Index: index, Term: h.Entries[index-1].Term}
	for _, e := range h.Entries[:index] {
		if e.Type == Command {
			chain = raftstore.ExtendChain(chain, e.Index, e.Term, e.Data)
			s.applied = e.Index
		}
	}
	s.chain = chain
	s.Data = append([]byte("clvsnap2"), binary.BigEndian.AppendUint64(nil, s.applied)...)
	s.Data = append(s.Data, chain[:]...)
	out.Snapshot, out.Entries = s, h.Entries[index-min(trailing, index):]
	return &out
}

// Compare classifies two histories. Each expected Pair is {older, newer, relation, last index known to agree, first index known to
// differ}. In the first two fields, 0 is a and 1 is b. A snapshot covers only committed entries, so a conflict with the older history's
// snapshot is a fork, while a conflict with its later entries may be an ordinary divergence.
func TestRelations(t *testing.T) {
	t.Parallel()
	base := logOf("a", 1, 1, 1, 2, 2, 2, 2, 2)
	epoch2 := logOf("a", 1, 1, 1)
	epoch2.Chain.Epoch = 2
	cluster2 := logOf("a", 1, 1, 1)
	cluster2.Chain.ClusterID = [32]byte{2}
	for name, c := range map[string]struct {
		a, b *History
		want Pair
	}{
		"the same":                           {base, logOf("a", 1, 1, 1, 2, 2, 2, 2, 2), Pair{0, 1, Equal, 8, 0}},
		"a prefix":                           {base, logOf("a", 1, 1, 1, 2, 2), Pair{1, 0, Behind, 5, 0}},
		"a suffix of a lower term":           {logOf("a", 1, 1, 1, 1, 1), base, Pair{0, 1, Diverged, 3, 4}},
		"a longer one of a lower term":       {logOf("a", 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1), base, Pair{0, 1, Diverged, 3, 4}},
		"from the beginning":                 {logOf("a", 1, 1), logOf("b", 2, 2, 2), Pair{0, 1, Diverged, 0, 1}},
		"same place, other content":          {base, logOf("b", 1, 1, 1, 2, 2, 2, 2, 2), Pair{0, 1, Forked, 0, 1}},
		"same place, other content, shorter": {logOf("b", 1, 1, 1, 2), base, Pair{0, 1, Forked, 0, 1}},
		"compacted, the same":                {compactHistory(base, 6, 0), base, Pair{0, 1, Equal, 8, 0}},
		"both compacted":                     {compactHistory(base, 6, 0), compactHistory(base, 4, 0), Pair{0, 1, Equal, 8, 0}},
		"compacted beyond the other":         {compactHistory(base, 6, 0), logOf("a", 1, 1, 1, 2), Pair{1, 0, Unknown, 0, 0}},
		"compacted, with trailing entries":   {compactHistory(base, 6, 4), logOf("a", 1, 1, 1, 2), Pair{1, 0, Behind, 4, 0}},
		"a state of another history":         {compactHistory(logOf("b", 1, 1, 1, 2, 2, 2, 2, 2), 6, 0), base, Pair{0, 1, Forked, 0, 6}},
		"parted right behind its state":      {compactHistory(logOf("a", 1, 1, 1, 1, 1), 3, 0), base, Pair{0, 1, Diverged, 3, 4}},
		"a committed end that is gone":       {compactHistory(logOf("a", 1, 1, 1, 1, 1, 1), 5, 3), base, Pair{0, 1, Forked, 3, 4}},
		"the end of a state is gone":         {compactHistory(logOf("a", 1, 1, 1, 1), 4, 0), base, Pair{0, 1, Forked, 0, 4}},
		"committed beyond the newer's end":   {compactHistory(logOf("a", 1, 1, 1, 1, 1, 1), 6, 0), logOf("a", 1, 1, 2), Pair{0, 1, Forked, 0, 0}},
		"an old end under the newer's state": {logOf("a", 1, 1, 1, 1, 1, 1), compactHistory(base, 6, 0), Pair{0, 1, Diverged, 0, 6}},
		"parted somewhere under both states": {compactHistory(logOf("a", 1, 1, 1, 1), 2, 0), compactHistory(base, 4, 0), Pair{0, 1, Unknown, 0, 4}},
		"another epoch":                      {base, epoch2, Pair{0, 1, Unrelated, 0, 0}},
		"another cluster":                    {base, cluster2, Pair{1, 0, Unrelated, 0, 0}},
	} {
		got := Compare([]*History{c.a, c.b})
		if len(got.Pairs) != 1 || got.Pairs[0] != c.want || compareRecency([]*History{c.a, c.b}[got.Newest], []*History{c.a, c.b}[c.want.Newer]) != 0 {
			t.Errorf("%s: %+v, newest %d, want %+v", name, got.Pairs, got.Newest, c.want)
		}
	}
	if got := Compare([]*History{epoch2, epoch2}); got.Newest != 0 {
		t.Errorf("of two that are equal: %+v", got)
	}
	if got := Compare(nil); got.Newest != -1 || got.Pairs != nil {
		t.Errorf("of nothing: %+v", got)
	}
}

// Compare never recommends a history that cannot be replayed, but does report where that history is ahead.
func TestIncompleteIsNotNewest(t *testing.T) {
	t.Parallel()
	cut := logOf("a", 1, 1, 1, 2, 2, 2)
	cut.Entries = cut.Entries[3:]
	if !errors.Is(cut.Complete(), ErrIncomplete) || !errors.Is((&History{}).Complete(), ErrIncomplete) {
		t.Fatal("Complete of a truncated or empty history did not return ErrIncomplete")
	}
	got := Compare([]*History{logOf("a", 1, 1), cut, logOf("a", 1, 1, 1, 2), {}})
	if got.Newest != 2 {
		t.Errorf("Compare = %+v, want history 2 as the newest", got)
	}
	for _, p := range got.Pairs {
		if p.Older == 2 && p.Newer == 1 && p != (Pair{2, 1, Behind, 4, 0}) {
			t.Errorf("pair = %+v, want Behind with agreement up to index 4", p)
		}
	}
	if got := Compare([]*History{cut, {}}); got.Newest != -1 {
		t.Errorf("Compare of incomplete histories = %+v, want no newest one", got)
	}
	if _, err := cut.Replay(nil); !errors.Is(err, ErrIncomplete) {
		t.Errorf("replayed: %v", err)
	}
}

// Two random Raft logs are compacted at random indexes. Compare must report the relation that the full logs have, or Unknown.
func TestPropertyRelations(t *testing.T) {
	t.Parallel()
	seen := map[Relation]int{}
	rapid.Check(t, func(rt *rapid.T) {
		grow := func(terms []uint64, n int, least uint64) []uint64 {
			for range n {
				if k := len(terms); k > 0 {
					least = max(least, terms[k-1])
				}
				terms = append(terms, least+uint64(rapid.SampledFrom([]int{0, 0, 0, 2}).Draw(rt, "rise")))
			}
			return terms
		}
		common := grow(nil, rapid.IntRange(1, 12).Draw(rt, "common"), 1)
		fork := common[len(common)-1]
		// After the common part, diverging logs use even and odd terms respectively, so that they share no leader.
		one := grow(slices.Clone(common), rapid.IntRange(0, 6).Draw(rt, "one"), fork+1)
		two := slices.Clone(common)
		if n := rapid.IntRange(0, 6).Draw(rt, "two"); n > 0 {
			two = grow(append(two, fork), n-1, fork)
			if rapid.Bool().Draw(rt, "extends") {
				two = append(slices.Clone(one), grow(one, n, 1)[len(one):]...)
			}
		}
		shrink := func(h *History) *History {
			n := uint64(len(h.Entries))
			if at := rapid.Uint64Range(0, n).Draw(rt, "snapshot"); at > 0 {
				return compactHistory(h, at, rapid.Uint64Range(0, at).Draw(rt, "trailing"))
			}
			return h
		}
		a, b := shrink(byTerm(one)), shrink(byTerm(two))
		p := Compare([]*History{a, b}).Pairs[0]
		logs, hs := [][]uint64{one, two}, []*History{a, b}
		older, newer := logs[p.Older], logs[p.Newer]
		agree := 0
		for agree < min(len(older), len(newer)) && older[agree] == newer[agree] {
			agree++
		}
		seen[p.Relation]++
		want := Diverged
		committed := uint64(0)
		if s := hs[p.Older].Snapshot; s != nil {
			committed = s.Index
		}
		switch {
		case agree == len(older) && agree == len(newer):
			want = Equal
		case agree == len(older):
			want = Behind
		case committed > uint64(agree):
			want = Forked
		}
		if p.Relation != want && p.Relation != Unknown {
			rt.Fatalf("%v of %d, %v of %d: %+v, want %s", older, committed, newer, agree, p, want)
		}
		if p.Agree > uint64(agree) {
			rt.Fatalf("Compare = %+v, want Agree to be at most %d", p, agree)
		}
		if p.Part != 0 && p.Part <= uint64(agree) {
			rt.Fatalf("Compare = %+v, want Part to be zero or above %d", p, agree)
		}
	})
	if seen[Behind] == 0 || seen[Diverged] == 0 { // the rarer ones are in TestRelations
		t.Errorf("the property was not tried on all: %v", seen)
	}
	t.Log(seen)
}

// byTerm is a log whose data is decided by index and term, as raft's is.
func byTerm(terms []uint64) *History {
	h := logOf("x", terms...)
	for i := range h.Entries {
		if e := &h.Entries[i]; e.Type == Command {
			e.Data = fmt.Appendf(nil, "%d of %d", e.Index, e.Term)
		}
	}
	return h
}

func makeRecord(kind raftstore.RecordKind, index, end, term uint64, data string) raftstore.Record {
	return raftstore.Record{Kind: kind, Index: index, End: end, Term: term, Data: []byte(data)}
}

// The builder refuses sequences of records that no store writes, even though they are authentic.
func TestInconsistentRecords(t *testing.T) {
	t.Parallel()
	const l, d, term, vote, snap, chunk = raftstore.RecordLog, raftstore.RecordDelete, raftstore.RecordTerm, raftstore.RecordVote, raftstore.RecordSnapshot, raftstore.RecordChunk
	header := string(compactHistory(logOf("a", 1, 1), 2, 0).Snapshot.Data)
	size := uint64(len(header))
	good := []raftstore.Record{
		makeRecord(term, 0, 0, 1, ""), makeRecord(vote, 0, 0, 1, "me"), makeRecord(vote, 0, 0, 1, "me"), makeRecord(l, 1, 0, 1, "a"), makeRecord(l, 2, 0, 1, "b"), makeRecord(l, 3, 0, 2, "c"),
		makeRecord(l, 2, 0, 2, "told again"), makeRecord(snap, 1, size+3, 1, "conf"), makeRecord(chunk, 0, 0, 0, header[:10]), makeRecord(l, 3, 0, 2, "d"),
		makeRecord(raftstore.RecordCheckpoint, 9, 0, 0, ""), makeRecord(snap, 2, size, 2, "conf"), makeRecord(chunk, 0, 0, 0, header), makeRecord(d, 1, 1, 0, ""),
	}
	add := func(records []raftstore.Record) (*builder, error) {
		b := &builder{}
		for i := range records {
			if err := b.addRecord(&records[i]); err != nil {
				return b, err
			}
		}
		return b, nil
	}
	b, err := add(good)
	if err != nil {
		t.Fatalf("add consistent records: %v", err)
	}
	if len(b.h.Entries) != 2 {
		t.Fatalf("entries = %+v, want 2", b.h.Entries)
	}
	if string(b.h.Entries[0].Data) != "told again" {
		t.Fatalf("first entry = %q, want %q", b.h.Entries[0].Data, "told again")
	}
	if b.h.Snapshot.Index != 2 {
		t.Fatalf("snapshot index = %d, want 2", b.h.Snapshot.Index)
	}
	if want := len("told again") + 1; b.logSize != want {
		t.Fatalf("log size = %d, want %d", b.logSize, want)
	}
	for name, r := range map[string]raftstore.Record{
		"told again with no term":    makeRecord(l, 2, 0, 0, ""),
		"told again as another":      makeRecord(l, 2, 0, 2, "another"),
		"a gap":                      makeRecord(l, 6, 0, 2, ""),
		"before the beginning":       makeRecord(l, 1, 0, 2, ""),
		"index zero":                 makeRecord(l, 0, 0, 2, ""),
		"a falling term in the log":  makeRecord(l, 4, 0, 1, ""),
		"term zero in the log":       makeRecord(l, 4, 0, 0, ""),
		"a falling term":             makeRecord(term, 0, 0, 0, ""),
		"a vote of before":           makeRecord(vote, 0, 0, 0, "x"),
		"deleting backwards":         makeRecord(d, 3, 2, 0, ""),
		"deleting from zero":         makeRecord(d, 0, 2, 0, ""),
		"a chunk of nothing":         makeRecord(chunk, 0, 0, 0, "x"),
		"an endless snapshot":        makeRecord(snap, 3, uint64(raftstore.SnapshotLimit())+1, 2, ""),
		"a snapshot without header":  makeRecord(snap, 3, size-1, 2, ""),
		"a snapshot of no entry":     makeRecord(snap, 0, size, 2, ""),
		"an unknown kind":            makeRecord(99, 1, 1, 1, ""),
		"the last index there is":    makeRecord(l, 1<<64-1, 0, 3, ""),
		"a snapshot without a chunk": makeRecord(snap, 3, 0, 2, ""),
	} {
		b, err := add(append(slices.Clone(good), r))
		if !errors.Is(err, ErrRecords) || len(b.h.Entries) != 2 || string(b.h.Entries[1].Data) != "d" {
			t.Errorf("%s: error %v, entries %v; want ErrRecords and unchanged entries", name, err, b.h.Entries)
		}
	}
	for name, more := range map[string][]raftstore.Record{
		"an older snapshot":    {makeRecord(snap, 1, size, 1, ""), makeRecord(chunk, 0, 0, 0, header)},
		"another header":       {makeRecord(snap, 3, size, 2, ""), makeRecord(chunk, 0, 0, 0, "x"+header[1:])},
		"a header of later":    {makeRecord(snap, 3, size, 2, ""), makeRecord(chunk, 0, 0, 0, header[:9]+"\xff"+header[10:])},
		"a chunk too long":     {makeRecord(snap, 3, size, 2, ""), makeRecord(chunk, 0, 0, 0, header+"x")},
		"an empty chunk":       {makeRecord(snap, 3, size, 2, ""), makeRecord(chunk, 0, 0, 0, "")},
		"deleting the middle":  {makeRecord(l, 4, 0, 2, ""), makeRecord(d, 3, 3, 0, "")},
		"a log that is no log": {makeRecord(d, 2, 3, 0, ""), makeRecord(l, 7, 0, 2, ""), makeRecord(l, 9, 0, 2, "")},
	} {
		if _, err := add(append(slices.Clone(good), more...)); !errors.Is(err, ErrRecords) {
			t.Errorf("%s: %v; want ErrRecords", name, err)
		}
	}
	if r := makeRecord(snap, 3, uint64(raftstore.SnapshotLimit()), 2, ""); b.addRecord(&r) != nil {
		t.Error("a snapshot of exactly the maximum size was refused")
	}
	b = &builder{logSize: MaxLog - 1}
	if r := makeRecord(l, 1, 0, 1, "x"); b.addRecord(&r) != nil {
		t.Error("a log of exactly MaxLog bytes was refused")
	}
	if r := makeRecord(l, 2, 0, 1, "x"); !errors.Is(b.addRecord(&r), ErrRecords) {
		t.Error("a log above MaxLog did not give ErrRecords")
	}
	b = &builder{h: History{Entries: make([]Entry, MaxEntries)}}
	b.h.Entries[0].Index = 1
	if r := makeRecord(l, MaxEntries+1, 0, 1, "x"); !errors.Is(b.addRecord(&r), ErrRecords) {
		t.Error("more than MaxEntries entries did not give ErrRecords")
	}
}

// A follower received a snapshot, and its archive ends before the superseded log was deleted. The builder drops a log that ends before
// the snapshot or contradicts it. A log that begins after a gap is kept, but the history is then incomplete.
func TestLogSupersededBySnapshotIsDropped(t *testing.T) {
	t.Parallel()
	snapshot := compactHistory(logOf("a", 1, 1, 1, 2, 2, 2), 5, 0).Snapshot // ends at index 5 of term 2
	for name, c := range map[string]struct {
		log  *History
		keep int // how many entries must remain
	}{
		"shorter than the snapshot": {logOf("b", 1, 1, 1), 0},
		"of another term there":     {logOf("b", 1, 1, 1, 1, 1, 1, 1), 0},
		"the same":                  {logOf("a", 1, 1, 1, 2, 2, 2), 6},
		"up to its end":             {logOf("a", 1, 1, 1, 2, 2), 5},
		"from its end on":           {&History{Entries: logOf("a", 1, 1, 1, 2, 2, 2).Entries[4:]}, 2},
		"behind it":                 {&History{Entries: logOf("a", 1, 1, 1, 2, 2, 2, 3).Entries[5:]}, 2},
		"behind it, of a lost term": {&History{Entries: logOf("a", 1, 1, 1, 1, 1, 1).Entries[5:]}, 0},
		"far behind it":             {&History{Entries: logOf("a", 1, 1, 1, 2, 2, 2, 3).Entries[6:]}, 1},
	} {
		b := &builder{h: History{Snapshot: snapshot, Entries: c.log.Entries}}
		h := b.finish()
		if len(h.Entries) != c.keep || (h.Complete() == nil) == (name == "far behind it") {
			t.Errorf("%s: %d entries are kept, %v", name, len(h.Entries), h.Complete())
		}
	}
}

// FuzzBuilder feeds the builder arbitrary authentic records. Its log must keep consecutive indexes, terms that never fall, and a correct
// size.
func FuzzBuilder(f *testing.F) {
	f.Add([]byte{1, 1, 1, 1, 2, 1, 1, 3, 2, 2, 1, 2})
	f.Add([]byte{3, 1, 1, 4, 1, 1, 1, 1, 1, 5, 1, 1, 6, 48, 0, 1, 2, 1, 2, 1, 1})
	f.Fuzz(func(t *testing.T, plan []byte) {
		b := &builder{}
		for ; len(plan) >= 3; plan = plan[3:] {
			r := makeRecord(raftstore.RecordKind(plan[0]%9), uint64(plan[1]%12), uint64(plan[2]%60), uint64(plan[2]%7), "")
			if r.Kind == raftstore.RecordDelete {
				r.End = uint64(plan[2] % 12)
			}
			r.Data = make([]byte, plan[1]%64)
			copy(r.Data, "clvsnap2")
			if b.addRecord(&r) != nil {
				break
			}
		}
		size := 0
		for i, e := range b.h.Entries {
			size += len(e.Data)
			if i > 0 && (e.Index != b.h.Entries[i-1].Index+1 || e.Term < b.h.Entries[i-1].Term) {
				t.Fatalf("entry %d of %+v", i, b.h.Entries)
			}
		}
		if size != b.logSize {
			t.Fatalf("%d bytes are counted as %d", size, b.logSize)
		}
		h := b.finish()
		Compare([]*History{h, h, logOf("a", 1, 2, 3)})
	})
}
