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

func listening(peer, api string) *Config {
	c := &Config{Slot: "a", Data: "data", Cluster: "cluster.json"}
	c.Listen.Peer, c.Listen.API, c.Listen.Admin = peer, api, ":7301"
	return c
}

// Whoever listens on all addresses has to say which one others call.
func TestWildcardAddressesAreNotAdvertised(t *testing.T) {
	t.Parallel()
	for _, at := range []string{"0.0.0.0:7101", "[::]:7101", ":7101", "[::ffff:0.0.0.0]:7101"} {
		if err := listening(at, "10.0.0.1:7201").Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "advertise.peer") {
			t.Errorf("listen.peer %s: %v", at, err)
		}
		if err := listening("10.0.0.1:7101", at).Resolve("/x"); !errors.Is(err, daemon.ErrConfig) || !strings.Contains(err.Error(), "advertise.api") {
			t.Errorf("listen.api %s: %v", at, err)
		}
		c := listening(at, at)
		c.Advertise.Peer, c.Advertise.API = "kds-a.example:7101", "10.0.0.1:7201"
		if err := c.Resolve("/x"); err != nil || c.Advertise.Peer != "kds-a.example:7101" {
			t.Errorf("with advertise: %v", err)
		}
		c.Advertise.API = at
		if err := c.Resolve("/x"); !errors.Is(err, daemon.ErrConfig) {
			t.Errorf("advertise.api %s: %v", at, err)
		}
		c = listening("10.0.0.1:7101", "10.0.0.1:7201")
		if c.Genesis = (&Genesis{Endpoints: []string{at}}); !errors.Is(c.Resolve("/x"), daemon.ErrConfig) {
			t.Errorf("an endpoint %s for clients is taken", at)
		}
	}
}

// People do not come together for a cluster whose file cannot be written.
func TestBootstrapNeedsAWritableClusterFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := &Config{Cluster: filepath.Join(dir, "etc", "cluster.json"), Genesis: &Genesis{}}
	_, err := c.prepareGenesis(Platform{}, FoundDoomed, slog.New(slog.DiscardHandler))
	if _, usage := errors.AsType[*cli.UsageError](err); !usage || !strings.Contains(err.Error(), "etc") {
		t.Errorf("a folder that is missing: %v", err)
	}
	if err := os.Mkdir(filepath.Join(dir, "etc"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := c.prepareGenesis(Platform{}, FoundDoomed, slog.New(slog.DiscardHandler)); err != nil {
		t.Error(err)
	}
	if list, err := os.ReadDir(filepath.Join(dir, "etc")); err != nil || len(list) != 0 {
		t.Errorf("it left %v, %v", list, err)
	}
}
