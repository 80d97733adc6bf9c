package node

import (
	"bytes"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/state"
)

// requestAdmission asks a member to admit a new boot, and retries until it gets an answer.
func (s *site) requestAdmission(n *Node, at *runningNode) (err error) {
	s.t.Helper()
	waitUntil(s.t, "an answer", func() bool {
		_, err = n.joiner.dialAndAsk(s.t.Context(), at.PeerAddr())
		_, refused := errors.AsType[*RefusedError](err)
		return err == nil || refused || isFinalRefusal(err)
	})
	return err
}

// newIdleNode creates a node without running it, so that the test can drive its admission.
func (s *site) newIdleNode(slot string, cfg Config) *Node {
	s.t.Helper()
	cfg.Slot = slot
	n, err := New(cfg)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { n.Close() })
	return n
}

// Without a ticket, genuine node code takes no slot and writes no log entry. A ticket is valid once, for one boot, platform and
// slot. A removed boot cannot return, and its machine needs a new ticket.
func TestTicketsAreForOneBootOnce(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.openSlots = 0
		a := s.startNodes("a")[0]
		admin := s.newAppClient(a.APIAddr())
		tee := s.launchEnclave("machine-b", nodeImage)
		platform := s.platformOf(tee)
		b, twin := s.newIdleNode("b", s.nodeConfig("b", tee)), s.newIdleNode("b", s.nodeConfig("b", tee))
		waits := func(what string, n *Node) {
			t.Helper()
			before := a.replica.machine.View()
			err := s.requestAdmission(n, a)
			r, ok := errors.AsType[*RefusedError](err)
			if !ok || !r.Retry || !strings.Contains(r.Text, "claviger cluster join --slot "+n.cfg.Slot+" --server "+api.ID(n.boot.id).String()) {
				t.Errorf("%s: %v, want a retryable refusal with the command for a ticket", what, err)
			}
			if after := a.replica.machine.View(); after.Applied != before.Applied || len(after.Members) != len(before.Members) || n.replica.secrets != nil {
				t.Errorf("%s: the refused boot wrote %d entries and %d slots are taken, want no change and no secrets", what, after.Applied-before.Applied, len(after.Members))
			}
		}
		waits("no ticket", b)
		s.mustOperate(admin, &api.Ticket{Slot: "b", ServerID: api.ID(b.boot.id), PlatformID: api.ID{7}})
		waits("a ticket for another platform", b)
		s.mustOperate(admin, &api.Ticket{Slot: "c", ServerID: api.ID(b.boot.id), PlatformID: platform})
		waits("a ticket for another slot", b)
		ticket := s.signAdmin(admin, &api.Ticket{Slot: "b", ServerID: api.ID(b.boot.id), PlatformID: platform})
		if _, err := admin.Operate(t.Context(), ticket); err != nil {
			t.Fatal(err)
		}
		waits("another boot's ticket", twin)
		joined := s.runNode(b)
		s.awaitReady(joined)
		if tickets := a.replica.machine.View().Tickets; len(tickets) != 0 {
			t.Errorf("%d tickets are left after the admission, want 0", len(tickets))
		}

		// Repeating the last statement succeeds without effect. After another statement, it is refused.
		before := a.replica.machine.View().Applied
		if _, err := admin.Operate(t.Context(), ticket); err != nil || a.replica.machine.View().Applied != before {
			t.Errorf("the last statement once more: %v, want success without a new entry", err)
		}
		s.mustOperate(admin, &api.RemoveSlot{Slot: "b"})
		if err := <-joined.done; !errors.Is(err, ErrRemoved) {
			t.Errorf("the removed node ended with %v, want ErrRemoved", err)
		}
		if _, err := admin.Operate(t.Context(), ticket); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) || !strings.Contains(err.Error(), "sequence") {
			t.Errorf("a ticket from before the removal: %v, want api.CodeStatement with %q", err, "sequence")
		}
		returned := s.newIdleNode("b", s.nodeConfig("b", tee))
		*returned.boot, returned.replica.id = *b.boot, b.boot.id // a host that kept the boot's process alive
		if err := s.requestAdmission(returned, a); !errors.Is(err, ErrSuperseded) {
			t.Errorf("the removed boot asks again: %v, want ErrSuperseded", err)
		}
		waits("another boot on the removed machine", s.newIdleNode("b", s.nodeConfig("b", tee)))
		if members, _ := a.replica.store.Load().Members(); len(members) != 1 {
			t.Errorf("the configuration: %v, want one member", members)
		}
	})
}

// An operator statement needs the right cluster, epoch, sequence number and signatures. Otherwise it is refused before it
// reaches the log.
func TestStatementsAreBoundToClusterEpochAndSequence(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		a := s.startNodes("a")[0]
		admin := s.newAppClient(a.APIAddr())
		unauthorized := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{9}, 32))
		make := func(id api.ID, epoch, sequence uint64, body api.AdminBody, key ed25519.PrivateKey) api.AdminRequest {
			raw, err := api.NewAdmin(id, epoch, sequence, body)
			if err != nil {
				t.Fatal(err)
			}
			return api.AdminRequest{Statement: raw, Approvals: api.Approve(raw, key)}
		}
		id, stop := s.pins.ClusterID, &api.Stop{}
		tampered := make(id, 1, 1, &api.RemoveSlot{Slot: "z"}, s.operator)
		tampered.Statement = make(id, 1, 1, stop, s.operator).Statement
		unsigned := make(id, 1, 1, stop, s.operator)
		unsigned.Approvals = nil
		debug := policyChange(1, nodeImage)
		debug.Constraints = []string{strings.Replace(nodeImage.Constraint(), "SEC:STALE", "SEC:INSECURE", 1)}
		before := a.replica.machine.View().Applied
		for name, c := range map[string]struct {
			request api.AdminRequest
			stage   string
		}{
			"another cluster's":        {make(api.ID{1}, 1, 1, stop, s.operator), "cluster"},
			"another epoch's":          {make(id, 2, 1, stop, s.operator), "epoch"},
			"a later one":              {make(id, 1, 2, stop, s.operator), "sequence"},
			"signed by a non-operator": {make(id, 1, 1, stop, unauthorized), "signatures"},
			"unsigned":                 {unsigned, "signatures"},
			"signatures of another":    {tampered, "signatures"},
			"a policy for debug nodes": {make(id, 1, 1, debug, s.operator), "content"},
		} {
			_, err := admin.Operate(t.Context(), c.request)
			p, ok := errors.AsType[*api.Problem](err)
			if !ok || p.Code != api.CodeStatement || p.Stage != c.stage || p.Detail == "" {
				t.Errorf("%s: %v, want stage %s", name, err, c.stage)
			}
		}
		if got := a.replica.machine.View(); got.Applied != before || got.Ended {
			t.Errorf("refused statements wrote %d entries", got.Applied-before)
		}
		// Statements that only Apply can reject consume no sequence number.
		for name, body := range map[string]api.AdminBody{"a slot that is none": &api.RemoveSlot{Slot: "z"}, "the last slot": &api.RemoveSlot{Slot: "a"},
			"a policy over another version": policyChange(7, nodeImage)} {
			if _, err := admin.Operate(t.Context(), s.signAdmin(admin, body)); !errors.Is(err, &api.Problem{Code: api.CodeStatement}) || !strings.Contains(err.Error(), "content") {
				t.Errorf("%s: %v, want api.CodeStatement with %q", name, err, "content")
			}
		}
		if got := a.replica.machine.View().Sequence; got != 0 {
			t.Errorf("refused statements used %d numbers up, want 0", got)
		}
	})
}

// A node whose build is revoked leaves the cluster, after transferring leadership if it leads. That build cannot rejoin, but the
// new build can take its slot.
func TestExpelledCodeLeavesAndStaysOut(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		v2 := newImage()
		s.startNodes("a", "b", "c")
		admin := s.newAppClient(s.apiEndpoints()...)
		s.mustOperate(admin, policyChange(1, nodeImage, v2))
		for _, slot := range []string{"a", "b"} {
			old := s.nodeInSlot(slot)
			old.stop()
			<-old.done
			s.restartNode(old, v2)
		}
		c := s.nodeInSlot("c")
		waitUntil(t, "the old code leads", func() bool {
			l := s.awaitLeader()
			if l != c {
				_ = l.replica.store.Load().TransferLeadershipTo(t.Context(), c.boot.id) // the next round checks the result
			}
			return l == c
		})
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), policyChange(2, v2))
		select {
		case err := <-c.done:
			if !errors.Is(err, ErrExpelled) {
				t.Errorf("the node of the old code ended with %v, want ErrExpelled", err)
			}
		case <-time.After(waitTimeout):
			t.Fatal("the node of the old code goes on")
		}
		s.nodes = s.nodesExcept(c)
		l := s.awaitLeader()
		if members, _ := l.replica.store.Load().Members(); len(members) != 2 || containsServer(members, c.boot.id) {
			t.Errorf("the configuration: %v, want 2 members, without the expelled node", members)
		}
		if got := counterValue(t, s.nodes[0], "claviger_node_expulsions_total") + counterValue(t, s.nodes[1], "claviger_node_expulsions_total"); got != 1 {
			t.Errorf("%v expulsions, want 1", got)
		}
		if err := s.runRefusedNode(s.nodeConfig("c", s.launchEnclave("machine-c", nodeImage))); err == nil || !strings.Contains(err.Error(), "node policy") {
			t.Errorf("the old code boots again: %v, want an error with %q", err, "node policy")
		}
		s.awaitReady(s.runNewNode(s.nodeConfig("c", s.launchEnclave("machine-c", v2))))
	})
}

func (s *site) nodeInSlot(name string) *runningNode {
	s.t.Helper()
	i := slices.IndexFunc(s.nodes, func(n *runningNode) bool { return n.slot == name })
	if i < 0 {
		s.t.Fatalf("no node runs in slot %s", name)
	}
	return s.nodes[i]
}

// anyMember returns an operator's client, which also accepts members that fail the node policy.
func (s *site) anyMember() *client.Client {
	s.t.Helper()
	c, err := client.New(client.Config{ClusterID: s.pins.ClusterID, Endpoints: s.apiEndpoints(), Root: s.world.Root(), Clock: s.clock, Net: s.dialNode, AnyMember: true})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}

// A node policy that no member satisfies removes nobody, so the roots survive. The nodes report that they are not ready, and the
// operators can correct the policy.
func TestUnsatisfiedNodePolicyRemovesNoMember(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.tune.expelGrace, n.tune.reconcileEvery = 300*time.Millisecond, 100*time.Millisecond }
		s.startNodes("a", "b", "c")
		admin := s.newAppClient(s.apiEndpoints()...)
		first := s.mustGetKey(admin)
		s.mustOperate(admin, policyChange(1, newImage()))
		waitUntil(t, "everybody knows that it is not accepted", func() bool {
			return !slices.ContainsFunc(s.nodes, func(n *runningNode) bool { return !errors.Is(n.checkReadiness(t.Context()), ErrExpelled) })
		})
		waitUntil(t, "the leader finds that nobody may leave", func() bool { return errors.Is(s.awaitLeader().reconciler.reconcile(t.Context()), errMinority) })
		time.Sleep(2 * time.Second) // beyond the grace period, and several rounds of the reconciler
		if members, _ := s.awaitLeader().replica.store.Load().Members(); len(members) != 3 {
			t.Errorf("the configuration: %v, want all 3 members", members)
		}
		// An app that has seen the policy refuses these nodes. The operators can still reach them.
		app := s.newAppClient(s.apiEndpoints()...)
		app.Cluster(t.Context())
		if _, err := app.Cluster(t.Context()); !strings.Contains(fmt.Sprint(err), "node policy") {
			t.Errorf("an app is served by code that the operators do not accept: %v", err)
		}
		s.mustOperate(s.anyMember(), policyChange(2, nodeImage))
		waitUntil(t, "everybody is ready again", func() bool {
			return !slices.ContainsFunc(s.nodes, func(n *runningNode) bool { return n.checkReadiness(t.Context()) != nil })
		})
		if again := s.mustGetKey(s.newAppClient(s.apiEndpoints()...)); !bytes.Equal(first, again) {
			t.Error("the cluster now releases a different key, want the original one")
		}
	})
}

// While a node policy that nobody satisfies blocks all expulsions, the operators can still remove a follower or the leader.
func TestRemovalDoesNotWaitForAnExpulsion(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		s.tune = func(n *Node) { n.tune.expelGrace, n.tune.reconcileEvery = 300*time.Millisecond, 100*time.Millisecond }
		s.startNodes("a", "b", "c")
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), policyChange(1, newImage()))
		l := s.awaitLeader()
		waitUntil(t, "the leader knows that it may accept nobody", func() bool {
			return !slices.ContainsFunc(s.nodes, func(n *runningNode) bool { return !l.gate.checks.isExpelled(n.ServerID()) })
		})
		var last *runningNode // the follower that the configuration lists behind the other one
		members, _ := l.replica.store.Load().Members()
		for _, m := range members {
			for _, n := range s.nodesExcept(l) {
				if m.ID == n.ServerID() {
					last = n
				}
			}
		}
		for _, n := range []*runningNode{last, l} {
			s.mustOperate(s.anyMember(), &api.RemoveSlot{Slot: n.slot})
			select {
			case err := <-n.done:
				if !errors.Is(err, ErrRemoved) {
					t.Errorf("the removed node %s ended with %v, want ErrRemoved", n.slot, err)
				}
			case <-time.After(waitTimeout):
				t.Fatalf("node %s, which the operators have removed, stays", n.slot)
			}
		}
	})
}

// A host starts four boots of one slot in quick succession. Each raises the clone alarm. The third and fourth must wait for the rate limit,
// but are admitted eventually.
func TestFlappingSlotIsSlowedAndAlarmed(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		clock := &offsetClock{}
		s.tune = func(n *Node) {
			n.tune.bootBurst, n.tune.bootRefill, n.tune.cloneProbeTimeout = 2, 24*time.Hour, waitTimeout
			n.admissions.slots.clock = clock.now
		}
		nodes := s.startNodes("a", "b", "c")
		leader := s.awaitLeader()
		victim := s.nodesExcept(leader)[0]
		counted := func(name string) (sum float64) {
			for _, n := range nodes {
				sum += counterValue(t, n, "claviger_node_"+name)
			}
			return sum
		}
		for i := range 4 {
			before := counted("admissions_slowed_total")
			next := s.runNewNode(s.nodeConfig(victim.slot, s.launchEnclave("machine-"+victim.slot, nodeImage)))
			if i >= 2 { // the burst is over
				waitUntil(t, "the boot has to wait", func() bool { return counted("admissions_slowed_total") > before })
				clock.advanceDays(1)
			}
			s.awaitReady(next)
		}
		waitUntil(t, "each take-over raises the alarm", func() bool { return counted("clone_alarms_total") >= 4 })
	})
}

// The feature level rises once every member's build knows the next, one step
// at a time, and not before.
func TestLevelRisesWithTheLastMember(t *testing.T) {
	t.Parallel()
	// with returns a cluster at the given level, whose members' builds support the levels that follow.
	with := func(level uint64, members ...uint64) state.View {
		v := state.View{Level: level}
		for _, m := range members {
			v.Members = append(v.Members, state.Member{Level: m})
		}
		return v
	}
	ended := with(2, 3, 3)
	ended.Ended = true
	for name, c := range map[string]struct {
		view        state.View
		known, want uint64 // this build's highest level, and the level to propose (0 for none)
	}{
		"one old build":           {with(2, 3, 3, 2), 3, 0},
		"all are new":             {with(2, 3, 3, 3), 3, 3},
		"all are newer still":     {with(2, 5, 4, 4), 5, 3},
		"this build is old":       {with(2, 3, 3, 3), 2, 0},
		"nobody":                  {with(2), 3, 0},
		"before genesis":          {with(0, 3), 3, 0},
		"a level without a raise": {with(1, 3), 3, 0},
		"the epoch has ended":     {ended, 3, 0},
	} {
		if got := nextLevel(c.view, c.known); got != c.want {
			t.Errorf("%s: level %d, want %d", name, got, c.want)
		}
	}
}

// A node accepts a policy from a peer only if the operators signed it, and never returns to an older one.
func TestShownPoliciesAreProvenAndNeverOlder(t *testing.T) {
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		a := s.startNodes("a")[0]
		m := a.replica.member.Load()
		sign := func(key ed25519.PrivateKey, epoch, sequence uint64, c api.AdminBody) []byte {
			raw, err := api.NewAdmin(s.pins.ClusterID, epoch, sequence, c)
			if err != nil {
				t.Fatal(err)
			}
			signed, err := (&api.SignedAdmin{Statement: raw, Approvals: api.Approve(raw, key)}).Marshal()
			if err != nil {
				t.Fatal(err)
			}
			return signed
		}
		st, err := api.ParseNodeStatement(m.statement)
		if err != nil {
			t.Fatal(err)
		}
		unauthorized := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{9}, 32))
		for name, raw := range map[string][]byte{
			"signed by a non-operator": sign(unauthorized, 1, 1, policyChange(1, appImage)),
			"another kind":             sign(s.operator, 1, 1, &api.Stop{}),
			"of a later epoch":         sign(s.operator, 2, 1, policyChange(1, appImage)),
			"garbage":                  []byte("garbage"),
			"cut":                      sign(s.operator, 1, 1, policyChange(1, appImage))[:40],
		} {
			st.Policy = raw
			if p, err := a.gate.policies.policyForPeer(m.manifest, st); err == nil {
				t.Errorf("%s: accepted as version %d, want an error", name, p.Version)
			}
		}
		newer := sign(s.operator, 1, 2, policyChange(2, nodeImage))
		st.Policy = newer
		p, err := a.gate.policies.policyForPeer(m.manifest, st)
		if err != nil || p.Version != 3 {
			t.Fatalf("the operators' own: version %d, %v, want version 3", p.Version, err)
		}
		a.gate.policies.adoptIfNewer(p, newer)
		st.Policy = sign(s.operator, 1, 1, policyChange(1, appImage))
		if p, err := a.gate.policies.policyForPeer(m.manifest, st); err != nil || p.Version != 3 {
			t.Errorf("shown an older policy, it judges by version %d, %v, want version 3", p.Version, err)
		}
		if mine, err := api.ParseNodeStatement(a.prover.attachment); err != nil || !bytes.Equal(mine.Policy, newer) {
			t.Errorf("the node does not present the policy that it adopted (parse error: %v)", err)
		}
		a.gate.policies.minVersion = 4
		if _, err := a.gate.policies.policyForPeer(m.manifest, st); !errors.Is(err, ErrNotMember) || isFinalRefusal(err) {
			t.Errorf("a member behind the version that was asked for: %v, final for a joiner: %t, want a retryable ErrNotMember", err, isFinalRefusal(err))
		}
	})
}

// The operators sign a permissive node policy, but another statement takes its sequence number, and they then sign a stricter
// one. A peer presents the first policy. A node may adopt it while it could still take effect, and drops it permanently once the
// log has passed its sequence number.
func TestSupersededSignedNodePolicyIsDropped(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a := s.startNodes("a")[0]
	admin := s.newAppClient(a.APIAddr())
	m := a.replica.member.Load()
	st, err := api.ParseNodeStatement(m.statement)
	if err != nil {
		t.Fatal(err)
	}
	wide := s.signAdmin(admin, policyChange(1, nodeImage, appImage))
	signed, err := (&api.SignedAdmin{Statement: wide.Statement, Approvals: wide.Approvals}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	st.Policy = signed
	p, err := a.gate.policies.policyForPeer(m.manifest, st)
	if err != nil || p.Version != 2 {
		t.Fatalf("a policy that may still take effect: version %d, %v, want version 2", p.Version, err)
	}
	a.gate.policies.adoptIfNewer(p, signed)
	if len(a.gate.policies.current(m.manifest).Constraints) != 2 {
		t.Fatal("the node did not adopt the presented policy")
	}

	s.mustOperate(admin, &api.Ticket{Slot: "x", ServerID: api.ID{1}, PlatformID: api.ID{2}}) // takes the policy's sequence number
	if got := a.gate.policies.current(m.manifest); got.Version != 1 || len(got.Constraints) != 1 {
		t.Errorf("after the log overtook the policy: version %d, %q, want the manifest's", got.Version, got.Constraints)
	}
	if mine, err := api.ParseNodeStatement(a.prover.attachment); err != nil || len(mine.Policy) != 0 {
		t.Errorf("the node still presents the overtaken policy (parse error: %v)", err)
	}
	s.mustOperate(admin, policyChange(1, nodeImage)) // the narrower one, of the same version
	for range 2 {
		p, err = a.gate.policies.policyForPeer(m.manifest, st)
		if err != nil || len(p.Constraints) != 1 || p.Version != 2 {
			t.Errorf("the overtaken policy presented again gives version %d, %q, %v, want the stricter version 2", p.Version, p.Constraints, err)
		}
		a.gate.policies.adoptIfNewer(p, signed)
	}
	if got := a.gate.policies.current(m.manifest); len(got.Constraints) != 1 || got.Sequence != 2 {
		t.Errorf("in force: %+v, want the stricter policy at sequence 2", got)
	}
}

// One voter is down and a second boot of another one asks for its slot: the
// older boot stays, because the cluster could not commit anything without it.
func TestOlderBootStaysWhileItsVoteIsNeeded(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSite(t)
	s.startNodes("a", "b", "c")
	leader := s.awaitLeader()
	rest := s.nodesExcept(leader)
	older, down := rest[0], rest[1]
	first := s.mustGetKey(s.newAppClient(s.apiEndpoints()...))
	down.Close()
	newer := s.newIdleNode(older.slot, s.nodeConfig(older.slot, s.launchEnclave("machine-"+older.slot, nodeImage)))
	err := s.requestAdmission(newer, leader)
	if r, ok := errors.AsType[*RefusedError](err); !ok || !r.Retry || !strings.Contains(r.Text, "needs the vote") {
		t.Errorf("the newer boot: %v, want a retryable refusal because the older boot's vote is needed", err)
	}
	members, _ := leader.replica.store.Load().Members()
	if !containsServer(members, older.boot.id) {
		t.Fatalf("the older boot is out: %v", members)
	}
	if again := s.mustGetKey(s.newAppClient(leader.APIAddr())); !bytes.Equal(first, again) {
		t.Error("the cluster now releases a different key, want the original one")
	}
	s.restartNode(down, nodeImage) // now there is a majority without the older boot
	s.awaitReady(s.runNode(newer))
	members, _ = s.awaitLeader().replica.store.Load().Members()
	if containsServer(members, older.boot.id) || !containsServer(members, newer.boot.id) || len(members) != 3 {
		t.Errorf("the configuration: %v, want 3 members, with the newer boot in place of the older", members)
	}
}

// A removed slot can be taken again, and its incarnations then restart at 1. Earlier boots with higher incarnations must not
// count as superseding the new boot, neither in its own view nor for a member that has missed the removal.
func TestASlotThatWasRemovedCanBeTakenAgain(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		s := newSite(t)
		b := s.startNodes("a", "c", "b")[2]
		for range 2 { // slot b reaches incarnation 3
			b.Close()
			b = s.restartNode(b, nodeImage)
		}
		admin := s.anyMember()
		behind := b.replica.machine.View() // the view of a member that misses everything from here on
		s.mustOperate(admin, &api.RemoveSlot{Slot: "b"})
		if err := <-b.done; !errors.Is(err, ErrRemoved) {
			t.Fatalf("the removed node ended with %v, want ErrRemoved", err)
		}
		tee := s.launchEnclave("machine-b", nodeImage)
		again := s.newIdleNode("b", s.nodeConfig("b", tee))
		s.mustOperate(admin, &api.Ticket{Slot: "b", ServerID: api.ID(again.boot.id), PlatformID: s.platformOf(tee)})
		s.awaitReady(s.runNode(again))
		if m := again.replica.member.Load(); m.Incarnation != 1 {
			t.Fatalf("incarnation %d, want 1", m.Incarnation)
		}
		for limit := time.Now().Add(10 * time.Second); again.checkReadiness(t.Context()) != nil && time.Now().Before(limit); {
			time.Sleep(10 * time.Millisecond)
		}
		if err := again.checkReadiness(t.Context()); err != nil || again.departure.reasonToLeave() != nil {
			t.Errorf("the new boot of the slot: %v, %v, want it ready and without a reason to leave", err, again.departure.reasonToLeave())
		}
		st, err := api.ParseNodeStatement(again.prover.attachment)
		if err != nil {
			t.Fatal(err)
		}
		if err := refuseFormerMember(behind, again.boot.id, st.Membership); err != nil {
			t.Errorf("check the new boot with an outdated view: %v, want no error", err)
		}
		former := behind.Members[1].Former
		if len(former) != 2 {
			t.Fatalf("%d boots held the slot before, want 2", len(former))
		}
		older := api.Membership{Slot: "b", Incarnation: 1, ServerID: former[0]}
		if err := refuseFormerMember(behind, former[0], older); err == nil {
			t.Error("a superseded boot is not refused")
		}
	})
}
