//go:build linux && amd64

package ego

import (
	"archive/zip"
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/simpki/pcsserver"
	"github.com/claviger/claviger/internal/testing/harness"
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
	s.runClusterCommand("apply", "--key", "alice.key", "--yes")
	s.writeFile("cluster.json", s.readFile("production/cluster.json"))
	key := s.deriveKey()

	// A node that restarts reads its keys and its configuration from the disk.
	s.killEnclave(nodes["b"])
	nodes["b"] = s.startManagedNode("b")
	harness.Await(s.t, &nodes["b"].Process, "msg=ready")
	if again := s.deriveKey("--endpoint", s.addressAt(102)); again != key {
		t.Error("after its restart, node b returns a different key")
	}
	s.playMaintenanceWave(nodes, key)
	s.playRebootOfAll(nodes, map[string]string{"a": "spare-a", "b": "spare-b", "c": "c"}, key)
	if log := s.runClusterCommand("logs", "a"); !strings.Contains(log, "msg=ready") {
		t.Errorf("the log of node a lacks msg=ready:\n%s", log)
	}
	s.runClusterCommand("snapshot", "now.zip")
	s.checkSnapshot("now.zip")

	functions := s.addManagedFunctionHost()
	if log := s.runClusterCommand("logs", "fn"); !strings.Contains(log, "msg=ready") {
		t.Errorf("the log of the function host lacks msg=ready:\n%s", log)
	}
	s.stopAsUnit("claviger-fn", map[string]*process{"fn": functions})
	s.stopAndCheckEnclaves()
}

// runClusterCommand runs a command of 'claviger cluster' on the operator's folder.
func (s *site) runClusterCommand(command string, args ...string) string {
	s.t.Helper()
	return s.runClaviger(append([]string{"cluster", command, "production", "--sim", "world.json", "--timeout", harness.Timeout.String()}, args...)...)
}

func (s *site) startManagedNode(slot string) *process {
	s.t.Helper()
	return s.startManagedNodeOn(slot, slot)
}

// startManagedNodeOn starts a node with the folder of its slot on a simulated machine.
func (s *site) startManagedNodeOn(slot, machine string) *process {
	s.t.Helper()
	s.writeFile(slot+"/root.pem", s.readFile("root.pem"))
	managementAddress := s.addressAt(101 + int(slot[0]-'a'))
	folder := host{mounts: map[string]string{"/data": s.pathOf(slot)}}
	p := s.startOn(machine, nodeImage, folder, "node", "--root", "/data/root.pem", "--setup", "--door", managementAddress, "/data/node.yaml")
	harness.Await(s.t, &p.Process, "management API")
	return p
}

// initManagedCluster writes the operator's folder.
func (s *site) initManagedCluster() {
	s.t.Helper()
	s.writeFile("alice.txt", s.runClaviger("cluster", "operator-key", "--out", "alice.key", "--share-key", "alice-share.key"))
	pccs := s.startPrivatePCCS()
	s.runClaviger("cluster", "init", "production", "--sim", "world.json", "--constraint", nodeImage.Constraint(), "--operator", "alice.txt",
		"--pccs", pccs, "--pccs-ca", "pccs.pem", "--node", s.addressAt(1), "--node", s.addressAt(2), "--node", s.addressAt(3))
	s.managedCollateral = fmt.Sprintf("collateral: {url: %q, ca_file: pccs-ca.pem}", pccs)
}

// startPrivatePCCS starts a PCCS with a self-signed certificate, which it saves as pccs.pem. It returns the URL.
func (s *site) startPrivatePCCS() string {
	s.t.Helper()
	intel, err := pcsserver.New(pcsserver.Config{PKI: s.world.PKI(), Clock: s.world.Now, PCCS: true})
	if err != nil {
		s.t.Fatal(err)
	}
	pccs := httptest.NewTLSServer(intel)
	s.t.Cleanup(pccs.Close)
	s.writeFile("pccs.pem", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pccs.Certificate().Raw})))
	return pccs.URL
}

func (s *site) appendToSpec(text string) {
	s.t.Helper()
	s.writeFile("production/cluster.yaml", s.readFile("production/cluster.yaml")+text)
}

func (s *site) checkSnapshot(name string) {
	s.t.Helper()
	snapshot, err := zip.OpenReader(s.pathOf(name))
	if err != nil {
		s.t.Fatal(err)
	}
	defer snapshot.Close()
	if !slices.ContainsFunc(snapshot.File, func(f *zip.File) bool { return strings.HasSuffix(f.Name, ".records") }) {
		s.t.Errorf("none of the %d files of the snapshot is an archive", len(snapshot.File))
	}
}

func (s *site) addManagedFunctionHost() *process {
	s.t.Helper()
	s.writeFile("fn/root.pem", s.readFile("root.pem"))
	host := s.startDaemon("fn", runtimeImage, 0, "management API",
		"fn", "--root", "/data/root.pem", "--pin", s.pin(), "--setup", "--management", s.addressAt(404), "/data/fn.yaml")
	s.appendToSpec(fmt.Sprintf(`functions:
  hosts: {fn: %q}
  image: {constraints: [%q]}
  settings: {engine: interpreter, open_to_any_owner: true, %s}
`, s.addressAt(304), runtimeImage.Constraint(), s.managedCollateral))
	s.runClusterCommand("apply", "--yes")
	harness.Await(s.t, &host.Process, "msg=ready")
	return host
}
