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

// document allows one SGX product from the given security version on. A change needs two of three approvers.
func document(svn uint16, change ...func(*govern.Document)) *govern.Document {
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
	id, err := api.ClusterID(manifest(t), identity)
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// by returns an entry with a policy statement and these people's signatures.
func by(t testing.TB, text []byte, people ...governtest.Person) *Govern {
	t.Helper()
	return &Govern{Time: 1_800_000_000, Statement: text, Signatures: governtest.Signatures(text, people...)} // 2027-01-15
}

func text(t testing.TB, s *govern.Statement) []byte {
	t.Helper()
	raw, err := s.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func creation(t testing.TB, d *govern.Document) []byte {
	return text(t, &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: clusterID(t), Document: d})
}

// following returns a statement that follows the last accepted statement of the policy acme/orders.
func following(t testing.TB, m *Machine, kind govern.Kind, fill func(*govern.Statement)) []byte {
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
	return text(t, s)
}

func changing(t testing.TB, m *Machine, d *govern.Document) []byte {
	return following(t, m, govern.Change, func(s *govern.Statement) { s.Document = d })
}

func team(keys ...governtest.Person) *api.Team {
	t := &api.Team{Name: "acme", Policies: 2}
	for _, k := range keys {
		t.Keys = append(t.Keys, k.Wire())
	}
	slices.SortFunc(t.Keys, bytes.Compare)
	return t
}

// governed returns a machine with the team acme, whose member is Alice, and the policy acme/orders.
func governed(t testing.TB) *Machine {
	t.Helper()
	return governedAt(t, highestLevel)
}

func governedAt(t testing.TB, level uint64) *Machine {
	t.Helper()
	first := genesis(t)
	first.Level = level
	m := run(t, first, put(1), admit())
	accept(t, m, signed(statement(t, m, team(alice))))
	accept(t, m, by(t, creation(t, document(3)), alice))
	return m
}

func accept(t testing.TB, m *Machine, e Entry) any {
	t.Helper()
	out := next(t, m, e)
	if err, bad := out.(error); bad {
		t.Fatalf("apply the entry: %v, want it accepted", err)
	}
	return out
}

func theirs(t testing.TB, m *Machine) *Policy {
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
func TestPolicyLife(t *testing.T) {
	t.Parallel()
	m := governed(t)
	p := theirs(t, m)
	if p.ID != p.Last || p.Accepted != 1 || p.Counter != 1 {
		t.Fatalf("a new policy: %+v, want one accepted statement and key counter 1", p)
	}
	if got := accept(t, m, by(t, creation(t, document(3)), alice)); got != (Governed{Policy: p.ID, Done: true}) || theirs(t, m) != p {
		t.Errorf("creating it again: %+v, want success without a change", got)
	}
	change := changing(t, m, document(4))
	if got := accept(t, m, by(t, change, bob)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("one of two has signed: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	if got := accept(t, m, by(t, change, bob)); got != (Governed{Policy: p.ID, Missing: 1}) {
		t.Errorf("the same one again: %+v, want %+v", got, Governed{Policy: p.ID, Missing: 1})
	}
	if got := accept(t, m, by(t, change, carol)); got != (Governed{Policy: p.ID, Done: true}) {
		t.Errorf("both have signed: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
	}
	d, err := theirs(t, m).Document()
	if err != nil || d.Allow[0].SGX.MinSVN != 4 || theirs(t, m).Counter != 1 {
		t.Errorf("the document in force is %+v, %v, want min_svn 4 and an unchanged key counter", d, err)
	}
	if got := accept(t, m, by(t, change, bob)); got != (Governed{Policy: p.ID, Done: true}) {
		t.Errorf("a signature that comes late: %+v, want %+v", got, Governed{Policy: p.ID, Done: true})
	}
	for counter := range uint64(2) {
		accept(t, m, by(t, following(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = counter + 2 }), alice, bob))
	}
	accept(t, m, by(t, following(t, m, govern.RetireKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, carol))
	p = theirs(t, m)
	if p.Counter != 3 {
		t.Errorf("key counter after two rotations = %d, want 3", p.Counter)
	}
	if p.Retired != 2 {
		t.Errorf("retired counter = %d, want 2", p.Retired)
	}
	if p.Accepted != 5 {
		t.Errorf("%d accepted statements, want 5", p.Accepted)
	}
	if len(p.Past) != 4 {
		t.Errorf("%d statements in the history, want 4", len(p.Past))
	}
	if p.InForce.Number != 2 {
		t.Errorf("statement %d is in force, want 2", p.InForce.Number)
	}
	fresh := New()
	if err := fresh.Restore(bytes.NewReader(snap(t, m))); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(snap(t, fresh), snap(t, m)) || fresh.data.policies.usedBytes != m.data.policies.usedBytes {
		t.Error("a restored machine has other policies")
	}
}

// Forged, misdirected, expired and unauthorized policy statements are rejected, and change neither policies nor teams.
func TestPolicyAttacks(t *testing.T) {
	t.Parallel()
	m := governed(t)
	accept(t, m, by(t, changing(t, m, document(4)), alice, bob))
	old := following(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 })
	accept(t, m, by(t, changing(t, m, document(5)), alice, bob))
	good := changing(t, m, document(6))
	edit := func(change func(*govern.Statement)) []byte {
		s, err := govern.Parse(good)
		if err != nil {
			t.Fatal(err)
		}
		change(s)
		return text(t, s)
	}
	other := func(namespace string) *Govern {
		e := by(t, good, alice, bob)
		e.Signatures = [][]byte{alice.Sign(namespace, good)}
		return e
	}
	twice := by(t, good, alice)
	twice.Signatures = append(twice.Signatures, twice.Signatures[0])
	unsorted := by(t, good, alice, bob)
	slices.Reverse(unsorted.Signatures)
	moved := by(t, good, alice, bob)
	moved.Statement = edit(func(s *govern.Statement) { s.Document.Approvers.Threshold = 1 })
	late := by(t, good, alice, bob)
	late.Time += 30 * 24 * 3600
	early := by(t, good, alice, bob)
	early.Time = 1
	for name, tc := range map[string]struct {
		e    *Govern
		want error
	}{
		"signed by a stranger":                {by(t, good, mallory, alice), ErrApprover},
		"signed for another purpose":          {other("git"), ErrApprover},
		"one signature, twice":                {twice, ErrApprover},
		"signatures in another order":         {unsorted, ErrApprover},
		"signatures of another text":          {moved, ErrApprover},
		"for another cluster":                 {by(t, edit(func(s *govern.Statement) { s.Cluster[0]++ }), alice, bob), ErrStatement},
		"for another policy":                  {by(t, edit(func(s *govern.Statement) { s.Policy[0]++ }), alice, bob), ErrPolicy},
		"under another name":                  {by(t, edit(func(s *govern.Statement) { s.Document.Policy = "acme/other" }), alice, bob), ErrPolicyName},
		"of another epoch":                    {by(t, edit(func(s *govern.Statement) { s.Epoch++ }), alice, bob), ErrEpoch},
		"after another statement":             {by(t, old, alice, bob), ErrOvertaken},
		"after it has expired":                {late, ErrExpired},
		"by a clock that is behind":           {early, ErrExpired},
		"open for too long":                   {by(t, edit(func(s *govern.Statement) { s.Expires = "2028-01-01" }), alice, bob), ErrExpired},
		"a lower security version":            {by(t, changing(t, m, document(2)), alice, bob), govern.ErrRatchet},
		"a counter that is not the next":      {by(t, following(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 3 }), alice, bob), ErrCounter},
		"the counter in use retired":          {by(t, following(t, m, govern.RetireKeys, func(s *govern.Statement) { s.Counter = 1 }), alice, bob), ErrCounter},
		"a rejection of nothing":              {by(t, following(t, m, govern.Reject, func(s *govern.Statement) { s.Proposal = api.ID{1} }), alice), ErrProposal},
		"a policy of a team that is none":     {by(t, creation(t, document(1, func(d *govern.Document) { d.Policy = "evil/orders" })), alice), ErrTeam},
		"a policy by who is not of the team":  {by(t, creation(t, document(1, func(d *govern.Document) { d.Policy = "acme/new" })), bob), ErrTeam},
		"a name that is taken":                {by(t, creation(t, document(9)), alice), ErrPolicyName},
		"created by who signs for a stranger": {by(t, creation(t, document(1, func(d *govern.Document) { d.Policy = "acme/new" })), alice, mallory), ErrTeam},
	} {
		before := m.data
		err, refused := next(t, m, tc.e).(*Rejected)
		if !refused || !errors.Is(err, tc.want) {
			t.Errorf("%s: %v, want %v", name, err, tc.want)
		}
		if m.data.policies.byID != before.policies.byID || !slices.EqualFunc(m.data.policies.teams, before.policies.teams, func(a, b Team) bool { return a.Created == b.Created }) {
			t.Errorf("%s: the rejected statement changed the policies or teams", name)
		}
	}
	accept(t, m, by(t, good, alice, bob))
}

// A team cannot create more policies than the operators allow. Its existing policies keep working when its members are removed.
func TestTeamQuota(t *testing.T) {
	t.Parallel()
	m := governed(t)
	named := func(name string) *Govern {
		return by(t, creation(t, document(1, func(d *govern.Document) { d.Policy = name })), alice)
	}
	accept(t, m, named("acme/two"))
	rejected(t, "a third policy", m, named("acme/three"), ErrTeam)
	accept(t, m, signed(statement(t, m, team())))
	rejected(t, "a policy by who has left", m, named("acme/three"), ErrTeam)
	accept(t, m, by(t, changing(t, m, document(4)), alice, bob))
	if got := m.Teams(); len(got) != 1 || got[0].Created != 2 {
		t.Errorf("teams: %+v, want one team with 2 policies", got)
	}
}

// A frozen policy accepts no new document. Its keys can still be rotated, because a rotation allows no new build.
func TestFrozenPolicy(t *testing.T) {
	t.Parallel()
	m := governed(t)
	accept(t, m, by(t, changing(t, m, document(4, func(d *govern.Document) { d.Frozen = true })), alice, bob))
	rejected(t, "thawing", m, by(t, changing(t, m, document(4)), alice, bob, carol), govern.ErrFrozen)
	accept(t, m, by(t, following(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob))
}

// Of two changes that race the first to be approved wins, and the other is void.
func TestRacingChanges(t *testing.T) {
	t.Parallel()
	m := governed(t)
	a, b := changing(t, m, document(4)), changing(t, m, document(5))
	accept(t, m, by(t, a, alice))
	accept(t, m, by(t, b, bob))
	if got := theirs(t, m).Open; len(got) != 2 {
		t.Fatalf("%d open proposals, want 2", len(got))
	}
	accept(t, m, by(t, b, carol))
	rejected(t, "the change that lost", m, by(t, a, bob), ErrOvertaken)
	if p := theirs(t, m); len(p.Open) != 0 || p.Accepted != 2 {
		t.Errorf("after the race: %+v, want 2 accepted statements and no open proposal", p)
	}
}

// A proposal ends when its author proposes something else or withdraws it, when too many approvers reject it, and when it
// expires.
func TestProposalsEnd(t *testing.T) {
	t.Parallel()
	m := governed(t)
	reject := func(of []byte, who governtest.Person) *Govern {
		return by(t, following(t, m, govern.Reject, func(s *govern.Statement) { s.Proposal = govern.Hash(of) }), who)
	}
	open := func() int { return len(theirs(t, m).Open) }
	first, second := changing(t, m, document(4)), changing(t, m, document(5))
	accept(t, m, by(t, first, alice))
	accept(t, m, by(t, second, alice))
	if o := theirs(t, m).Open; len(o) != 1 || !bytes.Equal(o[0].Statement, second) {
		t.Errorf("%d open proposals after Alice's second one, want only the second", len(o))
	}
	accept(t, m, reject(second, alice))
	if open() != 0 {
		t.Error("a withdrawn proposal stays")
	}
	first = following(t, m, govern.Change, func(s *govern.Statement) { s.Document, s.Expires = document(4), "2027-01-21" })
	accept(t, m, by(t, first, alice))
	accept(t, m, reject(first, bob))
	rejected(t, "an old signature of who has rejected", m, by(t, first, bob), ErrWithdrawn)
	if open() != 1 {
		t.Error("one rejection closed the proposal, although two approvers could still sign")
	}
	accept(t, m, reject(first, carol))
	if open() != 0 {
		t.Error("the proposal is still open, although it can no longer reach the threshold")
	}
	accept(t, m, by(t, changing(t, m, document(6)), alice)) // it expires
	later := by(t, following(t, m, govern.Change, func(s *govern.Statement) { s.Document, s.Expires = document(5), "2027-02-20" }), bob)
	later.Time += 20 * 24 * 3600
	accept(t, m, later)
	if o := theirs(t, m).Open; len(o) != 1 || !bytes.Equal(o[0].Statement, later.Statement) {
		t.Error("an expired proposal stays")
	}
}

// A key that was decided on before a change of the policy is not released after it.
func TestRevocationBetweenCheckAndRelease(t *testing.T) {
	t.Parallel()
	m := governedAt(t, LevelAudit-1) // for later levels, see TestReleasesHaveTheirOwnResults
	p := theirs(t, m)
	r := releaseOf(p, 1, 0)
	if got := accept(t, m, r); got.(Released).Size != m.View().Log.Size {
		t.Errorf("released as %+v, want the log's current size", got)
	}
	if _, ok := m.Prove(m.View().Log.Size-1, m.View().Log.Size); !ok {
		t.Error("the leaf cannot be proven")
	}
	for day := range uint64(3) {
		accept(t, m, releaseOf(p, day, 1))
	}
	accept(t, m, releaseOf(p, 0, 2)) // by a node whose clock is behind
	if got := theirs(t, m).Uses; len(got) != 3 || got[2].Day != 2 || got[2].Measurement[0] != 1 {
		t.Errorf("recorded uses = %+v, want 3, ending with build 1 on day 2", got)
	}
	accept(t, m, by(t, changing(t, m, document(4)), alice, bob))
	rejected(t, "a release by the old document", m, r, ErrPolicyMoved)
	r.Policy[0]++
	rejected(t, "a release for a policy that is none", m, r, ErrPolicy)
}

// Below LevelPolicies, teams and policies are rejected with the same errors as in older builds.
func TestPoliciesNeedTheirLevel(t *testing.T) {
	t.Parallel()
	low := genesis(t)
	low.Level = LevelPolicies - 1
	first := admit()
	first.Level = LevelPolicies
	m := run(t, low, put(1), first)
	rejected(t, "a team", m, signed(statement(t, m, team(alice))), ErrStatement)
	rejected(t, "a policy", m, by(t, creation(t, document(1)), alice), ErrLevel)
	accept(t, m, &RaiseLevel{Epoch: 1, Level: LevelPolicies})
	accept(t, m, signed(statement(t, m, team(alice))))
	accept(t, m, by(t, creation(t, document(1)), alice))
}

// A recovery keeps the policies. It drops open proposals, because they name the old epoch.
func TestPoliciesOutliveARecovery(t *testing.T) {
	t.Parallel()
	m := governed(t)
	waiting := changing(t, m, document(4))
	accept(t, m, by(t, waiting, alice))
	p := recovery(t, m)
	fresh := New()
	for i, e := range append([]Entry{p.entry()}, p.parts(MaxPart)...) {
		if err, bad := fresh.Apply(uint64(i+1), encode(t, e)).(error); bad {
			t.Fatalf("apply a recovery entry: %v, want it accepted", err)
		}
	}
	got := theirs(t, fresh)
	if got.ID != theirs(t, m).ID || len(got.Open) != 0 || fresh.data.policies.usedBytes != got.size() || len(fresh.Teams()) != 1 {
		t.Errorf("recovered as %+v, want the same policy and team without open proposals", got)
	}
	if len(theirs(t, m).Open) != 1 {
		t.Error("the recovery changed the state that it began with")
	}
}

func releaseOf(p *Policy, day uint64, build byte) *ReleaseGoverned {
	return &ReleaseGoverned{Release: *release(1), Policy: p.ID, Last: p.Last,
		Use: Use{Day: day, Counter: 1, TEE: "sgx", Measurement: append([]byte{build}, make([]byte, 31)...)}}
}

func BenchmarkPolicies(b *testing.B) {
	for _, n := range []int{0, 1000, 100_000} {
		m := governed(b)
		base := *theirs(b, m)
		for i := range n {
			p := base
			p.ID, p.Name = [32]byte{byte(i), byte(i >> 8), byte(i >> 16), 1}, fmt.Sprintf("acme/p%d", i)
			if err := m.data.policies.putWithin(&p, MaxGoverned); err != nil {
				b.Fatal(err)
			}
		}
		p := theirs(b, m)
		raw := encode(b, audited(b, releaseOf(p, 1, 0)))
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
	low := genesis(t)
	low.Level = LevelPolicies
	first := admit()
	first.Level = LevelKeyBound
	m := run(t, low, put(1), first)
	accept(t, m, signed(statement(t, m, team(alice))))
	fresh := by(t, creation(t, document(1, func(d *govern.Document) { d.Freshness = govern.FreshKey })), alice)
	rejected(t, "freshness", m, fresh, ErrLevel)
	accept(t, m, &RaiseLevel{Epoch: 1, Level: LevelKeyBound})
	accept(t, m, fresh)
}

// Whether min_svn also applies to builds that a document names by measurement is decided when the document takes effect. A later
// feature level, key rotation, snapshot or recovery does not change that.
func TestFloorsOfNamedBuilds(t *testing.T) {
	t.Parallel()
	first, member := genesis(t), admit()
	first.Level = LevelNamedBuilds - 1
	m := run(t, first, commit(1, 1), put(1), member)
	accept(t, m, signed(statement(t, m, team(alice))))
	accept(t, m, by(t, creation(t, document(3)), alice))
	is := func(when string, want int) {
		t.Helper()
		if got := theirs(t, m).Held(); len(got) != want {
			t.Errorf("%s: enforced minimum versions = %+v, want %d of them", when, got, want)
		}
	}
	is("below the level", 0)
	accept(t, m, by(t, changing(t, m, document(4)), alice, bob))
	is("after a change below the level", 0)
	accept(t, m, &RaiseLevel{Epoch: 1, Level: LevelNamedBuilds})
	accept(t, m, by(t, following(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 2 }), alice, bob))
	is("after a rotation", 0)
	accept(t, m, by(t, changing(t, m, document(5)), alice))
	is("while a change waits", 0)
	m = after(t, restored(t, m), "")
	is("after a recovery", 0)
	accept(t, m, by(t, changing(t, m, document(5)), alice, bob))
	is("after a change", 1)
	m = after(t, restored(t, m), "")
	is("after another recovery", 1)
	accept(t, m, by(t, following(t, m, govern.RotateKeys, func(s *govern.Statement) { s.Counter = 3 }), alice, bob))
	is("after another rotation", 1)
}
