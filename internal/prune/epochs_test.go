package prune

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// A node boots three times in epoch 1 and six times in epoch 2, and prunes each time. It keeps the last two archives of epoch 1 (boots 2
// and 3), two spare ones (7 and 8), and the current one (9).
func TestLastArchivesOfAnEndedEpochAreKept(t *testing.T) {
	t.Parallel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var running api.ID
	var epoch uint64
	node := Node{Data: t.TempDir(), ReadMembers: func(context.Context) (api.Cluster, error) {
		return api.Cluster{Epoch: epoch, Members: []api.Member{{Slot: "a", ServerID: running, Voter: true}}, Voters: []api.ID{running}}, nil
	}}
	for boot, bootEpoch := range []uint64{1, 1, 1, 2, 2, 2, 2, 2, 2} {
		epoch = bootEpoch
		running = api.ID{byte(boot + 1)}
		dir := filepath.Join(node.Data, running.String())
		segment := filepath.Join(dir, "00000001.records")
		written := time.Unix(int64(1000+boot), 0)
		must(os.Mkdir(dir, 0o700))
		must(os.WriteFile(segment, []byte("records"), 0o600))
		must(os.Chtimes(segment, written, written))
		must(os.Chtimes(dir, written, written))
		must(node.NoteEpoch(t.Context()))
		_, err := node.Prune(t.Context())
		must(err)
	}

	left, err := Survey(node.Data)
	must(err)
	var boots []byte
	for _, a := range left {
		boots = append(boots, a.Name.Server[0])
	}
	slices.Sort(boots)
	if want := []byte{2, 3, 7, 8, 9}; !slices.Equal(boots, want) {
		t.Errorf("the archives of boots %v are left, want %v", boots, want)
	}
}
