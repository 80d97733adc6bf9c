package kds

import (
	"context"

	"github.com/claviger/claviger/kds/api"
)

// LogHead returns the signed head of the transparency log, for monitors of that log. The head covers the entries that this
// node has applied. So a node that is behind returns an older head of the same log.
func (s *Service) LogHead(context.Context) (api.LogHead, error) {
	head, err := s.logHead()
	return head, s.finishRequest("log_head", err)
}

func (s *Service) logHead() (api.LogHead, error) {
	view, _, err := s.checkedView()
	if err != nil {
		return api.LogHead{}, err
	}
	return api.SignLogHead(s.secrets.Identity(), view.ClusterID, view.Epoch, view.Log.Size, view.Log.Root)
}

// LogLeaves returns at most api.MaxLeaves leaves of the transparency log, beginning at the given index. If this node does not
// have that leaf, they begin at the next leaf that it has.
func (s *Service) LogLeaves(_ context.Context, from uint64) (api.LogLeaves, error) {
	if _, _, err := s.checkedView(); err != nil {
		return api.LogLeaves{}, s.finishRequest("log_leaves", err)
	}
	first, leaves := s.leaves(from)
	out := api.LogLeaves{From: first, Leaves: []byte{}}
	for _, leaf := range leaves[:min(len(leaves), api.MaxLeaves)] {
		out.Leaves = append(out.Leaves, leaf[:]...)
	}
	return out, s.finishRequest("log_leaves", nil)
}
