package client

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/httpapi"
)

// logService is a service that also serves its log.
type logService struct {
	*service
	leaves api.LogLeaves
	head   api.LogHead
}

func (l logService) LogHead(context.Context) (api.LogHead, error) { return l.head, nil }

func (l logService) LogLeaves(context.Context, uint64) (api.LogLeaves, error) { return l.leaves, nil }

// withService makes a node use the given service.
func (s *site) withService(other httpapi.Service) func(*nodeConfig) {
	return func(c *nodeConfig) {
		c.build = func(http.Handler) http.Handler {
			h, err := httpapi.New(httpapi.Config{Service: other, Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				s.Fatal(err)
			}
			return h
		}
	}
}

// The client accepts a log head only if the pinned cluster signed it, for the node's epoch or a later one.
func TestLogHeads(t *testing.T) {
	for name, tc := range map[string]struct {
		signer  byte
		cluster byte
		epoch   uint64
		good    bool
	}{
		"the node's epoch": {1, 0, 5, true}, "a later one": {1, 0, 6, true}, "an earlier one": {1, 0, 4, false},
		"signed by another": {2, 0, 5, false}, "of another cluster": {1, 1, 5, false},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				id := s.cluster.id
				id[0] ^= tc.cluster
				head, err := api.SignLogHead(newSigner(tc.signer), id, tc.epoch, 70, api.ID{2})
				if err != nil {
					s.Fatal(err)
				}
				s.startNode("a:1", s.withService(logService{head: head}))
				got, err := s.newClient([]string{"a:1"}).LogHead(s.Context())
				if tc.good && (err != nil || got != head) {
					s.Errorf("LogHead = %+v, %v; want the signed head", got, err)
				}
				if !tc.good && !errors.Is(err, ErrReply) {
					s.Errorf("LogHead: got %v, want ErrReply", err)
				}
			})
		})
	}
}

// A node may return later or fewer leaves than requested, but no earlier or partial ones, and at most MaxLeaves.
func TestLogLeaves(t *testing.T) {
	for name, tc := range map[string]struct {
		from uint64
		size int
		want int // the number of leaves, or -1 for ErrReply
	}{
		"those asked for": {5, 64, 2}, "later ones": {6, 32, 1}, "the end": {5, 0, 0}, "as many as there may be": {5, 32 * api.MaxLeaves, api.MaxLeaves},
		"earlier ones": {4, 64, -1}, "half a leaf": {5, 48, -1}, "too many": {5, 32 * (api.MaxLeaves + 1), -1},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				s.startNode("a:1", s.withService(logService{leaves: api.LogLeaves{From: tc.from, Leaves: make([]byte, tc.size)}}))
				from, leaves, err := s.newClient([]string{"a:1"}).LogLeaves(s.Context(), 5)
				switch {
				case tc.want < 0 && !errors.Is(err, ErrReply):
					s.Errorf("%d leaves from %d, %v; want ErrReply", len(leaves), from, err)
				case tc.want >= 0 && (err != nil || from != tc.from || len(leaves) != tc.want):
					s.Errorf("%d leaves from %d, %v; want %d from %d", len(leaves), from, err, tc.want, tc.from)
				}
			})
		})
	}
}
