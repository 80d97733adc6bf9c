package node

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// A node whose clock is ahead does not refuse a statement as expired; it answers busy, and the client asks another node.
func TestAClockAheadRefusesNoStatement(t *testing.T) {
	inFakeTime(t, func(t *testing.T) {
		s, clock := newSite(t), &offsetClock{}
		s.startNodes("a", "b")
		cfg := s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))
		cfg.Clock = clock.now
		wrong := s.runNewNode(cfg)
		s.awaitReady(wrong)

		// A person's client knows all three nodes. It has met node c first, as one client in three does.
		var all atomic.Bool
		c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(),
			Net: func(ctx context.Context, kind, addr string) (net.Conn, error) {
				if addr != wrong.APIAddr() && !all.Load() {
					return nil, errors.New("not yet")
				}
				return s.dialNode(ctx, kind, addr)
			}})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		id := s.createShopPolicy(c)
		all.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		p, err := c.Policy(ctx, id.String())
		if err != nil {
			t.Fatal(err)
		}
		signed := func(st govern.Statement, days int) (string, [][]byte) {
			st.Claviger, st.Cluster, st.Epoch, st.Expires = govern.Label, p.ClusterID, p.Epoch, time.Now().UTC().AddDate(0, 0, days).Format(time.DateOnly)
			text, err := st.Marshal()
			if err != nil {
				t.Fatal(err)
			}
			return string(text), governtest.Signatures(text, secretWriter)
		}

		// 'policy list' signs for today.
		text, signatures := signed(govern.Statement{Kind: govern.Read, Name: "acme"}, 0)
		list := api.ListRequest{Statement: text, Signature: signatures[0]}
		if _, err := c.Policies(ctx, list); err != nil {
			t.Fatalf("control, with right clocks: %v", err)
		}
		clock.advanceDays(1)
		if _, err := c.Policies(ctx, list); err != nil {
			t.Errorf("a list of policies, beside a node that is one day ahead: %v, want no error", err)
		}

		// A change is valid for 14 days by default. This one revokes the build.
		clock.advanceDays(15)
		if wrong.cannotJudge() == nil {
			t.Fatal("control: the node does not know that its clock is ahead")
		}
		text, signatures = signed(govern.Statement{Kind: govern.Change, Policy: p.ID, After: p.Last, Document: &govern.Document{Policy: "acme/shop",
			Allow: []govern.Alternative{{SGX: &govern.SGX{Enclave: strings.Repeat("ab", 32)}}}, Approvers: govern.Approvers{Threshold: 1, Keys: []string{secretWriter.Text()}}}}, 14)
		change := api.StatementRequest{Statement: text, Signatures: signatures}
		if _, err := c.Govern(ctx, change); err != nil {
			t.Errorf("a revocation, beside a node that is 16 days ahead: %v, want no error", err)
		}
		if _, err := s.newAppClient(s.nodes[0].APIAddr()).Govern(ctx, change); err != nil {
			t.Fatalf("control, at a healthy node: %v", err)
		}
	})
}
