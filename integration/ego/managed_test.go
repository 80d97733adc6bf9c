//go:build linux && amd64

package ego

import (
	"archive/zip"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/kds/api"
)

// testManagedCluster operates nodes and a function host. The daemons start with --setup on empty folders, and the operator
// works only over the network: with 'cluster apply', 'cluster logs' and 'cluster snapshot'.
func testManagedCluster(t *testing.T) {
	s := newSite(t)
	nodes := map[string]*process{}
	for _, slot := range []string{"a", "b", "c"} {
		nodes[slot] = s.startManagedNode(slot)
	}
	s.initManagedCluster()
	s.manage("apply", "--key", "alice.key", "--yes")
	s.write("cluster.json", s.read("production/cluster.json"))
	key := s.key()

	// A node that restarts reads its keys and its configuration from the disk.
	s.kill(nodes["b"])
	s.await(s.startManagedNode("b"), "msg=ready")
	if again := s.key("--endpoint", s.at(102)); again != key {
		t.Error("after its restart, node b returns a different key")
	}
	if log := s.manage("logs", "a"); !strings.Contains(log, "msg=ready") {
		t.Errorf("the log of node a lacks msg=ready:\n%s", log)
	}
	s.manage("snapshot", "now.zip")
	s.checkSnapshot("now.zip")

	s.addManagedFunctionHost()
	if log := s.manage("logs", "fn"); !strings.Contains(log, "msg=ready") {
		t.Errorf("the log of the function host lacks msg=ready:\n%s", log)
	}
	s.judge()
}

// manage runs a command of 'claviger cluster' on the operator's folder.
func (s *site) manage(command string, args ...string) string {
	s.t.Helper()
	return s.run(append([]string{"cluster", command, "production", "--sim", "world.json", "--timeout", patience.String()}, args...)...)
}

func (s *site) startManagedNode(slot string) *process {
	s.t.Helper()
	s.write(slot+"/root.pem", s.read("root.pem"))
	door := s.at(101 + int(slot[0]-'a'))
	return s.start(slot, nodeImage, 0, "management API", "node", "--root", "/data/root.pem", "--setup", "--door", door, "/data/node.yaml")
}

// initManagedCluster writes the operator's folder.
func (s *site) initManagedCluster() {
	s.t.Helper()
	s.write("alice.txt", s.run("cluster", "operator-key", "--out", "alice.key", "--share-key", "alice-share.key"))
	s.run("cluster", "init", "production", "--sim", "world.json", "--constraint", nodeImage.Constraint(), "--operator", "alice.txt",
		"--node", s.at(1), "--node", s.at(2), "--node", s.at(3))
	s.useSimulatedCollateral()
}

// useSimulatedCollateral completes the operator's folder. The new machines cannot reach Intel, so it gets collateral for their first
// evidence, and names a PCCS for the time after that.
func (s *site) useSimulatedCollateral() {
	s.t.Helper()
	s.run("sim", "quote", "--sim", "world.json", "--machine", "a", "--image", "any", "--out", "quote.bin")
	s.run("collateral", "fetch", "--quote", "quote.bin", "--url", s.pccs, "--root", "root.pem", "--dir", "production/collateral")

	intel, err := pcsserver.New(pcsserver.Config{PKI: s.world.PKI(), Clock: s.world.Now, PCCS: true})
	if err != nil {
		s.t.Fatal(err)
	}
	pccs := httptest.NewTLSServer(intel)
	s.t.Cleanup(pccs.Close)
	s.write("production/pccs-ca.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pccs.Certificate().Raw})))
	s.managedCollateral = fmt.Sprintf("collateral: {url: %q, ca_file: pccs-ca.pem}", pccs.URL)
	s.appendToSpec("settings: {" + s.managedCollateral + "}\n")
}

func (s *site) appendToSpec(text string) {
	s.t.Helper()
	s.write("production/cluster.yaml", s.read("production/cluster.yaml")+text)
}

func (s *site) checkSnapshot(name string) {
	s.t.Helper()
	snapshot, err := zip.OpenReader(s.path(name))
	if err != nil {
		s.t.Fatal(err)
	}
	defer snapshot.Close()
	if !slices.ContainsFunc(snapshot.File, func(f *zip.File) bool { return strings.HasSuffix(f.Name, ".records") }) {
		s.t.Errorf("none of the %d files of the snapshot is an archive", len(snapshot.File))
	}
}

func (s *site) addManagedFunctionHost() {
	s.t.Helper()
	var cluster struct {
		ID api.ID `json:"cluster_id"`
	}
	if err := json.Unmarshal([]byte(s.read("cluster.json")), &cluster); err != nil {
		s.t.Fatal(err)
	}
	s.write("fn/root.pem", s.read("root.pem"))
	host := s.start("fn", runtimeImage, 0, "management API",
		"fn", "--root", "/data/root.pem", "--cluster-id", cluster.ID.String(), "--setup", "--management", s.at(404), "/data/fn.yaml")
	s.appendToSpec(fmt.Sprintf(`functions:
  hosts: {fn: %q}
  image: {constraints: [%q]}
  settings: {engine: interpreter, open_to_any_owner: true, %s}
`, s.at(304), runtimeImage.Constraint(), s.managedCollateral))
	s.manage("apply", "--yes")
	s.await(host, "msg=ready")
}
