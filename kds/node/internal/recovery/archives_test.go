package recovery

import (
	"context"
	"errors"
	"iter"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// The host supplies garbage of the maximum size as an archive's first record. The search for its epoch terminates, and respects
// cancellation.
func TestTheSearchForAnEpochEnds(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	secrets, err := kds.GenerateSecrets()
	if err != nil {
		t.Fatal(err)
	}
	key, err := secrets.ArchiveKey([32]byte{2})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	i := &inspector{clusterID: api.ID{1}, roots: []*kds.Secrets{secrets}, records: func(string) iter.Seq2[[]byte, error] {
		return func(yield func([]byte, error) bool) {
			cancel()
			yield(make([]byte, file.MaxRecord), nil)
		}
	}}
	if _, err := i.findEpoch(ctx, "", key, [32]byte{2}, archiveRoot{firstEpoch: 1, lastEpoch: maxEpochs}); !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled search: %v, want context.Canceled", err)
	}
	if epoch, err := i.findEpoch(t.Context(), "", key, [32]byte{2}, archiveRoot{firstEpoch: 1, lastEpoch: maxEpochs}); err == nil || epoch != 0 {
		t.Errorf("garbage is of epoch %d, want an error", epoch)
	}
}
