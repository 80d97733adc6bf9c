package connect

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds/api"
)

// The simulator in claviger-dev is used only for a manifest that has its root of trust and is also marked as simulated.
func TestDevWorldIsForItsOwnSimulatedCluster(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir(DevDirectory, 0o700); err != nil {
		t.Fatal(err)
	}
	world, err := sim.CreateWorld(filepath.Join(DevDirectory, "world.json"))
	if err != nil {
		t.Fatal(err)
	}
	id := world.Root().ID()
	for root, want := range map[api.RootOfTrust]bool{{ID: id, Simulated: true}: true, {ID: id}: false, {ID: [32]byte{1}, Simulated: true}: false} {
		if got, _ := DevWorld(&cli.Streams{Err: io.Discard}, &api.Manifest{Root: root}); (got != nil) != want {
			t.Errorf("root %+v: simulator found = %t, want %t", root, !want, want)
		}
	}
}

// With a simulator that the user has not named, commands may send data only to this machine. MaySend only parses the URL, so the test
// sends nothing.
func TestDefaultSimulatorEncryptsOnlyForLocalURLs(t *testing.T) {
	t.Parallel()
	for to, local := range map[string]bool{
		"http://127.0.0.1:7401": true, "http://localhost": true, "http://[::1]:80": true, "https://fn.example": false, "http://localhost@fn.example": false, "http://192.0.2.1": false,
	} {
		if err := (&Target{implicitWorld: true}).MaySend(to); (err == nil) != local {
			t.Errorf("MaySend(%s) with the default simulator = %v, want allowed: %t", to, err, local)
		}
		if err := new(Target).MaySend(to); err != nil {
			t.Errorf("%s, with a cluster that is named: %v", to, err)
		}
	}
}
