package connect

import (
	"crypto/ed25519"
	"encoding/json"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
)

// plantDevDirectory changes to a new working directory that contains a claviger-dev folder, as a malicious repository could.
func plantDevDirectory(t *testing.T) (*Flags, api.RootOfTrust) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(DevDirectory, 0o700); err != nil {
		t.Fatal(err)
	}
	world, err := sim.CreateWorld(filepath.Join(DevDirectory, simworld.WorldFile))
	if err != nil {
		t.Fatal(err)
	}
	return &Flags{Streams: &cli.Streams{Err: io.Discard}}, api.RootOfTrust{ID: world.Root().ID(), Simulated: true}
}

func writeCluster(t *testing.T, dir string, root api.RootOfTrust, endpoints ...string) {
	t.Helper()
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey)
	m := api.Manifest{Version: api.ManifestVersion, Name: "planted", Root: root, NodePolicy: []string{simworld.NodeImage.Constraint()},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{key}}, Nonce: [32]byte{1}}
	manifest, err := m.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	id, err := api.ClusterID(manifest, key)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := json.Marshal(clusterfile.File{ClusterID: id, Manifest: manifest, IdentityKey: key, Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	clitest.Write(t, filepath.Join(dir, clusterName), string(raw))
}

// listenOnLoopback returns the address of a listener that stays open until the test ends.
func listenOnLoopback(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

func TestDevDirectoryPinsNoRealCluster(t *testing.T) {
	f, _ := plantDevDirectory(t)
	writeCluster(t, DevDirectory, api.RootOfTrust{ID: attest.IntelRoot().ID()}, listenOnLoopback(t))
	if _, err := f.Pinned(); err == nil || !strings.Contains(err.Error(), "does not belong to the simulator") {
		t.Errorf("Pinned with a hardware cluster in claviger-dev: got %v, want an error that it does not belong to the simulator", err)
	}
	f.Cluster = filepath.Join(DevDirectory, clusterName)
	if _, err := f.Pinned(); err != nil {
		t.Error(err)
	}
}

// The folder of a new app has a copy of the simulator's cluster file. Naming that copy does not count as choosing the simulator, so
// remote URLs still need --sim. MaySend only parses the URL.
func TestCopyOfTheClusterFileNamesNoSimulator(t *testing.T) {
	f, root := plantDevDirectory(t)
	writeCluster(t, ".", root, listenOnLoopback(t))
	for world, named := range map[string]bool{"": false, filepath.Join(DevDirectory, simworld.WorldFile): true} {
		f.Sim, f.Cluster = world, clusterName
		target, err := f.Open()
		if err != nil {
			t.Fatal(err)
		}
		if err := target.MaySend("https://app.example"); (err == nil) != named {
			t.Errorf("MaySend to a remote URL with --sim %q = %v, want allowed: %t", world, err, named)
		}
	}
}

// The cluster in claviger-dev is refused if it lists a remote node. The first endpoint accepts connections, so the second is never
// dialled.
func TestDefaultSimulatorMustHaveOnlyLocalNodes(t *testing.T) {
	f, root := plantDevDirectory(t)
	writeCluster(t, DevDirectory, root, listenOnLoopback(t), "kds.example:7201")
	if _, err := f.Open(); err == nil || !strings.Contains(err.Error(), "another machine") {
		t.Errorf("Open: got %v, want an error about a node on another machine", err)
	}
}
