package connect

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/textfile"
)

// After a recovery, a node that has kept running still answers for the epoch that has ended. Commands avoid such a survivor in
// two ways: they require the epoch that the cluster folder records, and they look for a later epoch if a node cannot serve.

// maxSpecFile is the maximum size of a cluster.yaml from which the epoch is read, in bytes.
const maxSpecFile = 1 << 20

// recordedEpoch returns the higher of a cluster file's min_epoch and its folder's, and says where that is set.
func recordedEpoch(name string, file *clusterfile.File) (epoch uint64, source string) {
	epoch, path := FolderEpoch(name)
	if file.MinEpoch > epoch {
		return file.MinEpoch, "min_epoch in " + name
	}
	return epoch, "settings.min_epoch in " + path
}

// FolderEpoch returns settings.min_epoch of the specification beside a cluster file, and the specification's path. It returns 0
// if there is none. It also does so for a damaged file, because an unfinished edit must not block a revocation.
func FolderEpoch(clusterFile string) (epoch uint64, path string) {
	if filepath.Base(clusterFile) != clusterName {
		return 0, "" // the folder around a renamed cluster file may belong to another cluster
	}
	for _, name := range specNames {
		path := filepath.Join(filepath.Dir(clusterFile), name)
		if epoch, err := readMinEpoch(path); err == nil {
			return epoch, path
		}
	}
	return 0, ""
}

func readMinEpoch(path string) (uint64, error) {
	raw, err := durable.Read(path, maxSpecFile)
	if err != nil {
		return 0, err
	}
	text, err := textfile.Text(raw)
	if err != nil {
		return 0, err
	}
	var spec struct {
		Settings struct {
			MinEpoch uint64 `yaml:"min_epoch"`
		} `yaml:"settings"`
	}
	if err := yaml.Unmarshal(text, &spec); err != nil {
		return 0, err
	}
	return spec.Settings.MinEpoch, nil
}

// explainEpoch adds to a failure to reach the cluster that a file rules out earlier epochs, if it does.
func (t *Target) explainEpoch(err error) error {
	if t.epochSource == "" || t.minEpoch <= 1 {
		return err
	}
	return fmt.Errorf("%w\nOnly nodes of epoch %d or later count, because of %s", err, t.minEpoch, t.epochSource)
}

// openNewestEpoch is like open. If the first node to answer may be a survivor, it also asks the others for up to searchTimeout,
// and prefers a later epoch. That serves people whose folder is outdated, or who have only the cluster file.
func (v *View) openNewestEpoch(ctx context.Context, searchTimeout time.Duration) error {
	if err := v.open(ctx, anyNodePolicy); err != nil {
		return v.Target.explainEpoch(err)
	}
	serves := leaderIndex(v.Now) >= 0 && !v.Now.Ended
	if serves || len(v.Target.File.Endpoints) == 1 {
		return nil
	}
	newest := v.NewestEpoch(ctx, searchTimeout)
	if newest <= v.Now.Epoch {
		return nil
	}
	v.Client.Close()
	v.Target.minEpoch = newest
	return v.open(ctx, anyNodePolicy)
}

// NewestEpoch asks all endpoints at once, and returns the highest epoch that a node has proved within the timeout.
func (v *View) NewestEpoch(ctx context.Context, timeout time.Duration) uint64 {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	epochs := make([]uint64, len(v.Target.File.Endpoints))
	var asking sync.WaitGroup
	for i, address := range v.Target.File.Endpoints {
		asking.Go(func() { epochs[i] = v.epochAt(ctx, address) })
	}
	asking.Wait()
	return slices.Max(epochs)
}

// epochAt returns the epoch that the node at an address proves. If it proves none, the result is at most the view's epoch.
func (v *View) epochAt(ctx context.Context, address string) uint64 {
	c, err := v.Ask(anyNodePolicy, address) // a recovery can fall back to an earlier node policy
	if err != nil {
		return 0
	}
	defer c.Close()
	ctx, cancel := WhileOpen(ctx, address)
	defer cancel()
	_, _ = c.Cluster(ctx) // the handshake proves the epoch, whatever the answer is
	return c.Epoch()
}
