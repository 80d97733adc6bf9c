package gate

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// This file has a table for each of the rules 1, 2 and 4, and for secrets. waiting_test.go has rule 3.

// scenario is a policy in a cluster, and the journal of its approver 1, who is about to sign.
type scenario struct {
	t           *testing.T
	cluster     api.Cluster
	policy      *api.Policy
	journal     []journal.Entry
	unconfirmed bool
	closed      bool
}

var quorum = signerList{governtest.New(1), governtest.New(2), governtest.New(3)}

func newScenario(t *testing.T) *scenario {
	s := &scenario{t: t, cluster: api.Cluster{ClusterID: api.ID{1}, Epoch: 1}}
	creation := govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: exampleDocument()}
	signed := signStatement(t, &creation, quorum[0])
	id := govern.Hash([]byte(signed.Statement))
	s.policy = &api.Policy{ID: id, Name: "acme/orders", Epoch: 1, Counter: 1}
	s.record(signed, true)
	s.addStep(signed)
	return s
}

// next completes a statement that follows the policy's last one.
func (s *scenario) next(st govern.Statement) *govern.Statement {
	st.Claviger = govern.Label
	st.Cluster = s.cluster.ClusterID
	st.Epoch = s.cluster.Epoch
	st.Policy = s.policy.ID
	st.After = s.policy.Last
	st.Expires = "2027-01-15"
	if st.Document == nil {
		st.Name = s.policy.Name
	}
	return &st
}

func (s *scenario) record(signed api.PolicyProposal, wasApplied bool) {
	s.journal = append(s.journal, journal.Entry{
		Cluster: s.cluster.ClusterID, Epoch: s.cluster.Epoch, Index: 1, Policy: s.policy.ID,
		Statement: signed.Statement, Signatures: signed.Signatures, Done: wasApplied, Number: s.policy.Accepted + 1,
	})
}

func (s *scenario) addStep(signed api.PolicyProposal) {
	s.policy.Accepted++
	s.policy.Last = govern.Hash([]byte(signed.Statement))
	step := api.PolicyStep{Number: s.policy.Accepted, Statement: signed.Statement, Signatures: signed.Signatures}
	s.policy.Steps = append(s.policy.Steps, step)
}

// applied puts a statement into force.
func (s *scenario) applied(st govern.Statement) *scenario {
	signed := signStatement(s.t, s.next(st), quorum...)
	s.record(signed, true)
	s.addStep(signed)
	return s
}

// lost adds a statement that was in force until a restore lost it.
func (s *scenario) lost(st govern.Statement) *scenario {
	s.record(signStatement(s.t, s.next(st), quorum...), true)
	return s.restored()
}

func (s *scenario) restored() *scenario {
	s.cluster.Epoch++
	s.policy.Epoch++
	s.cluster.Losses = append(s.cluster.Losses, api.LossyRecovery{Epoch: s.cluster.Epoch})
	s.unconfirmed = true
	return s
}

// stillClosed is for a restored policy that nobody has reopened.
func (s *scenario) stillClosed() *scenario {
	s.closed = true
	return s
}

// abandoned adds a proposal that has ended without its threshold.
func (s *scenario) abandoned(st govern.Statement, by governtest.Person) *scenario {
	s.record(signStatement(s.t, s.next(st), by), false)
	return s
}

// givenUp records that the signer no longer wants the last statement of the journal.
func (s *scenario) givenUp() *scenario {
	id := govern.Hash([]byte(s.journal[len(s.journal)-1].Statement))
	s.journal = append(s.journal, journal.Entry{Cluster: s.cluster.ClusterID, GivenUp: id})
	return s
}

func (s *scenario) openGate() *Gate {
	s.t.Helper()
	h, err := history.New(&s.cluster, s.policy.ID, s.policy, s.journal)
	if err != nil {
		s.t.Fatalf("read the history: %v", err)
	}
	if len(h.Damage) > 0 {
		s.t.Fatalf("the journal is damaged: %v", h.Damage)
	}
	signer, err := govern.ParseKey(quorum[0].Text())
	if err != nil {
		s.t.Fatalf("parse the signer's key: %v", err)
	}
	g, err := New(Facts{
		History:     h,
		Answers:     history.Answers(s.journal),
		Standing:    Standing{Closed: s.closed, Unconfirmed: s.unconfirmed},
		OwnJournals: map[string][]journal.Entry{signer.Fingerprint(): s.journal},
		Signers:     []govern.Key{signer},
		Now:         time.Date(2027, 1, 10, 0, 0, 0, 0, time.UTC),
	})
	if err != nil {
		s.t.Fatalf("open the gate: %v", err)
	}
	return g
}

// outcomeOf returns "refused: CODE", or else "signed" and the codes of the warnings.
func outcomeOf(v *Verdict) string {
	_, err := v.Clearance()
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return "refused: " + refusal.Code
	}
	if err != nil {
		return err.Error()
	}
	words := []string{"signed"}
	for _, warning := range v.Warnings {
		words = append(words, warning.Code)
	}
	return strings.Join(slices.Compact(words), ", ")
}

type ruleCase struct {
	name     string
	scenario *scenario
	next     govern.Statement
	source   Source
	want     string // the result of outcomeOf
}

func checkRuleCases(t *testing.T, cases []ruleCase) {
	t.Helper()
	for _, c := range cases {
		verdict := c.scenario.openGate().Check(Request{Statement: c.scenario.next(c.next), Source: c.source})
		if got := outcomeOf(verdict); got != c.want {
			t.Errorf("%s: outcome = %q, want %q", c.name, got, c.want)
		}
	}
}

// These are changes of exampleDocument, and a rotation.
var (
	revokingBuild    = exampleChange(func(d *govern.Document) { d.Allow = d.Allow[1:] })
	removingApprover = exampleChange(func(d *govern.Document) { d.Approvers.Keys = d.Approvers.Keys[:3] })
	removingWriter   = exampleChange(func(d *govern.Document) { d.Writers = nil })
	allowingBuild    = exampleChange(func(d *govern.Document) { d.Allow = append(d.Allow, enclaveEntry("c")) })
	replacingBuild   = exampleChange(func(d *govern.Document) { d.Allow[0] = enclaveEntry("c") })
	firstDocument    = exampleChange(func(*govern.Document) {})
	rotation         = govern.Statement{Kind: govern.RotateKeys, Counter: 2}
)

func TestLostStatementsAreRepairedFirst(t *testing.T) {
	t.Parallel()
	lostRevocation := newScenario(t).lost(revokingBuild)
	restored := newScenario(t).restored()
	confirmation := govern.Statement{Kind: govern.ConfirmRegisters}
	checkRuleCases(t, []ruleCase{
		{"a rotation", lostRevocation, rotation, FromPerson, "refused: journal_ahead"},
		{"a confirmation", lostRevocation, confirmation, FromPerson, "refused: journal_ahead"},
		{"a file", lostRevocation, allowingBuild, FromFile, "refused: journal_ahead"},
		{"an urgent revocation", lostRevocation, revokingBuild, FromPerson, "signed, journal_ahead"},
		{"the repair", lostRevocation, revokingBuild, FromJournal, "signed"},
		{"a file, with nothing lost in this journal", restored, allowingBuild, FromFile, "refused: unconfirmed"},
		{"an image, with nothing lost in this journal", restored, allowingBuild, FromBuild, "refused: unconfirmed"},
		{"a person, with nothing lost in this journal", restored, allowingBuild, FromPerson, "signed, unconfirmed"},
		{"no restore", newScenario(t), allowingBuild, FromFile, "signed"},
	})
}

func TestClosedPolicyTakesOnlyItsRepair(t *testing.T) {
	t.Parallel()
	closed := newScenario(t).lost(revokingBuild).stillClosed()
	const refused = "refused: unconfirmed"
	checkRuleCases(t, []ruleCase{
		{"a revocation", closed, revokingBuild, FromPerson, refused},
		{"a grant", closed, allowingBuild, FromPerson, refused},
		{"a disable", closed, govern.Statement{Kind: govern.DisableKeys, Counter: 1}, FromPerson, refused},
		{"a grant, with nothing lost in this journal", newScenario(t).restored().stillClosed(), allowingBuild, FromPerson, refused},
		{"the repair", closed, revokingBuild, FromJournal, "signed"},
	})
	for _, isDeletion := range []bool{false, true} {
		if got := outcomeOf(closed.openGate().CheckSecret(closed.secret(isDeletion))); got != refused {
			t.Errorf("a secret (deletion: %t): outcome = %q, want %q", isDeletion, got, refused)
		}
	}
}

func TestRepairNeedsAJournalFromBeforeTheLoss(t *testing.T) {
	t.Parallel()
	withJournal := func(edit func([]journal.Entry) []journal.Entry) *scenario {
		s := newScenario(t).applied(allowingBuild).restored().stillClosed()
		s.journal = edit(s.journal)
		return s
	}
	type entries = []journal.Entry
	const refused = "refused: journal_missing"
	reopening := govern.Statement{Kind: govern.Reopen}
	checkRuleCases(t, []ruleCase{
		{"the whole journal", withJournal(func(all entries) entries { return all }), reopening, FromJournal, "signed"},
		{"none", withJournal(func(entries) entries { return nil }), reopening, FromJournal, refused},
		{"none, for a step", withJournal(func(entries) entries { return nil }), revokingBuild, FromJournal, refused},
		{"an outdated copy", withJournal(func(all entries) entries { return all[:1] }), reopening, FromJournal, refused},
		{"a false declaration", withJournal(func(entries) entries { return entries{{First: true, Epoch: 2}} }), reopening, FromJournal, refused},
	})
}

func TestListNeedsAGateAndAJournal(t *testing.T) {
	t.Parallel()
	s := newScenario(t).restored().stillClosed()
	list := &govern.RepairList{Claviger: govern.RepairLabel, Cluster: s.cluster.ClusterID, Epoch: s.cluster.Epoch}
	list.Policies = []api.RepairEntry{{Policy: s.policy.ID, Name: s.policy.Name, Last: s.policy.Last}}
	g := s.openGate()
	cleared, err := CheckList(list, g.Signers[0], map[api.ID]*Gate{s.policy.ID: g})
	if err != nil {
		t.Fatalf("with the journal: %v", err)
	}
	if _, err := ClearRead(cleared.Text()); err == nil {
		t.Error("a list is cleared as a read")
	}
	if _, err := CheckList(list, g.Signers[0], nil); err == nil {
		t.Error("a list is cleared without a gate")
	}
	s.journal = nil
	if _, err := CheckList(list, g.Signers[0], map[api.ID]*Gate{s.policy.ID: s.openGate()}); err == nil {
		t.Error("a list is cleared without a journal")
	}
}

func TestRemovedRightsReturnOnlyOnRequest(t *testing.T) {
	t.Parallel()
	revoked := newScenario(t).applied(revokingBuild)
	checkRuleCases(t, []ruleCase{
		{"an outdated file", revoked, firstDocument, FromFile, "refused: outdated"},
		{"an outdated file with a new build", revoked, allowingBuild, FromFile, "refused: outdated"},
		{"an outdated image", revoked, firstDocument, FromBuild, "refused: outdated"},
		{"a person", revoked, firstDocument, FromPerson, "refused: outdated"},
		{"a file with only a new build", revoked, replacingBuild, FromFile, "signed"},
		{"a removed approver", newScenario(t).applied(removingApprover), firstDocument, FromFile, "refused: outdated"},
		{"a removed writer", newScenario(t).applied(removingWriter), firstDocument, FromFile, "refused: outdated"},
	})
	for source, want := range map[Source]string{FromPerson: "signed, brings_back", FromFile: "refused: outdated"} {
		verdict := revoked.openGate().Check(Request{Statement: revoked.next(firstDocument), Source: source, BringBack: true})
		if got := outcomeOf(verdict); got != want {
			t.Errorf("source %d with BringBack: outcome = %q, want %q", source, got, want)
		}
	}
}

func TestUnfinishedRevocationsStopARotation(t *testing.T) {
	t.Parallel()
	signer, another := quorum[0], quorum[1]
	abandoned := func(st govern.Statement, by governtest.Person) *scenario { return newScenario(t).abandoned(st, by) }
	const refused = "refused: revocation_unfinished"
	checkRuleCases(t, []ruleCase{
		{"a build", abandoned(revokingBuild, signer), rotation, FromPerson, refused},
		{"an approver", abandoned(removingApprover, signer), rotation, FromPerson, refused},
		{"a writer", abandoned(removingWriter, signer), rotation, FromPerson, refused},
		{"another statement", abandoned(revokingBuild, signer), allowingBuild, FromPerson, "signed, removal_unfinished"},
		{"the signer has given it up", abandoned(revokingBuild, signer).givenUp(), rotation, FromPerson, "signed"},
		{"only another approver has signed it", abandoned(revokingBuild, another), rotation, FromPerson, "signed"},
		{"it is in force", newScenario(t).applied(revokingBuild), rotation, FromPerson, "signed"},
		{"it removes nothing", abandoned(allowingBuild, signer), rotation, FromPerson, "signed"},
	})
}

// secret returns the write of a secret, or its deletion.
func (s *scenario) secret(isDeletion bool) *govern.SecretStatement {
	st := &govern.SecretStatement{
		Claviger: govern.SecretLabel, Cluster: s.cluster.ClusterID, Epoch: s.cluster.Epoch, Policy: s.policy.ID,
		PolicyName: s.policy.Name, Secret: "db", Version: 2, Expires: "2027-01-15", Delete: isDeletion,
	}
	if !isDeletion {
		st.Format = api.SecretBytes
		st.Salt = api.ID{2}
		st.Ciphertext = api.ID{3}
	}
	return st
}

func TestLostRevocationStopsTheWriteOfASecret(t *testing.T) {
	t.Parallel()
	const write, deletion = false, true
	for _, c := range []struct {
		name       string
		scenario   *scenario
		isDeletion bool
		want       string
	}{
		{"a write", newScenario(t).lost(revokingBuild), write, "refused: journal_ahead"},
		{"a deletion", newScenario(t).lost(revokingBuild), deletion, "signed, removal_unfinished"},
		{"only a grant was lost", newScenario(t).lost(allowingBuild), write, "signed"},
		{"the revocation is in force", newScenario(t).applied(revokingBuild), write, "signed"},
	} {
		verdict := c.scenario.openGate().CheckSecret(c.scenario.secret(c.isDeletion))
		if got := outcomeOf(verdict); got != c.want {
			t.Errorf("%s: outcome = %q, want %q", c.name, got, c.want)
		}
	}
}
