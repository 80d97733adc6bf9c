package govern_test

import (
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// newPolicyHistory is a policy that two of three approvers have changed, and whose keys they have rotated.
func newPolicyHistory(t *testing.T) *api.Policy {
	t.Helper()
	carol := governtest.New(3)
	d := func(svn uint16) *govern.Document {
		return newDocument(func(d *govern.Document) {
			d.Allow[0].SGX.MinSVN = svn
			d.Approvers = govern.Approvers{Threshold: 2, Keys: []string{alice.Text(), bob.Text(), carol.Text()}}
		})
	}
	p := &api.Policy{ClusterID: api.ID{1}, Epoch: 1, Name: "acme/orders", Counter: 2}
	step := func(s *govern.Statement, by ...governtest.Person) {
		s.Claviger, s.Cluster = govern.Label, p.ClusterID
		if p.Accepted > 0 {
			s.Epoch, s.Policy, s.After, s.Expires = 1, p.ID, p.Last, "2027-01-15"
		}
		text, err := s.Marshal()
		if err != nil {
			t.Fatal(err)
		}
		p.Accepted++
		p.Last = govern.Hash(text)
		p.Steps = append(p.Steps, api.PolicyStep{Number: p.Accepted, Time: time.Unix(1_800_000_000, 0).UTC(), Statement: string(text), Signatures: governtest.Signatures(text, by...)})
		if p.Accepted == 1 {
			p.ID = p.Last
		}
	}
	step(&govern.Statement{Kind: govern.Create, Document: d(2)}, alice)
	step(&govern.Statement{Kind: govern.Change, Document: d(3)}, alice, bob)
	step(&govern.Statement{Kind: govern.RotateKeys, Name: p.Name, Counter: 2}, alice, carol)
	return p
}

// Trace verifies that a policy's history was signed by its approvers, and rejects every forged history.
func TestTrace(t *testing.T) {
	t.Parallel()
	p := newPolicyHistory(t)
	events, err := govern.Trace(p)
	if err != nil || len(events) != 3 || govern.InForce(events).Allow[0].SGX.MinSVN != 3 || len(events[2].By) != 2 {
		t.Fatalf("trace a genuine history: got %d events, %v; want 3 events, min_svn 3 and two signers of the rotation", len(events), err)
	}
	p.Steps = p.Steps[1:] // a cluster forgets the oldest ones
	if _, err := govern.Trace(p); err != nil {
		t.Errorf("without the first statement: got %v, want success", err)
	}
	sign := func(step *api.PolicyStep, by ...governtest.Person) {
		step.Signatures = governtest.Signatures([]byte(step.Statement), by...)
	}
	for name, forge := range map[string]func(*api.Policy){
		"signed by one of two":       func(p *api.Policy) { sign(&p.Steps[1], alice) },
		"signed by one, twice":       func(p *api.Policy) { sign(&p.Steps[1], alice, alice) },
		"signed by an unknown key":   func(p *api.Policy) { sign(&p.Steps[1], alice, bob, governtest.New(66)) },
		"with another's signature":   func(p *api.Policy) { p.Steps[1].Signatures = p.Steps[2].Signatures },
		"one left out":               func(p *api.Policy) { p.Steps = slices.Delete(p.Steps, 1, 2); p.Steps[1].Number, p.Accepted = 2, 2 },
		"the last left out":          func(p *api.Policy) { p.Steps = p.Steps[:2] },
		"the last left out, counted": func(p *api.Policy) { p.Steps, p.Accepted = p.Steps[:2], 2 },
		"in another order":           func(p *api.Policy) { p.Steps[0], p.Steps[1] = p.Steps[1], p.Steps[0] },
		"one twice":                  func(p *api.Policy) { p.Steps = append(p.Steps, p.Steps[2]) },
		"none":                       func(p *api.Policy) { p.Steps = nil },
		"no document":                func(p *api.Policy) { p.Steps = p.Steps[2:] },
		"of another policy":          func(p *api.Policy) { p.ID[0]++ },
		"under another name":         func(p *api.Policy) { p.Name = "acme/other" },
		"not counted":                func(p *api.Policy) { p.Accepted++ },
		"no statement":               func(p *api.Policy) { p.Steps[1].Statement += " " },
	} {
		p := newPolicyHistory(t)
		forge(p)
		if events, err := govern.Trace(p); err == nil {
			t.Errorf("%s: the forged history was accepted, with %d events", name, len(events))
		}
	}
}

// Differences shows approvers each change between two documents.
func TestDifferences(t *testing.T) {
	t.Parallel()
	old := newDocument()
	for name, c := range map[string]struct {
		change func(*govern.Document)
		want   []string
	}{
		"nothing":     {func(*govern.Document) {}, nil},
		"a threshold": {func(d *govern.Document) { d.Approvers.Threshold = 2 }, []string{"changes   need 2 of 2 approvers, previously 1 of 2"}},
		"an approver": {func(d *govern.Document) { d.Approvers.Keys = d.Approvers.Keys[:1] },
			[]string{"no longer an approver: " + bob.Text(), "changes   need 1 of 1 approvers, previously 1 of 2"}},
		"no builds": {func(d *govern.Document) { d.Allow = nil }, []string{"revokes   " + old.Allow[0].String(), "allows no builds"}},
		"keys": {func(d *govern.Document) {
			d.Keys = []govern.KeyRule{{Name: "db", Purposes: []string{"age"}}, {Name: "x"}}
		}, []string{"has keys  db for age, x"}},
		"a limit": {func(d *govern.Document) { d.Limits = &govern.Limits{ReleasesPerMinute: 6} }, []string{"releases  up to 6 per minute on each node"}},
		"another build": {func(d *govern.Document) {
			d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: enclave}}, govern.Alternative{TDX: &govern.TDX{MRTD: "aa", RTMR1: "bb", FirmwareOnly: true}})
		}, []string{"allows    the SGX enclave " + enclave, "allows    TDs with MRTD aa RTMR1 bb and ANY kernel under that firmware"}},
		"older evidence": {func(d *govern.Document) { d.Freshness = govern.FreshKey },
			[]string{"evidence  may be as old as the client's TLS key, as with EGo's own helpers"}},
		"frozen": {func(d *govern.Document) { d.Frozen = true }, []string{"FREEZES the policy: nobody can change it afterwards"}},
		"platforms": {func(d *govern.Document) {
			d.Allow[0].TCB = &govern.TCB{Accept: []string{"UpToDate"}, Advisories: []string{"INTEL-SA-00334"}, MinEvaluation: 17, MaxAge: "P14D"}
		}, []string{"allows    " + old.Allow[0].String() + " on platforms that are UpToDate with no advisories other than INTEL-SA-00334 by collateral of evaluation 17 or later no older than P14D",
			"revokes   " + old.Allow[0].String()}},
	} {
		if got := govern.Differences(old, newDocument(c.change)); !slices.Equal(got, c.want) {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}
