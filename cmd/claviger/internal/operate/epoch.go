package operate

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// findEpoch returns the cluster's current epoch. After a recovery, a node that has kept running (a survivor) still responds
// for the old epoch, in which the cluster has no quorum. The folder may not record the recovery yet. So if the first response
// names no leader, findEpoch also asks the other nodes, and uses the highest epoch that any of them proves.
func (s *site) findEpoch(ctx context.Context) (uint64, error) {
	flags := s.connectFlags()
	recorded, source, err := s.folderEpoch()
	if err != nil {
		return 0, err
	}
	flags.MinEpoch = recorded
	var epoch uint64
	err = flags.Look(ctx, func(ctx context.Context, v *connect.View) error {
		epoch = v.Client.Epoch()
		if !slices.ContainsFunc(v.Now.Members, isLeader) {
			epoch = max(epoch, newestProvenEpoch(ctx, v.Target))
		}
		return nil
	})
	if err != nil && recorded > 1 { // 1 is the epoch before any recovery
		return 0, fmt.Errorf("%w\nOnly nodes of epoch %d or later count, because of %s", err, recorded, source)
	}
	return epoch, err
}

func isLeader(m api.Member) bool { return m.Leader }

// folderEpoch returns the highest epoch that the folder records, and the file or setting that records it.
func (s *site) folderEpoch() (epoch uint64, source string, err error) {
	file, err := s.connectFlags().Pinned()
	if err != nil {
		return 0, "", err
	}
	policyFile := s.path(clusterspec.PolicyFile)
	_, saved, err := clusterspec.ReadPolicy(policyFile, file.Manifest)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, "", err
	}
	const withoutGenesis = false
	config, err := clusterspec.ParseNode(s.spec.NodeConfig(s.spec.Slots()[0], withoutGenesis)) // all nodes share min_epoch
	if err != nil {
		return 0, "", err
	}
	if config.MinEpoch > saved {
		return config.MinEpoch, "settings.min_epoch in " + s.path(clusterspec.File), nil
	}
	return saved, policyFile, nil
}

// newestProvenEpoch asks all endpoints at once. It returns 0 if none of them proves an epoch in time.
func newestProvenEpoch(ctx context.Context, target *connect.Target) uint64 {
	ctx, cancel := context.WithTimeout(ctx, connect.LeaderPatience)
	defer cancel()
	epochs := make([]uint64, len(target.File.Endpoints))
	var asking sync.WaitGroup
	for i, address := range target.File.Endpoints {
		asking.Go(func() { epochs[i] = epochAt(ctx, target, address) })
	}
	asking.Wait()
	return slices.Max(epochs)
}

// epochAt returns the epoch that the node at an address proves, or 0. Like connect.Flags.Look, it accepts a member whose
// TCB is out of date.
func epochAt(ctx context.Context, target *connect.Target, address string) uint64 {
	c, err := client.New(client.Config{
		ClusterID: target.File.ClusterID,
		Endpoints: []string{address},
		Root:      target.Root,
		Clock:     target.Now,
		AnyMember: true,
		NoMembers: true,
	})
	if err != nil {
		return 0
	}
	defer c.Close()
	ctx, cancel := connect.WhileOpen(ctx, address)
	defer cancel()
	_, _ = c.Cluster(ctx) // the handshake proves the epoch, whatever the answer is
	return c.Epoch()
}
