package state

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// Alice, Bob and Carol are approvers. Mallory is in no team and no policy.
var alice, bob, carol, mallory = governtest.New(1), governtest.New(2), governtest.New(3), governtest.New(66)

// policyDocument allows one SGX product from the given security version on. A change needs two of three approvers.
func policyDocument(svn uint16, change ...func(*govern.Document)) *govern.Document {
	product := uint16(1)
	d := &govern.Document{Policy: "acme/orders", Allow: []govern.Alternative{{SGX: &govern.SGX{Signer: strings.Repeat("ab", 32), Product: &product, MinSVN: svn}}},
		Approvers: govern.Approvers{Threshold: 2, Keys: []string{alice.Text(), bob.Text(), carol.Text()}}}
	for _, f := range change {
		f(d)
	}
	return d
}

func clusterID(t testing.TB) api.ID {
	t.Helper()
	id, err := api.ClusterID(defaultManifest(t), identity)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// approvedBy returns an entry with a policy statement and the signatures of signers.
func approvedBy(t testing.TB, text []byte, signers ...governtest.Person) *Govern {
	t.Helper()
	return &Govern{Time: 1_800_000_000, Statement: text, Signatures: governtest.Signatures(text, signers...)} // 2027-01-15
}

func marshalStatement(t testing.TB, s *govern.Statement) []byte {
	t.Helper()
	raw, err := s.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func createStatement(t testing.TB, d *govern.Document) []byte {
	return marshalStatement(t, &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: clusterID(t), Document: d})
}

// nextPolicyStatement returns a statement that follows the last accepted statement of the policy acme/orders.
func nextPolicyStatement(t testing.TB, m *Machine, kind govern.Kind, fill func(*govern.Statement)) []byte {
	t.Helper()
	id, ok := m.PolicyNamed("acme/orders")
	if !ok {
		t.Fatal("there is no policy")
	}
	p, _ := m.Policy(id)
	s := &govern.Statement{Claviger: govern.Label, Kind: kind, Cluster: clusterID(t), Epoch: m.View().Epoch, Policy: id, After: p.Last, Expires: "2027-01-20"}
	fill(s)
	if s.Document == nil {
		s.Name = "acme/orders"
	}
	return marshalStatement(t, s)
}

func changeStatement(t testing.TB, m *Machine, d *govern.Document) []byte {
	return nextPolicyStatement(t, m, govern.Change, func(s *govern.Statement) { s.Document = d })
}

func acmeTeam(keys ...governtest.Person) *api.Team {
	t := &api.Team{Name: "acme", Policies: 2}
	for _, k := range keys {
		t.Keys = append(t.Keys, k.Wire())
	}
	slices.SortFunc(t.Keys, bytes.Compare)
	return t
}

// machineWithPolicy returns a machine with the team acme, whose member is Alice, and the policy acme/orders.
func machineWithPolicy(t testing.TB) *Machine {
	t.Helper()
	return machineWithPolicyAt(t, highestLevel)
}

func machineWithPolicyAt(t testing.TB, level uint64) *Machine {
	t.Helper()
	first := genesisEntry(t)
	first.Level = level
	m := machineWith(t, first, collateralEntry(1), admitEntry())
	mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam(alice))))
	mustApply(t, m, approvedBy(t, createStatement(t, policyDocument(3)), alice))
	return m
}

func mustApply(t testing.TB, m *Machine, e Entry) any {
	t.Helper()
	out := applyNext(t, m, e)
	if err, bad := out.(error); bad {
		t.Fatalf("apply the entry: %v, want it accepted", err)
	}
	return out
}

func ordersPolicy(t testing.TB, m *Machine) *Policy {
	t.Helper()
	id, _ := m.PolicyNamed("acme/orders")
	p, ok := m.Policy(id)
	if !ok {
		t.Fatal("the policy is gone")
	}
	return p
}

// A policy is created and changed, and its keys are rotated and retired. Approvals may arrive separately, and repeating one has
// no effect.
func TestPolicyLifecycle(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	p := ordersPolicy(t, m)
	if p.ID != p.Last || p.Accepted != 1 || p.Counter != 1 {
		t.Fatalf("a new policy: %+v, want one accepted statement and key counter 1", p)
	}
	if got := mustApply(t, m, approvedBy(t, createStatement(t, policyDocument(3)), alice)); got != (Governed{Policy: p.ID, Done: true}) || ordersPolicy(t, m) != p {
		t.Errorf("creating it again: %+v, want success without a change", got)
	}
	change := changeStatement(t, m, policyDocument(4))
	if got := mustApply(t, m, approvedBy(t, change, bob)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("one of two has signed: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	if got := mustApply(t, m, approvedBy(t, change, bob)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("the same one again: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	if got := mustApply(t, m, approvedBy(t, change, carol)); got != (Governed{Policy: p.ID, Done: true}) {
		t.Errorf("both have signed: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
	}
	d, err := ordersPolicy(t, m).Document()
	if err != nil || d.Allow[0].SGX.MinSVN != 4 || ordersPolicy(t, m).Counter != 1 {
		t.Errorf("the document in force is %+v, %v, want min_svn 4 and an unchanged key counter", d, err)
	}
	if got := mustApply(t, m, approvedBy(t, change, bob)); got != (Governed{Policy: p.ID, Done: true}) {
		t.Errorf("a signature that comes late: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
	}
	for counter := range uint64(2) {
		mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = counter + 2 }), alice, bob))
	}
	mustDisableAndRetire(t, m, 2)
	p = ordersPolicy(t, m)
	if p.Counter != 3 {
		t.Errorf("key counter after two rotations = %d, want 3", p.Counter)
	}
	if p.Retired != 2 {
		t.Errorf("retired counter = %d, want 2", p.Retired)
	}
	if p.Accepted != 6 {
		t.Errorf("%d accepted statements, want 6", p.Accepted)
	}
	if len(p.Past) != 5 {
		t.Errorf("%d statements in the history, want 5", len(p.Past))
	}
	if p.InForce.Number != 2 {
		t.Errorf("statement %d is in force, want 2", p.InForce.Number)
	}
	fresh := New()
	if err := fresh.Restore(bytes.NewReader(snapshotBytes(t, m))); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(snapshotBytes(t, fresh), snapshotBytes(t, m)) || fresh.data.policies.usedBytes != m.data.policies.usedBytes {
		t.Error("a restored machine has other policies")
	}
}

// Forged, misdirected, expired and unauthorized policy statements are rejected, and change neither policies nor teams.
func TestPolicyAttacks(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob))
	old := nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 })
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(5)), alice, bob))
	good := changeStatement(t, m, policyDocument(6))
	edit := func(change func(*govern.Statement)) []byte {
		s, err := govern.Parse(good)
		if err != nil {
			t.Fatal(err)
		}
		change(s)
		return marshalStatement(t, s)
	}
	other := func(namespace string) *Govern {
		e := approvedBy(t, good, alice, bob)
		e.Signatures = [][]byte{alice.Sign(namespace, good)}
		return e
	}
	twice := approvedBy(t, good, alice)
	twice.Signatures = append(twice.Signatures, twice.Signatures[0])
	unsorted := approvedBy(t, good, alice, bob)
	slices.Reverse(unsorted.Signatures)
	moved := approvedBy(t, good, alice, bob)
	moved.Statement = edit(func(s *govern.Statement) { s.Document.Approvers.Threshold = 1 })
	late := approvedBy(t, good, alice, bob)
	late.Time += 30 * 24 * 3600
	early := approvedBy(t, good, alice, bob)
	early.Time = 1
	for name, tc := range map[string]struct {
		e    *Govern
		want error
	}{
		"signed by an unknown key":               {approvedBy(t, good, mallory, alice), ErrApprover},
		"signed for another purpose":             {other("git"), ErrApprover},
		"one signature, twice":                   {twice, ErrApprover},
		"signatures in another order":            {unsorted, ErrApprover},
		"signatures of another text":             {moved, ErrApprover},
		"for another cluster":                    {approvedBy(t, edit(func(s *govern.Statement) { s.Cluster[0]++ }), alice, bob), ErrStatement},
		"for another policy":                     {approvedBy(t, edit(func(s *govern.Statement) { s.Policy[0]++ }), alice, bob), ErrPolicy},
		"under another name":                     {approvedBy(t, edit(func(s *govern.Statement) { s.Document.Policy = "acme/other" }), alice, bob), ErrPolicyName},
		"of another epoch":                       {approvedBy(t, edit(func(s *govern.Statement) { s.Epoch++ }), alice, bob), ErrEpoch},
		"after another statement":                {approvedBy(t, old, alice, bob), ErrOvertaken},
		"after it has expired":                   {late, ErrExpired},
		"by a clock that is behind":              {early, ErrExpired},
		"open for too long":                      {approvedBy(t, edit(func(s *govern.Statement) { s.Expires = "2028-01-01" }), alice, bob), ErrExpired},
		"a lower security version":               {approvedBy(t, changeStatement(t, m, policyDocument(2)), alice, bob), govern.ErrRatchet},
		"a counter that is not the next":         {approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 3 }), alice, bob), ErrCounter},
		"the counter in use retired":             {approvedBy(t, nextPolicyStatement(t, m, govern.RetireKeys, func(s *govern.Statement) { s.Counter = 1 }), alice, bob), ErrCounter},
		"a rejection of nothing":                 {approvedBy(t, nextPolicyStatement(t, m, govern.Reject, func(s *govern.Statement) { s.Proposal = api.ID{1} }), alice), ErrProposal},
		"a policy of a team that is none":        {approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = "evil/orders" })), alice), ErrTeam},
		"a policy by who is not of the team":     {approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = "acme/new" })), bob), ErrTeam},
		"a name that is taken":                   {approvedBy(t, createStatement(t, policyDocument(9)), alice), ErrPolicyName},
		"created with a signer outside the team": {approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = "acme/new" })), alice, mallory), ErrTeam},
	} {
		before := m.data
		err, refused := applyNext(t, m, tc.e).(*Rejected)
		if !refused || !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
		if m.data.policies.byID != before.policies.byID || !slices.EqualFunc(m.data.policies.teams, before.policies.teams, func(a, b Team) bool { return a.Created == b.Created }) {
			t.Errorf("%s: the rejected statement changed the policies or teams", name)
		}
	}
	mustApply(t, m, approvedBy(t, good, alice, bob))
}

// A team cannot create more policies than the operators allow. Its existing policies keep working when its members are removed.
func TestTeamQuota(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	named := func(name string) *Govern {
		return approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Policy = name })), alice)
	}
	mustApply(t, m, named("acme/two"))
	expectRejected(t, "a third policy", m, named("acme/three"), ErrTeam)
	mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam())))
	expectRejected(t, "a policy by who has left", m, named("acme/three"), ErrTeam)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob))
	if got := m.Teams(); len(got) != 1 || got[0].Created != 2 {
		t.Errorf("teams: %+v, want one team with 2 policies", got)
	}
}

// A frozen policy accepts no new document. Its keys can still be rotated, because a rotation allows no new build.
func TestFrozenPolicy(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4, func(d *govern.Document) { d.Frozen = true })), alice, bob))
	expectRejected(t, "thawing", m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob, carol), govern.ErrFrozen)
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob))
}

// Of two changes that race the first to be approved wins, and the other is void.
func TestRacingChanges(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	a, b := changeStatement(t, m, policyDocument(4)), changeStatement(t, m, policyDocument(5))
	mustApply(t, m, approvedBy(t, a, alice))
	mustApply(t, m, approvedBy(t, b, bob))
	if got := ordersPolicy(t, m).Open; len(got) != 2 {
		t.Fatalf("%d open proposals, want 2", len(got))
	}
	mustApply(t, m, approvedBy(t, b, carol))
	expectRejected(t, "the change that lost", m, approvedBy(t, a, bob), ErrOvertaken)
	if p := ordersPolicy(t, m); len(p.Open) != 0 || p.Accepted != 2 {
		t.Errorf("after the race: %+v, want 2 accepted statements and no open proposal", p)
	}
}

// A proposal ends when its author proposes something else or withdraws it, when too many approvers reject it, and when it
// expires.
func TestProposalsEnd(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	reject := func(of []byte, who governtest.Person) *Govern {
		return approvedBy(t, nextPolicyStatement(t, m, govern.Reject, func(s *govern.Statement) { s.Proposal = govern.Hash(of) }), who)
	}
	open := func() int { return len(ordersPolicy(t, m).Open) }
	first, second := changeStatement(t, m, policyDocument(4)), changeStatement(t, m, policyDocument(5))
	mustApply(t, m, approvedBy(t, first, alice))
	mustApply(t, m, approvedBy(t, second, alice))
	if o := ordersPolicy(t, m).Open; len(o) != 1 || !bytes.Equal(o[0].Statement, second) {
		t.Errorf("%d open proposals after Alice's second one, want only the second", len(o))
	}
	mustApply(t, m, reject(second, alice))
	if open() != 0 {
		t.Error("a withdrawn proposal stays")
	}
	first = nextPolicyStatement(t, m, govern.Change, func(s *govern.Statement) { s.Document, s.Expires = policyDocument(4), "2027-01-21" })
	mustApply(t, m, approvedBy(t, first, alice))
	mustApply(t, m, reject(first, bob))
	expectRejected(t, "an old signature of who has rejected", m, approvedBy(t, first, bob), ErrWithdrawn)
	if open() != 1 {
		t.Error("one rejection closed the proposal, although two approvers could still sign")
	}
	mustApply(t, m, reject(first, carol))
	if open() != 0 {
		t.Error("the proposal is still open, although it can no longer reach the threshold")
	}
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(6)), alice)) // it expires
	later := approvedBy(t, nextPolicyStatement(t, m, govern.Change, func(s *govern.Statement) { s.Document, s.Expires = policyDocument(5), "2027-02-20" }), bob)
	later.Time += 20 * 24 * 3600
	mustApply(t, m, later)
	if o := ordersPolicy(t, m).Open; len(o) != 1 || !bytes.Equal(o[0].Statement, later.Statement) {
		t.Error("an expired proposal stays")
	}
}

// A key that was decided on before a change of the policy is not released after it.
func TestRevocationBetweenCheckAndRelease(t *testing.T) {
	t.Parallel()
	m := machineWithPolicyAt(t, LevelAudit-1) // for later levels, see TestReleasesHaveTheirOwnResults
	p := ordersPolicy(t, m)
	r := releaseOf(p, 1, 0)
	if got := mustApply(t, m, r); got.(Released).Size != m.View().Log.Size {
		t.Errorf("released as %+v, want the log's current size", got)
	}
	for day := range uint64(3) {
		mustApply(t, m, releaseOf(p, day, 1))
	}
	mustApply(t, m, releaseOf(p, 0, 2)) // by a node whose clock is behind
	if got := ordersPolicy(t, m).Uses; len(got) != 3 || got[2].Day != 2 || got[2].Measurement[0] != 1 {
		t.Errorf("recorded uses = %+v, want 3, ending with build 1 on day 2", got)
	}
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob))
	expectRejected(t, "a release by the old document", m, r, ErrPolicyMoved)
	r.Policy[0]++
	expectRejected(t, "a release for a policy that is none", m, r, ErrPolicy)
}

// Below LevelPolicies, teams and policies are rejected with the same errors as in older builds.
func TestPoliciesNeedTheirLevel(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = LevelPolicies - 1
	first := admitEntry()
	first.Level = LevelPolicies
	m := machineWith(t, low, collateralEntry(1), first)
	expectRejected(t, "a team", m, operatorSigned(adminStatement(t, m, acmeTeam(alice))), ErrStatement)
	expectRejected(t, "a policy", m, approvedBy(t, createStatement(t, policyDocument(1)), alice), ErrLevel)
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelPolicies})
	mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam(alice))))
	mustApply(t, m, approvedBy(t, createStatement(t, policyDocument(1)), alice))
}

// A recovery keeps the policies. It drops open proposals, because they name the old epoch.
func TestPoliciesOutliveARecovery(t *testing.T) {
	t.Parallel()
	m := machineWithPolicy(t)
	waiting := changeStatement(t, m, policyDocument(4))
	mustApply(t, m, approvedBy(t, waiting, alice))
	p := planRecovery(t, m)
	fresh := New()
	for i, e := range append([]Entry{p.recoverEntry()}, p.partEntries(MaxPart)...) {
		if err, bad := fresh.Apply(uint64(i+1), mustEncode(t, e)).(error); bad {
			t.Fatalf("apply a recovery entry: %v, want it accepted", err)
		}
	}
	got := ordersPolicy(t, fresh)
	if got.ID != ordersPolicy(t, m).ID || len(got.Open) != 0 || fresh.data.policies.usedBytes != got.size() || len(fresh.Teams()) != 1 {
		t.Errorf("recovered as %+v, want the same policy and team without open proposals", got)
	}
	if len(ordersPolicy(t, m).Open) != 1 {
		t.Error("the recovery changed the state that it began with")
	}
}

// releaseOf returns a key release under the policy's current statement. build is the first byte of the workload's measurement.
func releaseOf(p *Policy, day uint64, build byte) *ReleaseGoverned {
	return &ReleaseGoverned{Release: *releaseEntry(1), Policy: p.ID, Last: p.Last,
		Use: Use{Day: day, Counter: 1, TEE: "sgx", Measurement: append([]byte{build}, make([]byte, 31)...)}}
}

func BenchmarkPolicies(b *testing.B) {
	for _, n := range []int{0, 1000, 100_000} {
		m := machineWithPolicy(b)
		base := *ordersPolicy(b, m)
		for i := range n {
			p := base
			p.ID, p.Name = [32]byte{byte(i), byte(i >> 8), byte(i >> 16), 1}, fmt.Sprintf("acme/p%d", i)
			if err := m.data.policies.putWithin(&p, MaxGoverned); err != nil {
				b.Fatal(err)
			}
		}
		p := ordersPolicy(b, m)
		raw := mustEncode(b, auditedBatch(b, releaseOf(p, 1, 0)))
		b.Run(fmt.Sprintf("release/policies=%d", n), func(b *testing.B) {
			for b.Loop() {
				if err, bad := m.Apply(m.data.applied+1, raw).(error); bad {
					b.Fatalf("apply a key release: %v, want it accepted", err)
				}
			}
		})
	}
}

// Older builds cannot read a document with a freshness setting, so all nodes reject it below its feature level.
func TestFreshnessNeedsItsLevel(t *testing.T) {
	t.Parallel()
	low := genesisEntry(t)
	low.Level = LevelPolicies
	first := admitEntry()
	first.Level = LevelKeyBound
	m := machineWith(t, low, collateralEntry(1), first)
	mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam(alice))))
	fresh := approvedBy(t, createStatement(t, policyDocument(1, func(d *govern.Document) { d.Freshness = govern.FreshKey })), alice)
	expectRejected(t, "freshness", m, fresh, ErrLevel)
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelKeyBound})
	mustApply(t, m, fresh)
}

// Whether min_svn also applies to builds that a document names by measurement is decided when the document takes effect. A later
// feature level, key rotation, snapshot or recovery does not change that.
func TestFloorsOfNamedBuilds(t *testing.T) {
	t.Parallel()
	first, member := genesisEntry(t), admitEntry()
	first.Level = LevelNamedBuilds - 1
	m := machineWith(t, first, rootsEntry(1, 1), collateralEntry(1), member)
	mustApply(t, m, operatorSigned(adminStatement(t, m, acmeTeam(alice))))
	mustApply(t, m, approvedBy(t, createStatement(t, policyDocument(3)), alice))
	// is checks how many minimum security versions the policy enforces on named builds.
	is := func(when string, want int) {
		t.Helper()
		if got := ordersPolicy(t, m).Held(); len(got) != want {
			t.Errorf("%s: enforced minimum versions = %+v, want %d of them", when, got, want)
		}
	}
	is("below the level", 0)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(4)), alice, bob))
	is("after a change below the level", 0)
	mustApply(t, m, &RaiseLevel{Epoch: 1, Level: LevelNamedBuilds})
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob))
	is("after a rotation", 0)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(5)), alice))
	is("while a change waits", 0)
	m = recoverMachine(t, restoreCopy(t, m), "")
	is("after a recovery", 0)
	mustApply(t, m, approvedBy(t, changeStatement(t, m, policyDocument(5)), alice, bob))
	is("after a change", 1)
	m = recoverMachine(t, restoreCopy(t, m), "")
	is("after another recovery", 1)
	mustApply(t, m, approvedBy(t, nextPolicyStatement(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 3 }), alice, bob))
	is("after another rotation", 1)
}
