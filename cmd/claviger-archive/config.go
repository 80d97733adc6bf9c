package main

import (
	"fmt"
	"net/netip"

	"github.com/claviger/claviger/cmd/internal/daemon"
)

const (
	kindBolt = "bolt"
	kindFile = "file"
)

// Config is the YAML configuration of the server. Unknown keys are refused.
type Config struct {
	// Listen is the host:port to which nodes connect. The protocol is plain TCP, so use loopback or a private network.
	Listen string `yaml:"listen"`
	// Clients lists the addresses or networks of the nodes, and of machines that run a recovery. If it is not set, any
	// client may connect.
	Clients []string `yaml:"clients"`
	// Data is the directory for the archives of one cluster, with a subdirectory for each boot. It is created if it is
	// missing. The server never removes anything from it; 'claviger cluster prune' does.
	Data string `yaml:"data"`
	// Archive is how new archives are stored: "file" (the default) or "bolt". Only "file" survives a full disk.
	Archive string `yaml:"archive"`
	// Log says how to log.
	Log daemon.Log `yaml:"log"`

	networks []netip.Prefix // parsed from Clients
}

// Resolve validates c, fills in defaults, and makes its paths absolute. Relative paths start at dir.
func (c *Config) Resolve(dir string) error {
	if err := daemon.Address("listen", c.Listen); err != nil {
		return err
	}
	switch c.Archive {
	case "":
		c.Archive = kindFile
	case kindBolt, kindFile:
	default:
		return fmt.Errorf("%w: archive %q: write %s or %s", daemon.ErrConfig, c.Archive, kindBolt, kindFile)
	}
	var err error
	c.networks, err = parseClients(c.Clients)
	if err != nil {
		return err
	}
	c.Data, err = daemon.Path("data", c.Data, dir)
	return err
}
