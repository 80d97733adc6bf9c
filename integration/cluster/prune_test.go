package cluster

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// TestPrune checks 'cluster prune' on the archives that restarted nodes leave behind, in files, in bolt and on an archive server. It must
// delete only the archives of ended boots, only after the idle time, and only with --delete. The remaining archives must be enough to
// recover the cluster after all nodes are killed.
func TestPrune(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	_, address := startArchiveServer(w, "127.0.0.1:0")
	configureArchive(w, "a", "archive: file")
	configureArchive(w, "c", "archive: remote\narchive_server: "+address)
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	w.AwaitVoters(3)
	first := w.DeriveKey("laptop")
	stores := []string{"data/a", "data/b", "archives"}
	ended := map[string][]string{}
	for _, dir := range stores {
		ended[dir] = archivesIn(w, dir)
	}
	for _, slot := range []string{"a", "b", "c"} {
		w.Nodes[slot].Kill()
		w.StartNode(slot)
		w.AwaitVoters(3)
	}
	link := addDecoyLink(w, stores[0])

	for _, dir := range stores {
		both := archivesIn(w, dir)
		if r := pruneArchives(w, dir, "--delete"); r.Ended != 0 || len(r.Archives) != 2 || !slices.Equal(archivesIn(w, dir), both) {
			t.Errorf("%s: prune within the idle time: got %+v, want both archives kept", dir, r)
		}
		if r := pruneArchives(w, dir, "--idle", "0s"); r.Ended != 1 || r.Bytes == 0 || r.Deleted || !slices.Equal(archivesIn(w, dir), both) {
			t.Errorf("%s: prune without --delete: got %+v, want one ended archive and nothing deleted", dir, r)
		}
		r := pruneArchives(w, dir, "--idle", "0s", "--delete")
		left := archivesIn(w, dir)
		if r.Ended != 1 || !r.Deleted {
			t.Errorf("%s: prune with --delete: got %+v, want one ended archive deleted", dir, r)
		}
		if len(left) != 1 || !slices.Contains(both, left[0]) || slices.Contains(ended[dir], left[0]) {
			t.Errorf("%s: the archives %q are left, want %q without the ended %q", dir, left, both, ended[dir])
		}
	}
	if _, err := os.Stat(filepath.Join(link, "precious")); err != nil {
		t.Errorf("want the file behind the symbolic link to survive pruning: %v", err)
	}
	checkPruneRefusals(w)

	for _, slot := range []string{"a", "b", "c"} {
		w.Nodes[slot].Kill()
	}
	recoverFrom(w, "a", "data/a")
	if again := w.DeriveKey("laptop", "--min-epoch", "2", "--generation", "1"); again != first {
		t.Error("the key changed with a recovery from what was left")
	}
}

// archivesIn lists the archives in a data directory, as a recovery finds them.
func archivesIn(w *testcluster.Cluster, dir string) (ids []string) {
	w.T.Helper()
	names, err := remote.Directory{Root: filepath.Join(w.Dir, dir)}.List()
	if err != nil || len(names) == 0 {
		w.T.Fatalf("list the archives in %s: got %v, %v; want at least one", dir, names, err)
	}
	for _, n := range names {
		ids = append(ids, n.String())
	}
	return ids
}

// addDecoyLink adds a symbolic link that is named like an archive, and returns the directory that it points to. Pruning must not follow it.
func addDecoyLink(w *testcluster.Cluster, dir string) (target string) {
	w.T.Helper()
	target = w.T.TempDir()
	for _, err := range []error{
		os.WriteFile(filepath.Join(target, "precious"), nil, 0o600),
		os.Symlink(target, filepath.Join(w.Dir, dir, strings.Repeat("5", 64))),
	} {
		if err != nil {
			w.T.Fatal(err)
		}
	}
	return target
}

// pruneResult is the JSON output of 'cluster prune'.
type pruneResult struct {
	Archives []struct{ Server string }
	Ended    int
	Bytes    int64 `json:"ended_bytes"`
	Deleted  bool
}

func pruneArchives(w *testcluster.Cluster, dir string, flags ...string) (p pruneResult) {
	w.T.Helper()
	out := w.Claviger(append([]string{"cluster", "prune", dir, "--sim", "world.json", "--json"}, flags...)...)
	if err := json.Unmarshal([]byte(out), &p); err != nil {
		w.T.Fatalf("decode the output of 'cluster prune': %v: %s", err, out)
	}
	return p
}

// checkPruneRefusals checks that pruning refuses another cluster's directory, a directory without archives, a negative idle time, and a cluster
// below --min-epoch.
func checkPruneRefusals(w *testcluster.Cluster) {
	w.T.Helper()
	other := filepath.Join(w.Dir, "other", strings.Repeat("7", 64))
	if err := os.MkdirAll(other, 0o700); err != nil {
		w.T.Fatal(err)
	}
	for _, c := range []struct {
		wantError string
		code      int
		args      []string
	}{
		{"belongs to this cluster", 2, []string{"other"}},
		{"no archive in", 2, []string{"nothing"}},
		{"--idle", 2, []string{"data/a", "--idle=-1s"}},
		{"epoch", 1, []string{"data/a", "--min-epoch", "9"}},
	} {
		r := w.Run(append([]string{"claviger", "cluster", "prune", "--sim", "world.json", "--idle", "0s", "--delete", "--timeout", "5s"}, c.args...)...)
		if r.Code != c.code || !strings.Contains(r.Stderr, c.wantError) {
			w.T.Errorf("prune %v: exit code %d, want %d and %q: %s", c.args, r.Code, c.code, c.wantError, r.Stderr)
		}
	}
	if _, err := os.Stat(other); err != nil {
		w.T.Errorf("want another cluster's archive to survive pruning: %v", err)
	}
}

var statementHash = regexp.MustCompile(`(?m)^statement +SHA-256 ([0-9a-f]{16})`)

// recoverFrom recovers the cluster from a directory of archives, with the recovery shares and the single operator's signature.
func recoverFrom(w *testcluster.Cluster, slot, archives string, approveFlags ...string) {
	w.T.Helper()
	w.Claviger("sim", "quote", "--sim", "world.json", "--machine", "laptop", "--image", "orders", "--out", "quote.bin", "--root-out", "root.pem")
	var cluster struct {
		ID string `json:"cluster_id"`
	}
	raw, err := os.ReadFile(filepath.Join(w.Dir, "cluster.json"))
	if err == nil {
		err = json.Unmarshal(raw, &cluster)
	}
	if err != nil {
		w.T.Fatal(err)
	}
	name := filepath.Join(w.Dir, slot+".yaml")
	if raw, err = os.ReadFile(name); err == nil {
		err = os.WriteFile(name, append(raw, "\nrecovery: {archives: ["+archives+"]}\n"...), 0o600)
	}
	if err != nil {
		w.T.Fatal(err)
	}
	w.Nodes[slot] = w.StartDaemon("the recovery waits", "clavigerd-sim", "--recover", slot+".yaml")
	dir := "data/" + slot + "/recovery/"
	known := []string{"--root", "root.pem", "--cluster-id", cluster.ID}
	returns := append([]string{"cluster", "recover", "return", "--request", dir + "recovery-request.json", "--genesis-policy"}, known...)
	shares, err := filepath.Glob(filepath.Join(w.Dir, "data/a/shares/share-*.hex"))
	if err != nil || len(shares) == 0 {
		w.T.Fatalf("shares: %v, %v", shares, err)
	}
	for _, s := range shares {
		returns = append(returns, "--share", s)
	}
	w.Claviger(returns...)
	w.AwaitFile(dir + "recovery-report.json")
	approve := append([]string{"cluster", "recover", "approve", "--report", dir + "recovery-report.json", "--destroyed", "all"}, known...)
	approve = append(approve, approveFlags...)
	shown := w.Claviger(approve...)
	hash := statementHash.FindStringSubmatch(shown)
	if hash == nil {
		w.T.Fatalf("no statement in:\n%s", shown)
	}
	w.Claviger(append(approve, "--statement", hash[1], "--key", "operator.key")...)
	awaitReady(w, slot)
}

// awaitReady waits until a node's /readyz succeeds.
func awaitReady(w *testcluster.Cluster, slot string) {
	w.T.Helper()
	lastResponse := ""
	for limit := time.Now().Add(harness.Timeout); time.Now().Before(limit); time.Sleep(20 * time.Millisecond) {
		code, body := queryReadiness(w, slot)
		lastResponse = body
		if code == 200 {
			return
		}
	}
	w.T.Fatalf("node %s is not ready: %s\n%s", slot, lastResponse, w.Nodes[slot].Tail())
}
