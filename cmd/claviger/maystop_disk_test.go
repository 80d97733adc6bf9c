package main

import (
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/simcluster"
	"github.com/claviger/claviger/internal/simworld"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/raftstore"
)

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

// A node whose disk is full answers questions, and its log lags by a few entries only while nobody writes. Who stops another one of three has
// lost the cluster.
func TestANodeWithAFullDiskDoesNotCount(t *testing.T) {
	t.Parallel()
	world, c, env := startCluster(t)
	if err := c.Kill("c"); err != nil {
		t.Fatal(err)
	}
	place, err := simworld.At(world, "kds-c", false)
	if err != nil {
		t.Fatal(err)
	}
	tee, err := place.Machine.Launch(simworld.NodeImage)
	if err != nil {
		t.Fatal(err)
	}
	var full atomic.Bool
	n, err := node.New(node.Config{
		TEE: tee, Root: world.Root(), Collateral: world.Collateral, Slot: "c", ClusterID: c.Pins.ClusterID, Clock: world.Now,
		PeerListen: "127.0.0.1:0", APIListen: "127.0.0.1:0", Join: []string{c.Node("a").PeerAddr(), c.Node("b").PeerAddr()}, DataDir: filepath.Join(t.TempDir(), "c"),
		Logger: slog.New(slog.DiscardHandler),
		Archive: func(dir string, id raftstore.ServerID) (raftstore.Archive, error) {
			a, err := simcluster.BoltArchive(dir, id)
			return &fullDisk{a, &full}, err
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- n.Run(t.Context()) }()
	defer func() {
		n.Close()
		<-ended
	}()
	if code, out, errs := claviger(t, env, "cluster", "may-stop", "b", "--wait", "--timeout", "1m"); code != 0 {
		t.Fatalf("exit code %d, %s%s", code, out, errs)
	}
	full.Store(true)
	if code, out, errs := claviger(t, env, "key", "derive", "--machine", "laptop", "--image", "orders", "--name", "db", "--purpose", "aes-256"); code != 0 {
		t.Fatalf("exit code %d, %s%s", code, out, errs)
	}
	// The entry reaches c soon, and a busy machine may need another election.
	says := func(want int, text string, args ...string) {
		t.Helper()
		code, out, errs := -1, "", ""
		for end := time.Now().Add(2 * time.Minute); (code != want || !strings.Contains(out, text)) && time.Now().Before(end); {
			code, out, errs = claviger(t, env, args...)
		}
		if code != want || !strings.Contains(out, text) {
			t.Errorf("%q: exit code %d, %s%s", args, code, out, errs)
		}
	}
	says(1, "wait for the disk or the network of c", "cluster", "may-stop", "b")
	// The node itself knows no leader. Who asks it first hears of the others' leader all the same.
	says(1, "wait for the disk or the network of c", "cluster", "may-stop", "b", "--endpoint", n.APIAddr())
	says(0, "NO VOTE FROM c: the next loss stops the cluster", "cluster", "status")
	says(0, "FOLLOWS NO LEADER", "cluster", "status")
	says(0, "yes: c", "cluster", "may-stop", "c")
}
