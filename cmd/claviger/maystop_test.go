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

// A script restarts a cluster of three by the exit codes alone.
func TestMayStopGuidesARollingRestart(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	_, c, env := startCluster(t)
	for _, slot := range []string{"a", "b", "c"} {
		if code, out, errs := claviger(t, env, "cluster", "may-stop", slot, "--wait", "--timeout", "1m"); code != 0 || !strings.HasPrefix(out, "yes: "+slot) {
			t.Errorf("%s: exit code %d, %s%s", slot, code, out, errs)
		}
	}
	if err := c.Kill("c"); err != nil {
		t.Fatal(err)
	}
	if code, out, errs := claviger(t, env, "cluster", "may-stop", "b"); code != 1 || !strings.HasPrefix(out, "no: do not stop b") || strings.Contains(errs, "exit") {
		t.Errorf("exit code %d, %s%s", code, out, errs)
	}
	// The node c may have led, and a busy machine has elections of its own.
	var no struct {
		May    *bool `json:"may_stop"`
		Reason string
		Away   []string
	}
	for end := time.Now().Add(2 * time.Minute); no.Reason != "majority" || !slices.Equal(no.Away, []string{"c"}); {
		code, out, errs := claviger(t, env, "cluster", "may-stop", "b", "--json")
		if err := json.Unmarshal([]byte(out), &no); err != nil || code != 1 || no.May == nil || *no.May || time.Now().After(end) {
			t.Fatalf("exit code %d, %s%s, %v", code, out, errs, err)
		}
	}
	comesToSay(t, env, 1, "after 2s, do not stop b: without it 1 of 3 voters are left, and the cluster needs 2\nwait for an answer from c", "cluster", "may-stop", "b", "--wait", "--timeout", "2s")
	// The broken node itself may be stopped and started.
	comesToSay(t, env, 0, "yes: c", "cluster", "may-stop", "c")
	if err := c.Start(t.Context(), "c"); err != nil {
		t.Fatal(err)
	}
	if code, out, errs := claviger(t, env, "cluster", "may-stop", "b", "--wait", "--timeout", "1m"); code != 0 {
		t.Errorf("after the restart: exit code %d, %s%s", code, out, errs)
	}
	for _, wrong := range [][]string{{"x"}, {}, {"a", "b"}, {"a", "--max-unavailable", "0"}, {"a", "--timeout", "0s"}, {"a", "--wait", "--timeout", "0s"}} {
		if code, _, errs := claviger(t, env, append([]string{"cluster", "may-stop"}, wrong...)...); code != 2 {
			t.Errorf("%v: exit code %d, %s", wrong, code, errs)
		}
	}
}

// fullDisk is an archive that takes nothing any more once full is set.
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

// hangingDisk is an archive whose writes neither end nor fail once hangs is set, until over is closed.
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

// clusterWithDisk starts a cluster of three whose node c has another disk.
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
	config.PeerListen, config.APIListen = "127.0.0.1:0", "127.0.0.1:0" // commands ask c only where the test names it
	config.Archive = func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := simcluster.BoltArchive(dir, id)
		return disk(a), err
	}
	n, err := c.Launch(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	if code, out, errs := claviger(t, env, "cluster", "may-stop", "b", "--wait", "--timeout", "1m"); code != 0 {
		t.Fatalf("exit code %d, %s%s", code, out, errs)
	}
	return n, env
}

// comesToSay gives a command until it ends with a code and says a text, and returns what it said. An entry takes time to reach a node,
// and a busy machine may need another election, or more time than the command has.
func comesToSay(t *testing.T, env []string, want int, text string, args ...string) string {
	t.Helper()
	code, out, errs := -1, "", ""
	for end := time.Now().Add(2 * time.Minute); (code != want || !strings.Contains(out+errs, text)) && time.Now().Before(end); {
		code, out, errs = claviger(t, env, args...)
	}
	if code != want || !strings.Contains(out+errs, text) {
		t.Errorf("%q: exit code %d, %s%s", args, code, out, errs)
	}
	return out + errs
}

// A node whose disk is full answers questions, and its log lags by a few entries only while nobody writes. Who stops another one of three has
// lost the cluster.
func TestANodeWithAFullDiskDoesNotCount(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var full atomic.Bool
	n, env := clusterWithDisk(t, func(a raftstore.Archive) raftstore.Archive { return &fullDisk{a, &full} })
	full.Store(true)
	comesToSay(t, env, 0, "", "key", "derive", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256")
	comesToSay(t, env, 1, "wait for the disk or the network of c", "cluster", "may-stop", "b")
	// The node itself knows no leader. Who asks it first hears of the others' leader all the same.
	comesToSay(t, env, 1, "wait for the disk or the network of c", "cluster", "may-stop", "b", "--endpoint", n.APIAddr())
	comesToSay(t, env, 0, "NO VOTE FROM c: the next loss stops the cluster", "cluster", "status")
	comesToSay(t, env, 0, "FOLLOWS NO LEADER", "cluster", "status")
	comesToSay(t, env, 0, "yes: c", "cluster", "may-stop", "c")
}

// A node whose disk hangs answers its leader, follows it, and lags by a few entries only. Without a third node, nothing is committed.
func TestANodeWhoseDiskHangsDoesNotCount(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	var hangs atomic.Bool
	over := make(chan struct{})
	defer close(over)
	_, env := clusterWithDisk(t, func(a raftstore.Archive) raftstore.Archive { return &hangingDisk{a, &hangs, over} })
	hangs.Store(true)
	comesToSay(t, env, 0, "", "key", "derive", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256")
	if code, out, errs := claviger(t, env, "cluster", "may-stop", "b"); code != 1 {
		t.Errorf("exit code %d, %s%s", code, out, errs)
	}
}
