package main

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore"
)

// The exit codes of 'cluster may-stop' are enough for a script that restarts three nodes in turn.
func TestMayStopGuidesARollingRestart(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	_, c, env := startCluster(t)
	for _, slot := range []string{"a", "b", "c"} {
		if code, out, errs := runClaviger(t, env, "cluster", "may-stop", slot, "--wait", "--timeout", "1m"); code != 0 || !strings.HasPrefix(out, "yes: "+slot) {
			t.Errorf("may-stop %s: exit code %d, want 0 and yes: %s%s", slot, code, out, errs)
		}
	}
	if err := c.Kill("c"); err != nil {
		t.Fatal(err)
	}
	if code, out, errs := runClaviger(t, env, "cluster", "may-stop", "b"); code != 1 || !strings.HasPrefix(out, "no: do not stop b") || strings.Contains(errs, "exit") {
		t.Errorf("may-stop b while c is down: exit code %d, want 1 and no: %s%s", code, out, errs)
	}
	// Retry during elections: c may have been the leader, and a busy machine causes further ones.
	var verdict struct {
		May    *bool `json:"may_stop"`
		Reason string
		Away   []string
	}
	for end := time.Now().Add(2 * time.Minute); verdict.Reason != "majority" || !slices.Equal(verdict.Away, []string{"c"}); {
		code, out, errs := runClaviger(t, env, "cluster", "may-stop", "b", "--json")
		if err := json.Unmarshal([]byte(out), &verdict); err != nil {
			t.Fatalf("decode the output of may-stop: %v: %s%s", err, out, errs)
		}
		if code != 1 || verdict.May == nil || *verdict.May {
			t.Fatalf("may-stop b: exit code %d, want 1 and may_stop false: %s%s", code, out, errs)
		}
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for the reason 'majority' with only c away: %s%s", out, errs)
		}
	}
	awaitOutput(t, env, 1, "after 2s, do not stop b: without it 1 of 3 voters are left, and the cluster needs 2\nwait for an answer from c", "cluster", "may-stop", "b", "--wait", "--timeout", "2s")
	// The broken node itself may be stopped and started.
	awaitOutput(t, env, 0, "yes: c", "cluster", "may-stop", "c")
	if err := c.Start(t.Context(), "c"); err != nil {
		t.Fatal(err)
	}
	if code, out, errs := runClaviger(t, env, "cluster", "may-stop", "b", "--wait", "--timeout", "1m"); code != 0 {
		t.Errorf("after the restart: exit code %d, want 0: %s%s", code, out, errs)
	}
	for _, wrong := range [][]string{{"x"}, {}, {"a", "b"}, {"a", "--max-unavailable", "0"}, {"a", "--timeout", "0s"}, {"a", "--wait", "--timeout", "0s"}} {
		if code, _, errs := runClaviger(t, env, append([]string{"cluster", "may-stop"}, wrong...)...); code != 2 {
			t.Errorf("may-stop %v: exit code %d, want 2: %s", wrong, code, errs)
		}
	}
}

// fullDisk is an archive whose Sync fails once full is set.
type fullDisk struct {
	raftstore.Archive
	full *atomic.Bool
}

var errFull = errors.New("no space left on device")

func (d *fullDisk) Sync() error {
	if d.full.Load() {
		return errFull
	}
	return d.Archive.Sync()
}

// hangingDisk is an archive whose Sync blocks once hangs is set, until over is closed.
type hangingDisk struct {
	raftstore.Archive
	hangs *atomic.Bool
	over  <-chan struct{}
}

func (d *hangingDisk) Sync() error {
	if d.hangs.Load() {
		<-d.over
	}
	return d.Archive.Sync()
}

// clusterWithDisk starts a cluster of three, and wraps the archive of node c with disk.
func clusterWithDisk(t *testing.T, disk func(raftstore.Archive) raftstore.Archive) (*simcluster.Boot, []string) {
	t.Helper()
	_, c, env := startCluster(t)
	if err := c.Kill("c"); err != nil {
		t.Fatal(err)
	}
	config, err := c.Config("c")
	if err != nil {
		t.Fatal(err)
	}
	config.PeerListen, config.APIListen = "127.0.0.1:0", "127.0.0.1:0" // new ports, so that commands contact c first only with --endpoint
	config.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := simcluster.BoltArchive(dir, id)
		return disk(a), err
	}
	n, err := c.Launch(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	if code, out, errs := runClaviger(t, env, "cluster", "may-stop", "b", "--wait", "--timeout", "1m"); code != 0 {
		t.Fatalf("may-stop b in a healthy cluster: exit code %d, want 0: %s%s", code, out, errs)
	}
	return n, env
}

// awaitOutput repeats a command until it has the exit code and prints the text, and returns its output. An entry takes time to reach a node,
// and a busy machine may need another election, or more time than the command has.
func awaitOutput(t *testing.T, env []string, want int, text string, args ...string) string {
	t.Helper()
	code, out, errs := -1, "", ""
	for end := time.Now().Add(2 * time.Minute); (code != want || !strings.Contains(out+errs, text)) && time.Now().Before(end); {
		code, out, errs = runClaviger(t, env, args...)
	}
	if code != want || !strings.Contains(out+errs, text) {
		t.Errorf("%q: exit code %d, want %d and %q: %s%s", args, code, want, text, out, errs)
	}
	return out + errs
}

// A node with a full disk still responds, and hardly lags in an idle cluster. It must not count as healthy, because stopping another of
// the three nodes would lose the quorum.
func TestANodeWithAFullDiskDoesNotCount(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var full atomic.Bool
	n, env := clusterWithDisk(t, func(a raftstore.Archive) raftstore.Archive { return &fullDisk{a, &full} })
	full.Store(true)
	awaitOutput(t, env, 0, "", "key", "derive", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256")
	awaitOutput(t, env, 1, "wait for the disk or the network of c", "cluster", "may-stop", "b")
	// Node c knows no leader. A command that contacts it first must still find the leader of the others.
	awaitOutput(t, env, 1, "wait for the disk or the network of c", "cluster", "may-stop", "b", "--endpoint", n.APIAddr())
	awaitOutput(t, env, 0, "NO VOTE FROM c: the next loss stops the cluster", "cluster", "status")
	awaitOutput(t, env, 0, "FOLLOWS NO LEADER", "cluster", "status")
	awaitOutput(t, env, 0, "yes: c", "cluster", "may-stop", "c")
}

// A node whose disk hangs still follows its leader, and hardly lags. It cannot help to commit entries, so no other node may stop.
func TestANodeWhoseDiskHangsDoesNotCount(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var hangs atomic.Bool
	over := make(chan struct{})
	defer close(over)
	_, env := clusterWithDisk(t, func(a raftstore.Archive) raftstore.Archive { return &hangingDisk{a, &hangs, over} })
	hangs.Store(true)
	awaitOutput(t, env, 0, "", "key", "derive", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256")
	if code, out, errs := runClaviger(t, env, "cluster", "may-stop", "b"); code != 1 {
		t.Errorf("may-stop b while the disk of c hangs: exit code %d, want 1: %s%s", code, out, errs)
	}
}
