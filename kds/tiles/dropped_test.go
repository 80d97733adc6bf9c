package tiles

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestPublishingAfterNodesHaveDroppedLeaves(t *testing.T) {
	t.Parallel()
	node, p := &fakeNode{t: t, epoch: 1, log: (&log{}).growTo(t, "", 700)}, newPublisher(t)
	p.Witnesses = policyOf(t, 1, newWitness(t, "w"))
	mustPublish(t, p, node)
	seen := mustLook(t, watcherOf(t, p), api.LogHead{})
	node.from = 600
	node.log.growTo(t, "", 900)
	if done := mustPublish(t, p, node); done.Witnessed != 1 || mustLook(t, watcherOf(t, p), seen.Note).New != 200 {
		t.Errorf("after the drop: got %+v, want one witness and 200 new leaves", done)
	}
	for _, fork := range []struct {
		at, size int
		proved   bool
	}{{650, 1000, true}, {100, 800, true}, {100, 1000, false}} {
		_, err := p.Publish(t.Context(), []Node{&fakeNode{t: t, epoch: 1, from: 600, log: node.log.copyPrefix(fork.at).growTo(t, "copy", fork.size)}})
		_, unsaved := os.Stat(filepath.Join(p.Dir, "unproven-fork-1-900.txt"))
		_, proved := errors.AsType[*ForkError](err)
		if err == nil {
			t.Errorf("fork %+v was published, want an error", fork)
		}
		if proved != fork.proved {
			t.Errorf("fork %+v: got %v, want a ForkError: %t", fork, err, fork.proved)
		}
		if !proved && unsaved != nil {
			t.Errorf("the unproven fork %+v was not saved: %v", fork, unsaved)
		}
	}
	if _, err := newPublisher(t).Publish(t.Context(), []Node{node}); !errors.Is(err, ErrLeaves) || !strings.Contains(err.Error(), "leaves_mib") {
		t.Errorf("an empty folder: got %v, want ErrLeaves that mentions leaves_mib", err)
	}
	node.epoch, node.log = 2, node.log.copyPrefix(850).growTo(t, "recovered", 950)
	if done := mustPublish(t, p, node); done.Size != 950 {
		t.Errorf("after a recovery: got %+v, want 950 leaves", done)
	}
}

func TestOneNodeWithWrongOldLeavesCannotStopPublishing(t *testing.T) {
	t.Parallel()
	node, p := &fakeNode{t: t, epoch: 1, log: (&log{}).growTo(t, "", 70)}, newPublisher(t)
	mustPublish(t, p, node)
	node.epoch, node.from = 2, 60
	node.log.growTo(t, "", 90)
	liar := &fakeNode{t: t, epoch: 2, log: node.log, lies: true}
	if done, err := p.Publish(t.Context(), []Node{node, liar, node}); err != nil || done.Size != 90 {
		t.Errorf("after a recovery: got %+v, %v; want 90 leaves", done, err)
	}
}
