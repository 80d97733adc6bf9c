package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// reportMembers makes the node report the addresses as members, with the first as the leader.
func (n *member) reportMembers(addresses ...string) *member {
	n.service.mu.Lock() // a client's background requests may reach the node already
	defer n.service.mu.Unlock()
	n.service.describe = func(c *api.Cluster) {
		for i, a := range addresses {
			c.Members = append(c.Members, api.Member{Slot: fmt.Sprint("s", i), Incarnation: 1, ServerID: api.ID{byte(i + 1)}, APIAddr: a, Voter: true, Leader: i == 0})
		}
	}
	return n
}

// noMembers turns member discovery off. Tests that count requests need that, too.
func noMembers(c *Config) { c.NoMembers = true }

func (s *site) askPublicKey(c *Client) error {
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	_, err := c.PublicKey(ctx, api.PublicKeyRequest{Constraint: appImage.Constraint(), Name: "k", Purpose: "x25519", Newest: true})
	return err
}

func (s *site) mustAnswer(c *Client) {
	s.Helper()
	if err := s.askPublicKey(c); err != nil {
		s.Fatal(err)
	}
}

func TestIdleClientFollowsTheMembers(t *testing.T) {
	inSite(t, func(s *site) {
		old := s.startNode("n0:1").reportMembers("n0:1", "n1:1")
		c := s.newClient([]string{"n0:1"})
		s.mustAnswer(c)
		for i := 1; i <= 3; i++ {
			time.Sleep(2 * memberPollInterval)
			own := fmt.Sprintf("n%d:1", i)
			next := s.startNode(own).reportMembers(own, fmt.Sprintf("n%d:1", i+1))
			old.stop()
			old = next
		}
		s.mustAnswer(c)
	})
}

// Until the client has the members, it cannot fail over from its only endpoint.
func TestFirstPollDuringAnElectionIsRepeatedSoon(t *testing.T) {
	inSite(t, func(s *site) {
		a := s.startNode("a:1") // it names no leader yet
		s.startNode("d:1")
		c := s.newClient([]string{"a:1"})
		s.mustAnswer(c)
		time.Sleep(memberPollDelay + memberPollDelay/2)
		a.reportMembers("a:1", "d:1")
		time.Sleep(memberPollDelay)
		a.stop()
		s.mustAnswer(c)
	})
}

// A cluster that stays without a leader must not get a poll from every client each second.
func TestEarlyPollsAreBounded(t *testing.T) {
	inSite(t, func(s *site) {
		a := s.startNode("a:1") // it never names a leader
		s.mustAnswer(s.newClient([]string{"a:1"}))
		before := a.service.countCalls()
		const early = 1 + maxEarlyPolls
		time.Sleep(early*memberPollDelay + memberPollDelay/2) // so that no poll is due while the test counts
		for intervals := range 3 {
			if polls := a.service.countCalls() - before; polls != early+intervals {
				s.Errorf("%d polls after %d regular intervals, want %d", polls, intervals, early+intervals)
			}
			time.Sleep(memberPollInterval)
		}
	})
}

func TestMembersOutliveARestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "members.json")
	inSite(t, func(s *site) {
		keep := func(c *Config) { c.MembersFile = file }
		a := s.startNode("a:1").reportMembers("a:1", "d:1")
		s.startNode("d:1").reportMembers("d:1")
		c := s.newClient([]string{"a:1"}, keep)
		s.mustAnswer(c)
		c.Close()
		a.stop()
		if err := s.askPublicKey(s.newClient([]string{"a:1"})); !errors.Is(err, context.DeadlineExceeded) {
			s.Errorf("without the file: got %v, want DeadlineExceeded", err)
		}
		s.mustAnswer(s.newClient([]string{"a:1"}, keep))
	})
}

// The host puts a node of other code at a member's address.
func TestLearnedAddressProvesItself(t *testing.T) {
	inSite(t, func(s *site) {
		a := s.startNode("a:1").reportMembers("a:1", "d:1")
		leaky := s.startNode("d:1", func(c *nodeConfig) { c.image = otherImage })
		c := s.newClient([]string{"a:1"})
		s.mustAnswer(c)
		time.Sleep(memberPollInterval)
		a.stop()
		if err := s.askPublicKey(c); !errors.Is(err, ErrNode) || leaky.service.countCalls() != 0 {
			s.Errorf("%v, after %d requests to the other code; want ErrNode and no requests", err, leaky.service.countCalls())
		}
	})
}

func TestNoMembers(t *testing.T) {
	inSite(t, func(s *site) {
		a := s.startNode("a:1").reportMembers("a:1", "d:1")
		c := s.newClient([]string{"a:1"}, noMembers)
		if _, err := c.Cluster(s.Context()); err != nil {
			s.Fatal(err)
		}
		time.Sleep(2 * memberPollInterval)
		a.stop()
		if err := s.askPublicKey(c); err == nil || a.service.countCalls() != 1 || slices.Contains(s.net.dialledAddresses(), "d:1") {
			s.Errorf("%v, after %d requests and connections to %v; want an error, one request, and no connection to d:1", err, a.service.countCalls(), s.net.dialledAddresses())
		}
	})
}

// Each dead address delays a call by a quarter of a second, however many come before the one that works.
func TestDeadAddressesCostLittle(t *testing.T) {
	inSite(t, func(s *site) {
		s.startNode("a:1")
		dead := []string{"gone:1", "gone:2", "gone:3"}
		c := s.newClient(append(dead, "a:1"), func(c *Config) {
			dial := c.Net
			c.Net = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if addr != "a:1" {
					<-ctx.Done()
					return nil, ctx.Err()
				}
				return dial(ctx, network, addr)
			}
		})
		c.endpoints.putLast("a:1")
		for _, want := range []time.Duration{time.Duration(len(dead)) * connectDelay, 0} { // the second call starts at a:1
			began := time.Now()
			_, _, err := c.Key(s.Context(), keyRequest)
			if took := time.Since(began); err != nil || took != want {
				s.Errorf("got %v after %v, want a key after %v", err, took, want)
			}
		}
	})
}
