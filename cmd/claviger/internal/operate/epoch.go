package operate

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/kds/api"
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
	err = flags.WithAnyMember(ctx, func(ctx context.Context, v *connect.View) error {
		epoch = v.Client.Epoch()
		if !slices.ContainsFunc(v.Now.Members, isLeader) {
			epoch = max(epoch, v.NewestEpoch(ctx, connect.LeaderPatience)) // WithAnyMember waits less long for slow nodes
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
	policyFile := s.path(clusterfolder.PolicyFile)
	_, saved, err := clusterfolder.ReadPolicy(policyFile, file.Manifest)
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
