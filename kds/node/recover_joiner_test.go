package node

import (
	"errors"
	"path/filepath"
	"testing"
	"time"
)

// A boot has the roots and no vote yet when the cluster is lost, and the operators go back to before its admission. It has no place
// in the new epoch, and ends, so that the next boot of its slot can join.
func TestJoinerOfAnEpochThatIsLost(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newLostSite(t)
		l.found("a", "b")
		l.settled()
		old := filepath.Join(t.TempDir(), l.nodes[0].ServerID().String())
		copyDir(t, archiveDir(l.nodes[0]), old)
		cfg := l.config("c", l.launch("machine-c", nodeImage))
		cfg.Join = cfg.Join[:1]
		n, err := New(cfg)
		if err != nil {
			t.Fatal(err)
		}
		l.net.partition(&running{Node: n}) // so it never catches up
		joiner := l.runNode(n)
		poll(t, "the joiner has the roots", func() bool { return n.replica.store.Load() != nil })

		dead := l.crash()
		r := l.recovery(dead)
		r.Archives = []string{old}
		cfg = l.recoverConfig("a", r)
		cfg.PeerListen = dead[0].cfg.PeerListen
		l.awaitReady(l.run(cfg))
		select {
		case err := <-joiner.done:
			if !errors.Is(err, ErrJoin) {
				t.Errorf("it ended with %v", err)
			}
		case <-time.After(patience):
			t.Error("it goes on to ask")
		}
		l.awaitReady(l.run(l.config("c", l.launch("machine-c", nodeImage))))
	})
}
