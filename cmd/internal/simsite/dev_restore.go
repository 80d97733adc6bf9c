package simsite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/statefile"
)

// keptFile is what the operator of the simulated cluster keeps: its share opens the disks at the next start. On
// hardware the key and the shares are with people, away from the machines.
const keptFile = "dev-recovery.json"

const (
	maxKept     = 64 << 10 // bytes
	keptVersion = 1
)

// startCluster brings back the cluster of the last run, or founds one where there is none to bring back.
func (d *Dev) startCluster(ctx context.Context, o *DevOptions, world *sim.World) error {
	data, name := filepath.Join(o.Dir, "data"), filepath.Join(o.Dir, keptFile)
	kept, err := readKept(name)
	var places map[string]simcluster.Place
	if err == nil {
		places = kept.Nodes
	}
	switch {
	case o.Fresh:
		kept = nil
	case errors.Is(err, fs.ErrNotExist):
		if old, _ := filepath.Glob(filepath.Join(data, "kds-*")); len(old) > 0 {
			d.Note = "The directory is from an earlier version that did not save its secrets, so this is a new cluster."
		}
	case err != nil:
		return fmt.Errorf("%w; --fresh starts a new cluster", err)
	}
	if kept != nil {
		start := simcluster.Resume
		if o.Recover || !kept.Resumes {
			start = simcluster.Restart
			d.Note = "This start was a recovery, so there is a new root generation and a new CA. Later starts keep them."
		}
		d.cluster, err = start(ctx, world, data, slots, kept, o.Log)
		if err != nil {
			return fmt.Errorf("cannot restore the cluster of the last run; --fresh starts a new one: %w", err)
		}
		d.Restored = true
		return writeKept(name, d.cluster.Memory())
	}
	if o.Recover {
		return fmt.Errorf("--recover: %s has no cluster of an earlier run", o.Dir)
	}
	if err := discard(data, name); err != nil {
		return err
	}
	if d.cluster, err = simcluster.StartAt(ctx, world, data, slots, places, o.Log); err != nil {
		return err
	}
	return writeKept(name, d.cluster.Memory())
}

// discard removes what an earlier cluster has left: nobody has its keys any more. Other files in the directory are not dev's.
func discard(data, kept string) error {
	var old []string
	for _, pattern := range []string{"kds-*", "fn-*"} {
		found, err := filepath.Glob(filepath.Join(data, pattern))
		if err != nil {
			return err
		}
		old = append(old, found...)
	}
	var errs []error
	for _, name := range append(old, kept) {
		errs = append(errs, os.RemoveAll(name))
	}
	return errors.Join(errs...)
}

func readKept(name string) (*simcluster.Memory, error) {
	raw, err := durable.ReadStart(name, maxKept+1)
	if err != nil {
		return nil, err
	}
	m := new(simcluster.Memory)
	if len(raw) > maxKept {
		return nil, fmt.Errorf("%s has more than %d bytes", name, maxKept)
	}
	if err := statefile.Read(raw, keptVersion, m); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return m, nil
}

func writeKept(name string, m *simcluster.Memory) error {
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	e.SetIndent("", "  ")
	if err := e.Encode(m); err != nil {
		return err
	}
	return durable.Replace(name, text.Bytes(), 0o600)
}
