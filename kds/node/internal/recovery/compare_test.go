package recovery

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/history"
)

// historyOf builds a history with the entries first to last in one term. world determines their content, so different worlds are
// forks. If snapshot is not 0, a snapshot covers the entries up to that index.
func historyOf(t *testing.T, world string, term, first, last, snapshot uint64) *History {
	t.Helper()
	var records []raftstore.Record
	var chain [32]byte
	for i := uint64(1); i <= last; i++ {
		data := fmt.Appendf(nil, "%s %d", world, i)
		if i <= snapshot {
			chain = raftstore.ExtendChain(chain, i, term, data)
		}
		if i >= first {
			records = append(records, raftstore.Record{Kind: raftstore.RecordLog, Index: i, Term: term, Data: data})
		}
	}
	if snapshot > 0 {
		header := append(binary.BigEndian.AppendUint64([]byte("clvsnap2"), snapshot), chain[:]...)
		records = append(records, raftstore.Record{Kind: raftstore.RecordSnapshot, Index: snapshot, End: uint64(len(header)), Term: term},
			raftstore.Record{Kind: raftstore.RecordChunk, Data: header})
	}
	h, err := history.Collect(func(yield func(raftstore.Record, error) bool) {
		for _, r := range records {
			if !yield(r, nil) {
				return
			}
		}
	}, raftstore.Chain{ClusterID: [32]byte{1}, Epoch: 1})
	if err != nil {
		t.Fatal(err)
	}
	return &History{log: h, Epoch: 1}
}

// The newest history has compacted the entries where another one forked from it, but a third history reveals the fork. The
// operators must then accept the loss explicitly.
func TestForkThatAnotherHistoryShows(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		forked *History
		lost   bool
	}{
		"another world": {historyOf(t, "other", 1, 8, 10, 10), true},
		"an old copy":   {historyOf(t, "one", 1, 8, 10, 10), false},
	} {
		list := []*History{historyOf(t, "one", 1, 15, 50, 45), historyOf(t, "one", 1, 1, 20, 0), c.forked}
		for i, a := range list {
			a.Server, a.LastEntry.Index = api.ID{byte(i + 1)}, 50
		}
		newest := compareHistories(list)
		if newest != list[0] || list[1].comparison.relation != history.Behind || list[2].comparison.relation != history.Unknown {
			t.Fatalf("%s: %v, %v, newest %v, want Behind, Unknown and the first server", name, list[1].comparison, list[2].comparison, newest.Server)
		}
		loss := list[0].describeLoss(newest, list)
		if (loss != "") != c.lost {
			t.Errorf("%s: loss of the newest history = %q, want a loss: %t", name, loss, c.lost)
		}
		if c.lost && checkLoss(&api.RecoveryStatement{}, loss) == nil {
			t.Errorf("%s: a statement that accepts no loss passed", name)
		}
	}
}

// An unusable history counts as a loss only if it is newer than the source.
func TestUnusableHistoryIsALossOnlyIfItIsNewer(t *testing.T) {
	t.Parallel()
	source := &History{Server: api.ID{1}, Epoch: 2, LastEntry: LogPosition{Index: 5, Term: 3}}
	for name, x := range map[string]struct {
		other History
		lost  bool
	}{
		"a torn disk":                   {History{Problem: "torn", Epoch: 2}, false},
		"a log that goes on":            {History{Problem: "unread", Epoch: 2, lastUnreplayed: LogPosition{Index: 6, Term: 3}}, true},
		"a log that ends as it does":    {History{Problem: "unread", Epoch: 2, lastUnreplayed: LogPosition{Index: 5, Term: 3}}, false},
		"a longer log, an epoch before": {History{Problem: "unread", Epoch: 1, lastUnreplayed: LogPosition{Index: 9, Term: 9}}, false},
		"a later epoch":                 {History{Problem: "cut", Epoch: 3}, true},
	} {
		if loss := source.describeLoss(source, []*History{source, &x.other}); (loss != "") != x.lost {
			t.Errorf("%s: loss = %q, want a loss: %t", name, loss, x.lost)
		}
	}
}
