package tiles

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A publisher stops after it has written a new epoch's head, but before it updates the file "latest". Its next round updates
// that file.
func TestLatestAfterAnInterruption(t *testing.T) {
	l := (&log{}).growTo(t, "", 50)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: l})
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	recovered := &fakeNode{t: t, epoch: 2, log: l.copyPrefix(40).growTo(t, "epoch 2", 45)}
	mustPublish(t, p, recovered)
	if err := os.WriteFile(filepath.Join(p.Dir, latestFile), []byte("epoch-1\n"), 0o600); err != nil { // the last write has not happened
		t.Fatal(err)
	}
	done := mustPublish(t, p, recovered)
	if now := mustLook(t, watcherOf(t, p), seen.Note); now.Epoch != done.Epoch {
		t.Errorf("the publisher says that epoch %d is published. A watcher sees epoch %d, and nothing of the 10 lost leaves", done.Epoch, now.Epoch)
	}
}

// A watcher counts the lost leaves of epochs that it has not seen, and each leaf once.
func TestWatcherMissesEpochs(t *testing.T) {
	first := (&log{}).growTo(t, "", 50)
	p := newPublisher(t)
	mustPublish(t, p, &fakeNode{t: t, epoch: 1, log: first})
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	second := first.copyPrefix(45).growTo(t, "epoch 2", 60)
	mustPublish(t, p, &fakeNode{t: t, epoch: 2, log: second})
	mustPublish(t, p, &fakeNode{t: t, epoch: 4, log: second.copyPrefix(55).growTo(t, "epoch 4", 58)}) // epoch 3 was never published
	mustPublish(t, p, &fakeNode{t: t, epoch: 5, log: first.copyPrefix(40).growTo(t, "epoch 5", 42)})
	want := Recovered{From: 1, Kept: 40, Lost: 10, LostBetween: 15 + 3}
	if got := mustLook(t, watcherOf(t, p), seen.Note).Recovered; got == nil || *got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
