package kdsd

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/daemon"
)

func configListeningOn(peer, api string) *Config {
	c := &Config{Slot: "a", Data: "data", Cluster: "cluster.json"}
	c.Listen.Peer, c.Listen.API, c.Listen.Admin = peer, api, ":7301"
	return c
}

// A node that listens on a wildcard address must advertise a concrete one.
func TestWildcardAddressesAreNotAdvertised(t *testing.T) {
	t.Parallel()
	for _, at := range []string{"0.0.0.0:7101", "[::]:7101", ":7101", "[::ffff:0.0.0.0]:7101"} {
		if err := configListeningOn(at, "10.0.0.1:7201").Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "advertise.peer") {
			t.Errorf("listen.peer %s: %v; want ErrConfig that names advertise.peer", at, err)
		}
		if err := configListeningOn("10.0.0.1:7101", at).Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "advertise.api") {
			t.Errorf("listen.api %s: %v; want ErrConfig that names advertise.api", at, err)
		}
		c := configListeningOn(at, at)
		c.Advertise.Peer, c.Advertise.API = "kds-a.example:7101", "10.0.0.1:7201"
		if err := c.Resolve("/x"); err != nil || c.Advertise.Peer != "kds-a.example:7101" {
			t.Errorf("with advertise: %v; want the advertised address kept", err)
		}
		c.Advertise.API = at
		if err := c.Resolve("/x"); !errors.Is(err, daemon.ErrConfig) {
			t.Errorf("advertise.api %s: %v; want ErrConfig", at, err)
		}
		c = configListeningOn("10.0.0.1:7101", "10.0.0.1:7201")
		c.Genesis = (&Genesis{Endpoints: []string{at}})
		if !errors.Is(c.Resolve("/x"), daemon.ErrConfig) {
			t.Errorf("the wildcard endpoint %s was not refused with ErrConfig", at)
		}
	}
}

// A bootstrap fails early if the cluster file cannot be written, before the operators gather to approve it.
func TestBootstrapNeedsAWritableClusterFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := &Config{Cluster: filepath.Join(dir, "etc", "cluster.json"), Genesis: &Genesis{}}
	_, err := c.prepareGenesis(Platform{}, FoundDoomed, slog.New(slog.DiscardHandler))
	if _, usage := errors.AsType[*cli.UsageError](err); !usage || !strings.Contains(err.Error(), "etc") {
		t.Errorf("a folder that is missing: %v; want a usage error that names it", err)
	}
	if err := os.Mkdir(filepath.Join(dir, "etc"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := c.prepareGenesis(Platform{}, FoundDoomed, slog.New(slog.DiscardHandler)); err != nil {
		t.Error(err)
	}
	if list, err := os.ReadDir(filepath.Join(dir, "etc")); err != nil || len(list) != 0 {
		t.Errorf("prepareGenesis left the files %v, %v; want none", list, err)
	}
}
