package govern_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// Each field of a document is accepted at its limit, and rejected just beyond it.
func TestDocumentBounds(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		most int
		fill func(*govern.Document, int)
	}{
		"alternatives": {govern.MaxAlternatives, func(d *govern.Document, n int) {
			d.Allow = nil
			for i := range n {
				d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: fmt.Sprintf("%064x", i+1)}})
			}
		}},
		"rules for keys": {govern.MaxKeyRules, func(d *govern.Document, n int) { d.Keys = slices.Repeat([]govern.KeyRule{{Name: "db"}}, n) }},
		"approvers": {govern.MaxApprovers, func(d *govern.Document, n int) {
			d.Approvers.Keys = nil
			for i := range n {
				d.Approvers.Keys = append(d.Approvers.Keys, governtest.New(byte(i+1)).Text())
			}
		}},
		"the threshold": {2, func(d *govern.Document, n int) { d.Approvers.Threshold = uint64(n) }},
		"releases":      {1 << 20, func(d *govern.Document, n int) { d.Limits = &govern.Limits{ReleasesPerMinute: uint64(n)} }},
		"a comment":     {64, func(d *govern.Document, n int) { d.Approvers.Keys[0] = alice.Text() + " " + strings.Repeat("x", n) }},
		"advisories": {64, func(d *govern.Document, n int) {
			d.Allow[0].TCB = &govern.TCB{}
			for i := range n {
				d.Allow[0].TCB.Advisories = append(d.Allow[0].TCB.Advisories, fmt.Sprintf("INTEL-SA-%05d", i))
			}
		}},
	} {
		if err := newDocument(func(d *govern.Document) { c.fill(d, c.most) }).Check(); err != nil {
			t.Errorf("%s: %d: got %v, want success", name, c.most, err)
		}
		if err := newDocument(func(d *govern.Document) { c.fill(d, c.most+1) }).Check(); !errors.Is(err, govern.ErrDocument) {
			t.Errorf("%s: %d: got %v, want ErrDocument", name, c.most+1, err)
		}
	}
	for name, spoil := range map[string]func(*govern.Document){
		"no releases":       func(d *govern.Document) { d.Limits = &govern.Limits{} },
		"a purpose twice":   func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "db", Purposes: []string{"age", "age"}}} },
		"a status twice":    func(d *govern.Document) { d.Allow[0].TCB = &govern.TCB{Accept: []string{"UpToDate", "UpToDate"}} },
		"a rule of no name": func(d *govern.Document) { d.Keys = []govern.KeyRule{{}} },
		"threshold of zero": func(d *govern.Document) { d.Approvers.Threshold = 0 },
	} {
		if err := newDocument(spoil).Check(); !errors.Is(err, govern.ErrDocument) {
			t.Errorf("%s: got %v, want ErrDocument", name, err)
		}
	}
}

func TestCovers(t *testing.T) {
	t.Parallel()
	d := newDocument(func(d *govern.Document) {
		d.Keys = []govern.KeyRule{{Name: "db/*", Purposes: []string{"aes-256"}}, {Name: "mail"}}
	})
	all := newDocument(func(d *govern.Document) { d.Keys = []govern.KeyRule{{Name: "*"}} })
	for _, c := range []struct {
		d             *govern.Document
		name, purpose string
		want          bool
	}{
		{d, "db/main", "aes-256", true}, {d, "db/", "aes-256", true}, {d, "db/main", "x25519", false}, {d, "db", "aes-256", false}, {d, "a/db/main", "aes-256", false},
		{d, "mail", "age", true}, {d, "mailbox", "age", false}, {all, "whatever", "age", true}, {newDocument(), "whatever", "age", true},
	} {
		if err := c.d.Covers(c.name, c.purpose); (err == nil) != c.want {
			t.Errorf("%s for %s: got %v, want covered: %t", c.name, c.purpose, err, c.want)
		}
	}
}

// A statement must have all the fields of its kind, and no others.
func TestStatementRefusals(t *testing.T) {
	t.Parallel()
	at := func(kind govern.Kind, change func(*govern.Statement)) *govern.Statement {
		s := &govern.Statement{Claviger: govern.Label, Kind: kind, Cluster: api.ID{1}, Epoch: 1, Policy: api.ID{2}, Name: "acme/orders", After: api.ID{3}, Expires: "2027-01-15"}
		change(s)
		return s
	}
	none := func(*govern.Statement) {}
	count := func(s *govern.Statement) { s.Counter = 2 }
	read := func(s *govern.Statement) { s.After = api.ID{} }
	both := func(one, other func(*govern.Statement)) func(*govern.Statement) {
		return func(s *govern.Statement) { one(s); other(s) }
	}
	for name, s := range map[string]*govern.Statement{
		"a rotation": at(govern.RotateKeys, count), "a retirement": at(govern.RetireKeys, count), "a rejection": at(govern.Reject, func(s *govern.Statement) { s.Proposal = api.ID{4} }),
		"a reader": at(govern.Read, read), "a reader of a team": at(govern.Read, both(read, func(s *govern.Statement) { s.Policy, s.Name = api.ID{}, "acme" })),
		"a change":               at(govern.Change, func(s *govern.Statement) { s.Name, s.Document = "", newDocument() }),
		"a creation in an epoch": {Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Epoch: 2, Document: newDocument()},
	} {
		if _, err := s.Marshal(); err != nil {
			t.Errorf("%s: got %v, want success", name, err)
		}
	}
	for name, s := range map[string]*govern.Statement{
		"no cluster": at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Cluster = api.ID{} })), "another version": at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Claviger = "claviger/policy/v2" })),
		"no epoch": at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Epoch = 0 })), "no day": at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Expires = "" })),
		"a day in another spelling": at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Expires = "2027-1-15" })),
		"no policy":                 at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Policy = api.ID{} })), "no name": at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Name = "" })),
		"nothing before": at(govern.RotateKeys, both(count, read)), "no counter": at(govern.RotateKeys, none), "no proposal": at(govern.Reject, none),
		"a counter to reject":       at(govern.Reject, both(count, func(s *govern.Statement) { s.Proposal = api.ID{4} })),
		"a rotation of a proposal":  at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Proposal = api.ID{4} })),
		"a rotation with rules":     at(govern.RotateKeys, both(count, func(s *govern.Statement) { s.Document = newDocument() })),
		"a change without document": at(govern.Change, none), "a change with two names": at(govern.Change, func(s *govern.Statement) { s.Document = newDocument() }),
		"an unknown kind": at("delete", none), "a creation that follows": at(govern.Create, func(s *govern.Statement) { s.Name, s.Document = "", newDocument() }),
		"a reader who counts": at(govern.Read, both(read, count)), "a reader who follows": at(govern.Read, none), "a reader of nothing": at(govern.Read, both(read, func(s *govern.Statement) { s.Policy = api.ID{} })),
		"a reader with rules": at(govern.Read, both(read, func(s *govern.Statement) { s.Document = newDocument() })),
	} {
		if _, err := s.Marshal(); !errors.Is(err, govern.ErrStatement) {
			t.Errorf("%s: got %v, want ErrStatement", name, err)
		}
	}
}
