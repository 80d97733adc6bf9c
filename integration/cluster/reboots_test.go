package cluster

import (
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

var (
	rebootCount = flag.Int("reboots", 2, "how often all nodes restart; up to about 80, or the join key is used up")
	rebootApart = flag.Duration("reboots.apart", 0, "the longest time between the first and the last signal")
	rebootAway  = flag.Duration("reboots.away", 0, "the longest time for which a stopped node stays away")
)

// TestRebootsOfAllNodes sends SIGTERM to all three nodes, and starts each again when it has exited, sometimes on a new machine. No call
// of a sealing program may fail, and the operator's key is deleted after the setup.
func TestRebootsOfAllNodes(t *testing.T) {
	testtier.Long(t)
	shelltest.NeedPrograms(t, "ssh-keygen")
	c := newCloudCluster(t, "a", "b", "c")
	pin := c.createSealingPolicy()
	c.submitStatement(c.signAllowances(1)[0])
	c.assignNewMachine("a", "join_key: join.key") // its first configuration has no addresses to join
	if err := os.Remove(filepath.Join(c.Dir, "operator.key")); err != nil {
		t.Fatal(err)
	}
	load := startWaveLoad(t, c.sealingCallers(pin))

	random := rand.New(rand.NewPCG(*waveSeed, 1))
	var longestStop time.Duration
	for round := range *rebootCount {
		longestStop = max(longestStop, c.rebootAll(random))
		c.AwaitVoters(3)
		load.awaitNewCalls()
		if err := load.firstFailure(); err != nil {
			t.Fatalf("round %d: %v", round+1, err)
		}
	}
	load.stop()

	status := c.queryStatus()
	t.Logf("%d restarts of all nodes, with %d moves; the longest stop took %v\n%s",
		*rebootCount, status.Moves.Count, longestStop.Round(time.Millisecond), load.summary())
	if err := load.firstFailure(); err != nil || status.Epoch != 1 {
		t.Errorf("the epoch is %d, want 1; first failure: %v", status.Epoch, err)
	}
}

// rebootAll returns when all nodes are ready again. The result is the longest time between a signal and its node's exit.
func (c *cloudCluster) rebootAll(random *rand.Rand) (longestStop time.Duration) {
	type stop struct {
		slot string
		took time.Duration
		err  error
	}
	upTo := func(limit time.Duration) time.Duration { return time.Duration(random.Int64N(int64(limit) + 1)) }
	dueToStart := make(chan stop, len(c.slots))
	for _, slot := range c.slots {
		node, delay, away := c.Nodes[slot], upTo(*rebootApart), upTo(*rebootAway)
		if random.IntN(3) == 0 {
			c.assignNewMachine(slot, "join_key: join.key")
		}
		time.AfterFunc(delay, func() {
			signalled := time.Now()
			_ = node.Cmd.Process.Signal(syscall.SIGTERM) // Wait reports a process that has failed
			err := node.Wait()
			took := time.Since(signalled)
			time.AfterFunc(away, func() { dueToStart <- stop{slot, took, err} })
		})
	}
	for range c.slots {
		s := <-dueToStart
		if s.err != nil {
			c.T.Fatalf("%s has ended with %v after SIGTERM:\n%s", s.slot, s.err, c.Nodes[s.slot].Tail())
		}
		longestStop = max(longestStop, s.took)
		c.Nodes[s.slot] = c.StartDaemon("msg=", "clavigerd-sim", s.slot+".yaml")
	}
	for _, slot := range c.slots {
		harness.Await(c.T, c.Nodes[slot], "msg=ready")
	}
	return longestStop
}

func TestSecondSignalEndsTheWaitForASuccessor(t *testing.T) {
	testtier.Long(t)
	c := newCloudCluster(t, "a", "b")
	last := c.Nodes["b"]
	terminateTogether(t, c.Nodes["a"])

	began := time.Now()
	if err := last.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, last, "To end the wait, send the signal again")
	if code := last.Stop(t); code != 0 || !last.Says("the quorum needs it") || !last.Says("Keep this node's disk") {
		t.Errorf("the last node has ended with exit code %d, want an explained wait and a clean exit:\n%s", code, last.Tail())
	}
	if took := time.Since(began); took >= time.Minute {
		t.Errorf("the node has used its whole stop_wait: %v", took)
	}
}
