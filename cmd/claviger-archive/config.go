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

// Config is the YAML file of the server. Every key is listed here; others are refused.
type Config struct {
	// Listen is where nodes connect, host:port. The protocol is plain TCP: loopback, or a network of the hosts' own.
	Listen string `yaml:"listen"`
	// Clients are the addresses or networks of the nodes, and of machines that recover. Without the key everybody may connect.
	Clients []string `yaml:"clients"`
	// Data is the directory below which each boot gets its own; it is made when missing. It is for one cluster. The server never
	// removes anything in it: 'claviger cluster prune' does.
	Data string `yaml:"data"`
	// Archive is how archives are stored: "bolt" (the default) or "file".
	Archive string `yaml:"archive"`
	// Log says how to log.
	Log daemon.Log `yaml:"log"`

	networks []netip.Prefix // of Clients
}

// Resolve checks c and makes its paths absolute, relative ones starting from dir.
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
	if c.networks, err = parseClients(c.Clients); err != nil {
		return err
	}
	c.Data, err = daemon.Path("data", c.Data, dir)
	return err
}

func (c *Config) backend() remote.Directory {
	if c.Archive == kindFile {
		return remote.Directory{
			Root: c.Data,
			Make: func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
				return archive(file.Create(root, id))
			},
			Read: func(_ context.Context, dir string) iter.Seq2[[]byte, error] { return file.Records(dir) },
		}
	}
	readers := make(chan struct{}, maxReaders)
	return remote.Directory{
		Root: c.Data,
		Make: func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
			return archive(bolt.Create(root, id))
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
				isolated(ctx, maxReaderIdle, self, "read-bolt", dir)(yield)
			}
		},
	}
}

// archive keeps a nil pointer out of the interface.
func archive[A raftstore.Archive](a A, err error) (raftstore.Archive, error) {
	if err != nil {
		return nil, err
	}
	return a, nil
}
