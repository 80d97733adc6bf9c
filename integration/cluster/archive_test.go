package cluster

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/remote"
)

// startArchiveServer starts claviger-archive and returns where it listens.
func startArchiveServer(w *testcluster.Cluster, listen string) (p *processtest.Process, address string) {
	w.T.Helper()
	text := fmt.Sprintf("listen: %s\ndata: archives\narchive: bolt\n", listen)
	if err := os.WriteFile(filepath.Join(w.Dir, "archive.yaml"), []byte(text), 0o600); err != nil {
		w.T.Fatal(err)
	}
	p = w.StartDaemon("msg=ready", "claviger-archive", "archive.yaml")
	m := regexp.MustCompile(`listen=(\S+)`).FindStringSubmatch(p.Tail())
	if m == nil {
		w.T.Fatalf("no address in:\n%s", p.Tail())
	}
	return p, m[1]
}

// configureArchive replaces the archive line of a node's configuration.
func configureArchive(w *testcluster.Cluster, slot, archive string) {
	w.T.Helper()
	name := filepath.Join(w.Dir, slot+".yaml")
	raw, err := os.ReadFile(name)
	if err != nil {
		w.T.Fatal(err)
	}
	if !strings.Contains(string(raw), "\narchive: bolt ") {
		w.T.Fatalf("%s has no archive: bolt", name)
	}
	text := strings.Replace(string(raw), "\narchive: bolt ", "\n"+archive+" ", 1)
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		w.T.Fatal(err)
	}
}

// listServerArchives asks an archive server for the server ids it has.
func listServerArchives(w *testcluster.Cluster, address string) (ids []string) {
	w.T.Helper()
	r := w.Run("claviger-archive", "list", "--json", address)
	var list []struct{ Server string }
	if err := json.Unmarshal([]byte(r.Stdout), &list); r.Code != 0 || err != nil {
		w.T.Fatalf("claviger-archive list: exit code %d, %v: %s%s", r.Code, err, r.Stdout, r.Stderr)
	}
	for _, l := range list {
		ids = append(ids, l.Server)
	}
	return ids
}

// queryReadiness returns a node's response to /readyz.
func queryReadiness(w *testcluster.Cluster, slot string) (code int, body string) {
	w.T.Helper()
	res, err := http.Get("http://" + texttest.ReadSetting(w.T, filepath.Join(w.Dir, slot+".yaml"), "admin: ") + "/readyz")
	if err != nil {
		w.T.Fatal(err)
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(io.LimitReader(res.Body, 1<<16))
	if err != nil {
		w.T.Fatal(err)
	}
	return res.StatusCode, string(raw)
}

// awaitFailingNodes waits until n of the nodes report a failed store. It checks that their processes keep running, because they hold the
// root secrets in memory.
func awaitFailingNodes(w *testcluster.Cluster, n int, slots ...string) {
	w.T.Helper()
	var failed []string
	for limit := time.Now().Add(harness.Timeout); len(failed) < n; time.Sleep(50 * time.Millisecond) {
		responses := map[string]string{}
		for _, slot := range slots {
			code, body := queryReadiness(w, slot)
			responses[slot] = body
			if code == http.StatusServiceUnavailable && strings.Contains(body, "keeps its roots") && !slices.Contains(failed, slot) {
				failed = append(failed, slot)
			}
		}
		if time.Now().After(limit) {
			w.T.Fatalf("%d nodes have failed, want %d: readyz says %v", len(failed), n, responses)
		}
		w.Run(testcluster.DeriveArgs("laptop", "--timeout", "2s")...) // makes the nodes write; the request may fail
	}
	for _, slot := range failed {
		checkNodeSurvives(w, slot)
	}
}

func checkNodeSurvives(w *testcluster.Cluster, slot string) {
	w.T.Helper()
	if err := w.Nodes[slot].Cmd.Process.Signal(syscall.Signal(0)); err != nil {
		w.T.Errorf("the process of node %s is gone, and its roots with it: %v", slot, err)
	}
	if log := w.Nodes[slot].Tail(); !strings.Contains(log, "THE STORE HAS FAILED") || !strings.Contains(log, "archive/remote") {
		w.T.Errorf("the log of node %s does not report the failure of the remote archive:\n%s", slot, log)
	}
}

// TestArchiveServer runs three nodes that keep their archives on one claviger-archive server. The cluster must survive a leader failover.
// When the server is killed, the nodes must stop serving without crashing, and the archives must be readable after its restart.
func TestArchiveServer(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	port := harness.Port(t) // the server comes back there
	server, address := startArchiveServer(w, fmt.Sprintf("127.0.0.1:%d", port))
	for _, slot := range []string{"a", "b", "c"} {
		configureArchive(w, slot, "archive: remote\narchive_server: "+address)
	}
	w.StartNode("a", "--genesis")
	w.StartNode("b")
	w.StartNode("c")
	leader := w.AwaitVoters(3)
	first := w.DeriveKey("laptop")
	if ids := listServerArchives(w, address); len(ids) != 3 {
		t.Errorf("the server has the archives %v, want one for each of three boots", ids)
	}
	w.Nodes[leader].Kill()
	w.StartNode(leader)
	w.AwaitVoters(3)
	if again := w.DeriveKey("laptop"); again != first {
		t.Error("the key changed with the leader")
	}
	ids := listServerArchives(w, address)
	if len(ids) != 4 {
		t.Errorf("the server has the archives %v, want one for each of four boots", ids)
	}

	server.Kill()
	// The third node may never notice, because it has nothing to write without a quorum. It must not be ready either.
	awaitFailingNodes(w, 2, "a", "b", "c")
	for slot := range w.Nodes {
		if code, body := queryReadiness(w, slot); code == http.StatusOK {
			t.Errorf("node %s is ready without a majority: %s", slot, body)
		}
	}
	if r := w.Run(testcluster.DeriveArgs("laptop", "--timeout", "3s")...); r.Code != 1 || r.Stdout != "" {
		t.Errorf("without archives a key was released: exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
	}
	for slot, p := range w.Nodes {
		if !p.Lives() {
			t.Errorf("node %s has ended, and lost its roots:\n%s", slot, p.Tail())
		}
		w.StopNode(slot)
	}

	again, _ := startArchiveServer(w, address)
	if after := listServerArchives(w, address); len(after) != len(ids) {
		t.Errorf("archives after kill -9: %v, before it: %v", after, ids)
	}
	for _, text := range ids {
		id, err := raftstore.ParseServerID(text)
		if err != nil {
			t.Fatal(err)
		}
		n, size := 0, 0
		for r, err := range remote.Records(t.Context(), address, remote.Name{Attempt: 1, Server: id}, remote.Options{}) {
			if err != nil {
				t.Fatalf("archive %s after %d records: %v", text, n, err)
			}
			n, size = n+1, size+len(r)
		}
		if n < 10 {
			t.Errorf("archive %s has %d records, want at least 10", text, n)
		}
		t.Logf("archive %.12s: %d sealed records, %d bytes", text, n, size)
	}
	if code := again.Stop(t); code != 0 {
		t.Errorf("claviger-archive stopped with exit code %d:\n%s", code, again.Tail())
	}
}

// TestArchiveServerOfAMinority kills the archive server of one node. That node must stop serving but keep its root secrets, and the two
// nodes with local disks must continue. One of those has relaxed fsync, and must log a warning about it.
func TestArchiveServerOfAMinority(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	server, address := startArchiveServer(w, "127.0.0.1:0")
	configureArchive(w, "a", "archive: file\nfsync: relaxed")
	configureArchive(w, "b", "archive: file")
	configureArchive(w, "c", "archive: remote\narchive_server: "+address)
	w.StartNode("a", "--genesis")
	if log := w.Nodes["a"].Tail(); !strings.Contains(log, "'fsync: relaxed' has no effect") {
		t.Errorf("node a does not warn of its fsync setting:\n%s", log)
	}
	w.StartNode("b")
	w.StartNode("c")
	w.AwaitVoters(3)
	first := w.DeriveKey("laptop")
	server.Kill()
	awaitFailingNodes(w, 1, "c")
	if again := w.DeriveKey("laptop"); again != first {
		t.Error("the key changed")
	}
	for _, slot := range []string{"a", "b"} {
		if code, body := queryReadiness(w, slot); code != http.StatusOK {
			t.Errorf("node %s, whose archive is sound, is not ready: %d %s", slot, code, body)
		}
	}
}
