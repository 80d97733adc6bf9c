package client

import (
	"errors"
	"fmt"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A node without the endpoints means "no holds" only while the cluster is below their level.
func TestHoldsAtAnEarlierNode(t *testing.T) {
	for _, level := range []uint64{levelHolds - 1, levelHolds} {
		t.Run(fmt.Sprint("level ", level), func(t *testing.T) {
			inSite(t, func(s *site) {
				s.node("a:1").service.describe = func(c *api.Cluster) { c.Level = level }
				c := s.client([]string{"a:1"})
				held, err1 := c.Hold(s.Context(), api.HoldRequest{Constraint: appImage.Constraint(), Holder: api.Holder{Kind: api.HolderProgram, Name: "db"}})
				now, err2 := c.Versions(s.Context(), api.VersionsRequest{Constraint: appImage.Constraint()})
				if level == levelHolds {
					if !errors.Is(err1, errNoEndpoint) || !errors.Is(err2, errNoEndpoint) {
						s.Errorf("in a cluster with holds: %v, %v", err1, err2)
					}
					return
				}
				want := api.LiveVersions{Generation: 1, Counter: 1}
				if err := errors.Join(err1, err2); err != nil || held.Outcome != api.HoldUnsupported || held.Live != want || now.Holds || now.Live != want {
					s.Errorf("%+v, %+v, %v", held, now, err)
				}
			})
		})
	}
}
