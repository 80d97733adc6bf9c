package node

import (
	"bytes"
	"crypto/sha256"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/prune"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// restartOnItsDisk replaces a node by a new boot with the same data directory.
func (l *recoverySite) restartOnItsDisk(old *runningNode) *runningNode {
	old.Close()
	l.nodes = slices.DeleteFunc(l.nodes, func(n *runningNode) bool { return n == old })
	cfg := l.nodeConfig(old.slot, old.cfg.TEE)
	cfg.DataDir = old.cfg.DataDir
	n := l.runNewNode(cfg)
	l.awaitReady(n)
	return n
}

// Each restart leaves an archive on the node's disk. Pruning keeps three, deletes an outdated uploaded copy too, and leaves enough for a
// recovery.
func TestPruningAfterSeventyRestarts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a", "b", "c")
		before, _ := l.keyOf(l.newAppClient(l.apiEndpoints()...), 0)
		n, copies := l.pickFollower(), t.TempDir()
		uploaded := filepath.Join(copies, "a", n.ServerID().String())
		copyDir(t, archiveDir(n), uploaded)
		for range 70 {
			n = l.restartOnItsDisk(n)
		}
		pruneAndCount := func() (int, error) {
			_, err := prune.Node{Data: n.cfg.DataDir, Copies: copies, ReadMembers: n.Inspector().ReadMembers}.Prune(t.Context())
			left, _ := prune.Survey(n.cfg.DataDir)
			return len(left), err
		}
		time.Sleep(5 * time.Second) // the last boot's predecessor leaves the configuration
		if left, err := pruneAndCount(); left != 3 || err != nil {
			t.Fatalf("%d archives are left: %v, want 3 and no error", left, err)
		}
		if _, err := os.Stat(uploaded); err == nil {
			t.Error("the uploaded copy is still there")
		}

		// Nothing is deleted without a quorum.
		n = l.restartOnItsDisk(n)
		time.Sleep(5 * time.Second)
		l.awaitReplication()
		for _, other := range l.nodes {
			if other != n {
				other.Close()
			}
		}
		if left, err := pruneAndCount(); left != 4 || err == nil {
			t.Fatalf("%d archives are left: %v, want 4 and an error without a quorum", left, err)
		}

		recovered := l.recoverOn(n.slot, l.recoveryFromDisks(l.crashAll()))
		l.awaitReady(recovered)
		if after, _ := l.keyOf(l.newAppClient(recovered.APIAddr()), 1); !bytes.Equal(before, after) {
			t.Error("the recovered cluster has another key")
		}
		checkRecoveryFiles(t, recovered.Node, "roots-2-")
	})
}

// checkRecoveryFiles checks that each listed recovery file has the listed hash, and that at least one path contains want.
func checkRecoveryFiles(t *testing.T, n *Node, want string) {
	t.Helper()
	found := false
	for _, f := range n.Inspector().RecoveryFiles() {
		found = found || strings.Contains(f.Path, want)
		if raw, err := os.ReadFile(f.Path); err != nil || sha256.Sum256(raw[:f.Size]) != f.SHA256 {
			t.Errorf("%s differs from its listing: %v", f.Path, err)
		}
	}
	if !found {
		t.Errorf("no listed file has %q in its path", want)
	}
}

// The test calls only the dialer's check, and opens no connection.
func TestResolvedLinkLocalAddressIsRefused(t *testing.T) {
	t.Parallel()
	for address, refused := range map[string]bool{"169.254.0.7:1": true, "[::ffff:169.254.0.7]:1": true, "[fe80::7%eth0]:1": true, "192.0.2.7:1": false} {
		if err := refuseLinkLocal("tcp", address, nil); (err != nil) != refused {
			t.Errorf("dial check of %s: %v, want refused: %t", address, err, refused)
		}
	}
}
