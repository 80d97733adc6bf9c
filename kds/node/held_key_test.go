package node

import (
	"context"
	"testing"

	"github.com/claviger/claviger/internal/workload/keyroot"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// A recovery adds a root, which only the next rotation uses. The key that comes with a hold follows that rule too.
func TestKeyWithAHoldHasTheRootOfItsVersion(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		l := newRecoverySite(t)
		l.bootstrapCluster("a")
		c := l.newAppClient(l.apiEndpoints()...)
		l.createTeam(c)
		constraint := l.createPolicy(l.awaitLeader(), "orders", "")
		expectNewestWithHold(t, c, constraint, "old", 1)

		l.endEpoch() // without a planned stop, the recovery would close the policy
		l.awaitFinals()
		recovered := l.recoverOn("a", l.recoveryFromDisks(l.crashAll()))
		l.awaitReady(recovered)
		c = l.newAppClient(recovered.APIAddr())
		expectNewestWithHold(t, c, constraint, "old", 1)

		l.rotatePolicyKeys(recovered, "acme/orders")
		expectNewestWithHold(t, c, constraint, "old", 2)
		expectNewestWithHold(t, c, constraint, "new", 2)
		for name, counter := range map[string]uint64{"old": 1, "new": 2} {
			expectPinnedWithHold(t, c, constraint, name, counter)
		}
	})
}

// createTeam creates the team of createPolicy, which needs two signatures here.
func (l *recoverySite) createTeam(c *client.Client) {
	l.t.Helper()
	req := l.signAdmin(c, &api.Team{Name: "acme", Keys: [][]byte{secretWriter.Wire()}, Policies: 1})
	req.Approvals = api.Approve(req.Statement, l.keys[:2]...)
	if _, err := c.Operate(l.t.Context(), req); err != nil {
		l.t.Fatal(err)
	}
}

// expectNewestWithHold fails unless a name's hold comes with the key of keyroot.ForNewData, from the root of the given generation.
func expectNewestWithHold(t *testing.T, c *client.Client, constraint, name string, generation uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	n, err := workloadkeys.New(c, constraint).NameAndNewestKey(ctx, name, "aes-256")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	if _, err := workloadkeys.SelectForWriting(ctx, n, 0); err != nil {
		t.Fatal(err)
	}
	key, reply, carried := n.TakeNewestKey()
	if !carried || reply.Version.Generation != generation {
		t.Fatalf("%s: got version %+v, want a key of generation %d", name, reply.Version, generation)
	}
	want, wantReply, err := keyroot.ForNewData(ctx, c, api.KeyRequest{Constraint: constraint, Name: name, Purpose: "aes-256", Held: true})
	if err != nil || !key.Equal(want) || reply.Version != wantReply.Version {
		t.Errorf("%s: got version %+v, want the key of %+v (%v)", name, reply.Version, wantReply.Version, err)
	}
}

// expectPinnedWithHold fails unless a name's hold comes with the key of a plain request for the counter, with or without its root.
func expectPinnedWithHold(t *testing.T, c *client.Client, constraint, name string, counter uint64) {
	t.Helper()
	version := api.Version{Generation: api.FirstGeneration, Counter: counter}
	want, wantReply, err := c.Key(t.Context(), api.KeyRequest{Constraint: constraint, Name: name, Purpose: "aes-256", Version: version, Held: true})
	if err != nil {
		t.Fatal(err)
	}
	for root, wantsKey := range map[api.ID]bool{{}: true, wantReply.Root: true, {1}: false} {
		reply, key, err := c.HoldWithKey(t.Context(), api.HoldRequest{
			Constraint: constraint,
			Holder:     api.Holder{Kind: api.HolderProgram, Name: name},
			Key:        &api.HeldKey{Purpose: "aes-256", Select: api.SelectPinned, Root: root},
		})
		if err != nil || (reply.Key != nil) != wantsKey {
			t.Fatalf("%s, root %.8s: got %v, and a key: %t", name, root, err, reply.Key != nil)
		}
		if wantsKey && (!key.Equal(want) || reply.Key.Root != wantReply.Root) {
			t.Errorf("%s, root %.8s: a plain request gets another key", name, root)
		}
	}
}
