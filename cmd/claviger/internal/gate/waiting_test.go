package gate

import (
	"cmp"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

type signerList = []governtest.Person

func enclaveEntry(digit string) govern.Alternative {
	return govern.Alternative{SGX: &govern.SGX{Enclave: strings.Repeat(digit, 64)}}
}

// exampleDocument has two builds, the approvers 1 to 4 with a threshold of 3, and the writer 5.
func exampleDocument() *govern.Document {
	d := &govern.Document{
		Policy:    "acme/orders",
		Allow:     []govern.Alternative{enclaveEntry("a"), enclaveEntry("b")},
		Approvers: govern.Approvers{Threshold: 3},
		Writers:   []string{governtest.New(5).Text()},
	}
	for n := range byte(4) {
		d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(n+1).Text())
	}
	return d
}

func exampleChange(edit func(*govern.Document)) govern.Statement {
	d := exampleDocument()
	edit(d)
	return govern.Statement{Kind: govern.Change, Document: d}
}

func signStatement(t *testing.T, st *govern.Statement, by ...governtest.Person) api.PolicyProposal {
	t.Helper()
	text, err := st.Marshal()
	if err != nil {
		t.Fatalf("marshal a statement of kind %s: %v", st.Kind, err)
	}
	return api.PolicyProposal{Statement: string(text), Signatures: governtest.Signatures(text, by...)}
}

// waitingCase is a policy with one waiting proposal, which approver 1 has signed, and another statement that is being signed.
type waitingCase struct {
	name             string
	waiting, next    govern.Statement
	rejectedBy       signerList // who has rejected the waiting proposal
	earlier, signers signerList // who has already signed the next statement, and who signs it now
	want             string     // the result of checkOutcome
}

// checkOutcome returns "refused", "warned", "listed" or "unaffected".
func (c waitingCase) checkOutcome(t *testing.T) string {
	t.Helper()
	proposer := governtest.New(1)
	creation := signStatement(t, &govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: exampleDocument()}, proposer)
	id := govern.Hash([]byte(creation.Statement))
	p := &api.Policy{ID: id, Name: "acme/orders", Epoch: 1, Last: id, Accepted: 1}
	p.Steps = []api.PolicyStep{{Number: 1, Statement: creation.Statement, Signatures: creation.Signatures}}
	for _, st := range []*govern.Statement{&c.waiting, &c.next} {
		st.Claviger = govern.Label
		st.Cluster = api.ID{1}
		st.Epoch = 1
		st.Policy = id
		st.After = cmp.Or(st.After, id)
		st.Expires = cmp.Or(st.Expires, "2027-01-15")
		if st.Document == nil {
			st.Name = p.Name
		}
	}
	p.Open = []api.PolicyProposal{signStatement(t, &c.waiting, proposer)}
	for _, person := range c.rejectedBy {
		p.Open[0].Rejected = append(p.Open[0].Rejected, person.Wire())
	}
	if len(c.earlier) > 0 {
		p.Open = append(p.Open, signStatement(t, &c.next, c.earlier...))
	}

	h, err := history.New(&api.Cluster{ClusterID: api.ID{1}, Epoch: 1}, id, p, nil)
	if err != nil {
		t.Fatalf("read the history: %v", err)
	}
	signed := signStatement(t, &c.next, c.signers...)
	signers, err := SignersOf([]byte(signed.Statement), signed.Signatures)
	if err != nil {
		t.Fatalf("verify the signatures: %v", err)
	}
	g, err := New(Facts{History: h, Signers: signers, Now: time.Date(2027, 1, 10, 0, 0, 0, 0, time.UTC)})
	if err != nil {
		t.Fatalf("read the proposals: %v", err)
	}
	verdict := g.Check(Request{Statement: &c.next, Source: FromPerson})
	ends := verdict.Ends
	_, err = verdict.Clearance()
	if _, refused := errors.AsType[*RevocationWaitingError](err); refused {
		return "refused"
	}
	switch {
	case err != nil:
		return err.Error()
	case len(ends) == 0:
		return "unaffected"
	case ends[0].DropsRemoval:
		return "warned"
	}
	return "listed"
}

func TestWaitingRevocationsAreProtected(t *testing.T) {
	t.Parallel()
	alice := signerList{governtest.New(1)}
	bob := signerList{governtest.New(2)}
	twoOthers := signerList{governtest.New(3), governtest.New(4)}
	revoke := exampleChange(func(d *govern.Document) { d.Allow = d.Allow[1:] })
	revokeOther := exampleChange(func(d *govern.Document) { d.Allow = d.Allow[:1] })
	revokeBoth := exampleChange(func(d *govern.Document) { d.Allow = nil })
	tighten := exampleChange(func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{MaxAge: "P7D"} })
	allow := exampleChange(func(d *govern.Document) { d.Allow = append(d.Allow, enclaveEntry("c")) })
	removeAlice := exampleChange(func(d *govern.Document) { d.Approvers.Keys = d.Approvers.Keys[1:] })
	removeLast := exampleChange(func(d *govern.Document) { d.Approvers.Keys = d.Approvers.Keys[:3] })
	renameLast := exampleChange(func(d *govern.Document) { d.Approvers.Keys[3] += " renamed" })
	removeWriter := exampleChange(func(d *govern.Document) { d.Writers = nil })
	rotate := govern.Statement{Kind: govern.RotateKeys, Counter: 2}
	disable := govern.Statement{Kind: govern.DisableKeys, Counter: 1}
	confirm := govern.Statement{Kind: govern.ConfirmRegisters}
	reject := govern.Statement{Kind: govern.Reject, Proposal: api.ID{2}}
	expired := revoke
	expired.Expires = "2027-01-09"
	overtaken := rotate
	overtaken.After = api.ID{3}

	for _, c := range []waitingCase{
		{name: "a preview", waiting: revoke, next: rotate, want: "warned"},
		{name: "the proposer rotates", waiting: revoke, next: rotate, signers: alice, want: "refused"},
		{name: "another approver proposes", waiting: revoke, next: allow, signers: bob, want: "warned"},
		{name: "the last signature", waiting: revoke, next: allow, earlier: twoOthers, signers: bob, want: "refused"},
		{name: "repeated signatures", waiting: revoke, next: allow, earlier: twoOthers, signers: twoOthers, want: "warned"},
		{name: "the signer has rejected it", waiting: revoke, rejectedBy: bob, next: allow, earlier: twoOthers, signers: bob, want: "warned"},
		{name: "somebody else has rejected it", waiting: revoke, rejectedBy: bob, next: allow, signers: alice, want: "refused"},
		{name: "its signer is removed", waiting: revoke, next: removeAlice, earlier: twoOthers, signers: bob, want: "warned"},
		{name: "another revocation", waiting: revoke, next: revokeOther, signers: alice, want: "refused"},
		{name: "a revocation that includes it", waiting: revoke, next: revokeBoth, signers: alice, want: "listed"},
		{name: "the entry stays in an edited form", waiting: revoke, next: tighten, signers: alice, want: "refused"},
		{name: "a stricter entry waits", waiting: tighten, next: rotate, signers: alice, want: "refused"},
		{name: "an approver's removal waits", waiting: removeLast, next: rotate, signers: alice, want: "refused"},
		{name: "the approver stays under another comment", waiting: removeLast, next: renameLast, signers: alice, want: "refused"},
		{name: "a new comment waits", waiting: renameLast, next: rotate, signers: alice, want: "listed"},
		{name: "a writer's removal waits", waiting: removeWriter, next: rotate, signers: alice, want: "refused"},
		{name: "a new build waits", waiting: allow, next: rotate, signers: alice, want: "listed"},
		{name: "a disabling waits", waiting: disable, next: revoke, signers: alice, want: "warned"},
		{name: "its approval", waiting: revoke, next: revoke, signers: twoOthers, want: "unaffected"},
		{name: "a rejection", waiting: revoke, next: reject, signers: alice, want: "unaffected"},
		{name: "its proposer proposes a confirmation", waiting: revoke, next: confirm, signers: alice, want: "refused"},
		{name: "its proposer approves a confirmation", waiting: revoke, next: confirm, earlier: bob, signers: alice, want: "unaffected"},
		{name: "another approver proposes a confirmation", waiting: revoke, next: confirm, signers: bob, want: "unaffected"},
		{name: "it has expired", waiting: expired, next: rotate, signers: alice, want: "unaffected"},
		{name: "the statement was overtaken", waiting: revoke, next: overtaken, signers: alice, want: "unaffected"},
	} {
		if got := c.checkOutcome(t); got != c.want {
			t.Errorf("%s: outcome = %s, want %s", c.name, got, c.want)
		}
	}
}
