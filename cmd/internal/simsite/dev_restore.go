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

// recoveryFile stores the simulated operator's key and recovery share, with which the next start decrypts the archives.
// For a real cluster, the operators keep their keys and shares away from the machines.
const recoveryFile = "dev-recovery.json"

const (
	maxRecoveryFile     = 64 << 10 // bytes
	recoveryFileVersion = 1
)

// startCluster restores the cluster of the last run, or bootstraps a new one if there is none or o.Fresh is set.
func (d *Dev) startCluster(ctx context.Context, o *DevOptions, world *sim.World) error {
	data := filepath.Join(o.Dir, "data")
	name := filepath.Join(o.Dir, recoveryFile)
	kept, err := readRecoveryFile(name)
	var places map[string]simcluster.Place // even a new cluster reuses the addresses of the last run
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
		start := simcluster.Resume      // continues the same epoch
		if o.Recover || !kept.Resumes { // a file of release 0.8.0 or earlier lacks Resumes
			start = simcluster.Restart // recovers the cluster into a new epoch
			d.Note = "This start was a recovery, so there is a new root generation and a new CA. Later starts keep them."
		}
		d.cluster, err = start(ctx, world, data, slots, kept, o.Log)
		if err != nil {
			return fmt.Errorf("cannot restore the cluster of the last run; --fresh starts a new one: %w", err)
		}
		d.Restored = true
		return writeRecoveryFile(name, d.cluster.Memory())
	}

	if o.Recover {
		return fmt.Errorf("--recover: %s has no cluster of an earlier run", o.Dir)
	}
	if err := discardOldCluster(data, name); err != nil {
		return err
	}
	d.cluster, err = simcluster.StartAt(ctx, world, data, slots, places, o.Log)
	if err != nil {
		return err
	}
	return writeRecoveryFile(name, d.cluster.Memory())
}

// discardOldCluster removes the data and the recovery file of an earlier cluster, whose keys are about to be lost. It leaves
// other files in the directory alone, because 'claviger dev' did not create them.
func discardOldCluster(data, recoveryPath string) error {
	var old []string
	for _, pattern := range []string{"kds-*", "fn-*"} {
		found, err := filepath.Glob(filepath.Join(data, pattern))
		if err != nil {
			return err
		}
		old = append(old, found...)
	}
	var errs []error
	for _, name := range append(old, recoveryPath) {
		errs = append(errs, os.RemoveAll(name))
	}
	return errors.Join(errs...)
}

func readRecoveryFile(name string) (*simcluster.Memory, error) {
	raw, err := durable.ReadStart(name, maxRecoveryFile+1) // one more byte reveals an oversized file
	if err != nil {
		return nil, err
	}
	m := new(simcluster.Memory)
	if len(raw) > maxRecoveryFile {
		return nil, fmt.Errorf("%s has more than %d bytes", name, maxRecoveryFile)
	}
	if err := statefile.Read(raw, recoveryFileVersion, m); err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return m, nil
}

func writeRecoveryFile(name string, m *simcluster.Memory) error {
	var text bytes.Buffer
	e := json.NewEncoder(&text)
	e.SetIndent("", "  ")
	if err := e.Encode(m); err != nil {
		return err
	}
	return durable.Replace(name, text.Bytes(), 0o600)
}
