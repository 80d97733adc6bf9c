package main

import (
	"context"
	"fmt"
	"iter"
	"net/netip"
	"os"

	"github.com/claviger/claviger/cmd/internal/daemon"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/bolt"
	"github.com/claviger/claviger/raftstore/archive/file"
	"github.com/claviger/claviger/raftstore/archive/remote"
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
	// Archive is how archives are stored: "bolt" (the default) or "file".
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
		c.Archive = kindBolt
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

// backend returns the storage for the configured kind of archive. It reads bolt databases in child processes, at most
// maxReaders at a time.
func (c *Config) backend() remote.Directory {
	if c.Archive == kindFile {
		return remote.Directory{
			Root: c.Data,
			Make: func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
				return asArchive(file.Create(root, id))
			},
			Read: func(_ context.Context, dir string) iter.Seq2[[]byte, error] { return file.Records(dir) },
		}
	}
	readers := make(chan struct{}, maxReaders)
	return remote.Directory{
		Root: c.Data,
		Make: func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
			return asArchive(bolt.Create(root, id))
		},
		Read: func(ctx context.Context, dir string) iter.Seq2[[]byte, error] {
			return func(yield func([]byte, error) bool) {
				select {
				case readers <- struct{}{}:
					defer func() { <-readers }()
				default:
					yield(nil, remote.ErrBusy)
					return
				}
				self, err := os.Executable()
				if err != nil {
					yield(nil, err)
					return
				}
				records := recordsFromProcess(ctx, maxReaderIdle, self, "read-bolt", dir)
				records(yield)
			}
		},
	}
}

// asArchive converts the result of a constructor to the interface type. After an error, it returns a nil interface instead
// of one that contains a nil pointer.
func asArchive[A raftstore.Archive](a A, err error) (raftstore.Archive, error) {
	if err != nil {
		return nil, err
	}
	return a, nil
}
