package state

import (
	"slices"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const shopName = "shop.acme.example"

func withDNS(names ...string) func(*govern.Document) {
	return func(d *govern.Document) { d.Certificates = &govern.Certificates{DNS: names} }
}

func acmeRights() *api.TeamRights {
	return &api.TeamRights{Name: "acme", Domains: []string{"acme.example", "localhost"}}
}

// machineWithDomain returns a machine with the policy acme/orders, which has no name yet. Mallory is a member of its team.
func machineWithDomain(t *testing.T, level uint64) *Machine {
	m := machineWithPolicyAt(t, level)
	team := acmeTeam(alice, mallory)
	team.Policies = 20
	mustOperate(t, m, team)
	mustOperate(t, m, acmeRights())
	return m
}

func ordersWithDNS(t *testing.T, m *Machine, names ...string) *Govern {
	return approvedBy(t, changeStatement(t, m, policyDocument(3, withDNS(names...))), alice, bob)
}

// createdByMallory returns the creation of a policy, which says that it was signed in an epoch.
func createdByMallory(t *testing.T, epoch uint64, policy string, names ...string) *Govern {
	d := policyDocument(3, withDNS(names...), withApprovers(1, mallory))
	d.Policy = policy
	s := &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: clusterID(t), Epoch: epoch, Document: d}
	return approvedBy(t, marshalStatement(t, s), mallory)
}

func expectWithheld(t *testing.T, when string, m *Machine, policy string, want ...string) {
	t.Helper()
	for _, m := range []*Machine{m, restoreCopy(t, m)} {
		id, _ := m.PolicyNamed(policy)
		p, ok := m.Policy(id)
		if !ok {
			t.Fatalf("%s: there is no policy %s", when, policy)
		}
		if got := p.WithheldNames(); !slices.Equal(got, want) {
			t.Errorf("%s: the withheld names of %s are %q, want %q", when, policy, got, want)
		}
	}
}

func TestDNSNameBelongsToOnePolicy(t *testing.T) {
	t.Parallel()
	m := machineWithDomain(t, highestLevel)
	mustApply(t, m, ordersWithDNS(t, m, shopName, "*.eu.acme.example", "localhost"))
	for _, name := range []string{shopName, "*.acme.example", "www.eu.acme.example", "*.eu.acme.example"} {
		expectRejected(t, name, m, createdByMallory(t, 1, "acme/test", "free.acme.example", name), ErrDNSName)
	}
	mustApply(t, m, createdByMallory(t, 1, "acme/test",
		"acme.example", "eu.acme.example", "*.shop.acme.example", "a.www.eu.acme.example", "localhost"))
	expectRejected(t, "a change", m, ordersWithDNS(t, m, shopName, "acme.example"), ErrDNSName)

	mustApply(t, m, ordersWithDNS(t, m, "www.eu.acme.example")) // it overlaps only the policy's own wildcard
	mustApply(t, m, createdByMallory(t, 1, "acme/heir", shopName))
}

func TestWaitingProposalCannotTakeADNSName(t *testing.T) {
	t.Parallel()
	m := machineWithDomain(t, highestLevel)
	text := changeStatement(t, m, policyDocument(3, withDNS(shopName)))
	expectMissing(t, m, text, 1, alice)
	mustApply(t, m, createdByMallory(t, 1, "acme/test", shopName))
	expectRejected(t, "the last signature", m, approvedBy(t, text, bob), ErrDNSName)
}

func TestOperatorsFreeADNSNameByMovingItsDomain(t *testing.T) {
	t.Parallel()
	m := machineWithDomain(t, highestLevel)
	mustApply(t, m, ordersWithDNS(t, m, shopName))
	mustOperate(t, m, &api.Team{Name: "next", Policies: 1, Keys: [][]byte{mallory.Wire()}})
	mustOperate(t, m, &api.TeamRights{Name: "next", Domains: []string{shopName}})
	creation := createdByMallory(t, 1, "next/shop", shopName)
	expectRejected(t, "while both teams have the domain", m, creation, ErrDNSName)
	mustOperate(t, m, &api.TeamRights{Name: "acme"})
	mustApply(t, m, creation)
}

func TestSharedDNSNamesOfEarlierLevelsStay(t *testing.T) {
	t.Parallel()
	m := machineWithDomain(t, LevelDNSNames-1)
	mustApply(t, m, ordersWithDNS(t, m, shopName))
	mustApply(t, m, createdByMallory(t, 1, "acme/test", shopName))

	m = recoverAndClose(t, m, api.AcceptEntriesSentence)
	mustList(t, m, alice, bob)
	mustOperate(t, m, acmeRights())
	mustApply(t, m, ordersWithDNS(t, m, shopName, "www.acme.example"))
	expectWithheld(t, "after a restore and a change", m, "acme/orders")
	expectWithheld(t, "after a restore", m, "acme/test")
	expectRejected(t, "a third policy", m, createdByMallory(t, 2, "acme/third", shopName), ErrDNSName)
	if claims, _ := m.DNSNames("acme"); len(claims) != 2 || claims[0].SharedWith != claims[1].Policy {
		t.Errorf("listed: %+v, want only the two claims of the shared name", claims)
	}
	mustApply(t, m, ordersWithDNS(t, m, "www.acme.example"))
	if claims, _ := m.DNSNames("acme"); len(claims) != 0 {
		t.Errorf("anybody can list %+v, although no name is shared", claims)
	}
}

// Anybody may ask about a team, so a repeated question must not read the policies again.
func TestListingDNSNamesIsCheap(t *testing.T) {
	m := machineWithDomain(t, highestLevel)
	mustApply(t, m, ordersWithDNS(t, m, shopName))
	if n := testing.AllocsPerRun(10, func() { m.DNSNames("acme") }); n > 2 {
		t.Errorf("%v allocations for each request, want at most 2", n)
	}
}

func TestFirstUnlockFreesTeamsWithoutADomain(t *testing.T) {
	t.Parallel()
	m := recoverAndClose(t, machineWithDomain(t, highestLevel), api.AcceptEntriesSentence)
	addTeam := func(name string) {
		mustOperate(t, m, &api.Team{Name: name, Policies: 1, Keys: [][]byte{mallory.Wire()}})
		mustOperate(t, m, &api.TeamRights{Name: name, Domains: []string{name + ".example"}})
	}
	addTeam("lost") // the operators repeat their lost statements
	mustOperate(t, m, acmeRights())
	m = restoreCopy(t, m)
	addTeam("later")
	mustOperate(t, m, acmeRights())
	mustApply(t, m, createdByMallory(t, 2, "later/shop", "later.example"))
	expectRejected(t, "a team whose policies may yet return", m, createdByMallory(t, 2, "lost/shop", "lost.example"), ErrDNSName)
}

// A name had no owner then, so there is nothing to protect.
func TestLossBeforeTheUpgradeLocksNoDNSName(t *testing.T) {
	t.Parallel()
	m := machineWithDomain(t, LevelDNSNames-1)
	m.data.recordLoss(1)
	m.data.level = LevelDNSNames
	if _, locked := m.DNSNames("acme"); locked {
		t.Error("the names are locked")
	}
}

// The restore has lost the statement that gave acme/orders its name, and the whole policy acme/lost.
func TestRestoreFreesNoDNSName(t *testing.T) {
	t.Parallel()
	m := recoverAndClose(t, machineWithDomain(t, highestLevel), api.AcceptEntriesSentence)
	mustApply(t, m, ordersWithDNS(t, m, shopName))
	mustList(t, m, alice, bob)
	expectStanding(t, "after the repair of all known policies", m, 0, 0)
	expectWithheld(t, "after the repair", m, "acme/orders", shopName)

	mustOperate(t, m, &api.TeamRights{Name: "acme", Domains: []string{"acme.example"}}) // a change does not unlock
	mustOperate(t, m, acmeRights())
	expectRejected(t, "the name of the lost policy", m, createdByMallory(t, 2, "acme/test", "lost.acme.example"), ErrDNSName)
	mustApply(t, m, createdByMallory(t, 1, "acme/lost", "lost.acme.example"))
	expectWithheld(t, "before the operators sign", m, "acme/lost", "lost.acme.example")

	mustOperate(t, m, acmeRights())
	expectWithheld(t, "after they have signed", m, "acme/orders")
	expectWithheld(t, "after they have signed", m, "acme/lost")
	m = restoreCopy(t, m)
	mustApply(t, m, createdByMallory(t, 2, "acme/test", "new.acme.example"))

	m = recoverAndClose(t, m, api.AcceptEntriesSentence)
	expectRejected(t, "after the next loss", m, createdByMallory(t, 3, "acme/later", "later.acme.example"), ErrDNSName)
}

func TestCreationThatLooksLostTakesNoDNSName(t *testing.T) {
	t.Parallel()
	m := machineWithDomain(t, highestLevel)
	mustApply(t, m, ordersWithDNS(t, m, shopName))
	m = recoverAndClose(t, m, api.AcceptEntriesSentence)
	const lostName = "lost.acme.example"
	mustApply(t, m, createdByMallory(t, 1, "acme/test", shopName, lostName))
	mustApply(t, m, ordersWithDNS(t, m, shopName, lostName))
	mustList(t, m, alice, bob)
	mustOperate(t, m, acmeRights())
	expectWithheld(t, "the impostor", m, "acme/test", shopName, lostName)
	expectWithheld(t, "the owner, whom the nodes cannot tell from the impostor", m, "acme/orders", lostName)

	mustApply(t, m, ordersWithDNS(t, m, shopName, lostName))
	expectWithheld(t, "after another change", m, "acme/orders", lostName)
	mustApply(t, m, ordersWithDNS(t, m, shopName))
	expectWithheld(t, "without the contested name", m, "acme/orders")
}
