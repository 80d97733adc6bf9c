package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// brokenDiskCluster has three nodes, of which c gets a broken disk.
type brokenDiskCluster struct {
	*cloudCluster
	data          string // c's data folder
	archiveServer *processtest.Process
}

type brokenDiskCase struct {
	archive   string // c's kind of archive
	leads     bool   // c is the leader when its disk breaks
	smallDisk bool   // c's data folder is a file system of its own
	breakDisk func(*brokenDiskCluster) error
	logs      string // what c logs when it has noticed that; a stalled follower logs nothing
}

// TestCleanStopBesideABrokenDisk breaks the disk of one of three nodes, and then restarts another. An app keeps updating a store
// with a rollback register, and no update may fail. The operator's key is deleted after the setup.
func TestCleanStopBesideABrokenDisk(t *testing.T) {
	testtier.Long(t)
	const failed = "THE STORE HAS FAILED"
	for name, c := range map[string]brokenDiskCase{
		"failed store":           {archive: "file", breakDisk: failWrites, logs: failed},
		"failed store of leader": {archive: "file", leads: true, breakDisk: failWrites, logs: failed},
		"read-only disk":         {archive: "file", smallDisk: true, breakDisk: restartReadOnly, logs: "NO ARCHIVE"},
		"full disk":              {archive: "file", smallDisk: true, breakDisk: fillDisk, logs: "the data disk is full"},
		"full disk with bolt":    {archive: "bolt", smallDisk: true, leads: true, breakDisk: fillDisk, logs: failed},
		"frozen archive server":  {archive: "remote", breakDisk: freezeArchiveServer},
	} {
		t.Run(name, c.run)
	}
}

func (tc brokenDiskCase) run(t *testing.T) {
	c := tc.startCluster(t)
	app := c.startWriter()
	awaitUpdates := func() {
		t.Helper()
		want := app.writes.Load() + 20
		harness.Eventually(t, func() error {
			if got := app.writes.Load(); got < want {
				return fmt.Errorf("the app has made %d updates, want %d", got, want)
			}
			return nil
		})
	}
	awaitUpdates()
	if err := tc.breakDisk(c); err != nil {
		t.Fatalf("break the disk: %v", err)
	}
	if tc.logs != "" {
		harness.Await(t, c.Nodes["c"], tc.logs)
	}
	awaitUpdates()

	stopTook := terminateTogether(t, c.Nodes["b"])
	if !c.Nodes["b"].Says("this node stops without a vote") {
		t.Errorf("b has stopped with its vote:\n%s", c.Nodes["b"].Tail())
	}
	awaitUpdates()
	c.StartNode("b")
	awaitUpdates()
	app.stop()

	t.Logf("%d updates, %d failed; the longest gap was %.2f s, and the stop took %.2f s",
		app.writes.Load(), app.failed.Load(), app.longest.Seconds(), stopTook.Seconds())
	if epoch := c.queryStatus().Epoch; epoch != 1 {
		t.Errorf("the epoch is %d, want 1", epoch)
	}
}

func (tc brokenDiskCase) startCluster(t *testing.T) *brokenDiskCluster {
	c := &brokenDiskCluster{cloudCluster: newCloudCluster(t, "a", "b", "c")}
	c.submitStatement(c.signAllowances(1)[0])
	settings := "join_key: join.key\narchive: " + tc.archive
	if tc.archive == "remote" {
		var address string
		c.archiveServer, address = startArchiveServer(c.Cluster, "127.0.0.1:0")
		settings += "\narchive_server: " + address
	}
	terminateTogether(t, c.Nodes["c"])
	c.data = filepath.Join(c.Dir, c.assignNewMachine("c", settings))
	if tc.smallDisk {
		mountSmallDisk(t, c.data)
	}
	c.StartNode("c")
	if tc.leads {
		terminateTogether(t, c.Nodes["a"], c.Nodes["b"])
		c.rescheduleTogether("a", "b")
	}
	if leader := c.AwaitVoters(3); (leader == "c") != tc.leads {
		t.Logf("an election has made %s the leader", leader) // the test holds for any leader
	}
	if err := os.Remove(filepath.Join(c.Dir, "operator.key")); err != nil {
		t.Fatal(err)
	}
	return c
}

func mountSmallDisk(t *testing.T, dir string) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("claviger-test", dir, "tmpfs", 0, "size=64m,mode=700"); err != nil {
		t.Skipf("SKIPPED: no small file system can be mounted here: %v", err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
	})
}

// failWrites makes every further write to a file fail.
func failWrites(c *brokenDiskCluster) error {
	return unix.Prlimit(c.Nodes["c"].Cmd.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: 1, Max: 1}, nil)
}

// restartReadOnly crashes the node, and starts it again on a read-only file system.
func restartReadOnly(c *brokenDiskCluster) error {
	c.Nodes["c"].Kill()
	if err := syscall.Mount("", c.data, "", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""); err != nil {
		return err
	}
	c.Nodes["c"] = c.StartDaemon("msg=", "clavigerd-sim", "c.yaml")
	return nil
}

func fillDisk(c *brokenDiskCluster) error {
	err := os.WriteFile(filepath.Join(c.data, "filler"), make([]byte, 64<<20), 0o600)
	if !errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("writing the filler: got %v, want ENOSPC", err)
	}
	return nil
}

func freezeArchiveServer(c *brokenDiskCluster) error {
	return c.archiveServer.Cmd.Process.Signal(syscall.SIGSTOP)
}
