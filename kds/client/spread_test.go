package client

import (
	"testing"
	"time"
)

func TestClientReturnsToARestartedNode(t *testing.T) {
	inSite(t, func(s *site) {
		c := s.newClient([]string{"n0:1", "n1:1"})
		order := c.endpoints.ranked()
		wantFirst := func(want string) {
			s.Helper()
			s.mustAnswer(c)
			if got := c.endpoints.orderForCall(); got[0] != want {
				s.Errorf("the client uses %s, want %s", got[0], want)
			}
		}
		first := s.startNode(order[0]).reportMembers(order...)
		s.startNode(order[1]).reportMembers(order...)
		wantFirst(order[0])
		first.stop()
		wantFirst(order[1])
		time.Sleep(2 * time.Minute)
		wantFirst(order[1])
		s.startNode(order[0]).reportMembers(order...)
		time.Sleep(5 * time.Minute)
		wantFirst(order[0])
	})
}
