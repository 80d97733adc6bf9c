package history

import (
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// A journal that was begun in epoch 2 cannot know what a second restore from a snapshot of epoch 1 has lost.
func TestJournalMustBeAsOldAsTheRestoredSnapshot(t *testing.T) {
	for _, c := range []struct {
		snapshotEpoch, begun uint64
		want                 bool
	}{
		{snapshotEpoch: 1, begun: 1, want: true},
		{snapshotEpoch: 1, begun: 2, want: false},
		{snapshotEpoch: 2, begun: 2, want: true},
		{snapshotEpoch: 2, begun: 3, want: false},
	} {
		cluster := &api.Cluster{Epoch: 3, Losses: []api.LossyRecovery{{Epoch: 3, SourceEpoch: c.snapshotEpoch}}}
		h := &History{Policy: &api.Policy{}, cluster: cluster}
		if got := h.MayCover(govern.Key{}, []journal.Entry{{Epoch: c.begun}}, 3); got != c.want {
			t.Errorf("snapshot of epoch %d, journal begun in epoch %d: MayCover = %t, want %t", c.snapshotEpoch, c.begun, got, c.want)
		}
	}
}
