package node

import (
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/tiles"
)

// After a burst of 20,000 key releases, the nodes must still have every leaf that the publisher of the transparency log needs.
func TestABurstOfReleasesCanBePublished(t *testing.T) {
	testtier.Long(t)
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		nodes := s.startNodes("a", "b", "c")
		app := s.newAppClient(s.awaitLeader().APIAddr())
		var sources []tiles.Node
		for _, n := range nodes {
			sources = append(sources, s.newAppClient(n.APIAddr()))
		}
		s.mustGetKey(app)
		cluster, err := app.Cluster(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		publisher := &tiles.Publisher{ClusterID: cluster.ClusterID, IdentityKey: cluster.IdentityKey, Dir: t.TempDir()}
		if _, err := publisher.Publish(t.Context(), sources); err != nil {
			t.Fatal("before the burst:", err)
		}

		start := time.Now()
		var callers sync.WaitGroup
		for range 200 {
			callers.Go(func() {
				for range 100 {
					if _, _, err := app.Key(t.Context(), api.KeyRequest{Constraint: appImage.Constraint(), Name: "db", Purpose: "aes-256", Newest: true}); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		callers.Wait()
		took := time.Since(start)

		time.Sleep(time.Minute)
		if _, err := publisher.Publish(t.Context(), sources); err != nil {
			t.Errorf("a minute after 20,000 releases in %s, with three healthy nodes: %v, want no error", took, err)
		}
	})
}
