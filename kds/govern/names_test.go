package govern_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

func TestNamesStayPlainText(t *testing.T) {
	t.Parallel()
	for name, isValid := range map[string]bool{
		"orders-1.4.2": true, "v2": true, "cafe": true, strings.Repeat("x", 63): true,
		"1.4.2": false, "Orders": false, "orders 1": false, "-x": false, strings.Repeat("x", 64): false,
		"\u043erders": false, "a\x1b[2J": false, "a\nb": false, "<b>x</b>": false, "a\u202eb": false, "a;b": false,
		"deadbeef": false, "a898d734676edbe3": false,
	} {
		d := newDocument(func(d *govern.Document) { d.Allow[0].Name = name })
		if err := d.Check(); (err == nil) != isValid {
			t.Errorf("Check with the name %q: got %v, want valid = %t", name, err, isValid)
		}
		// The state machine and readers of a history do not call Check.
		_, err := (&govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: d}).Marshal()
		if (err == nil) != isValid {
			t.Errorf("a statement with the name %q: got %v, want valid = %t", name, err, isValid)
		}
	}
}

func TestNameDoesNotMakeAnotherEntry(t *testing.T) {
	t.Parallel()
	d := newDocument(func(d *govern.Document) {
		d.Allow = append(d.Allow, d.Allow[0])
		d.Allow[0].Name = "orders"
	})
	if err := d.Check(); err == nil || !strings.Contains(err.Error(), "are the same") {
		t.Errorf("one entry under two names: got %v, want a refusal", err)
	}
	if got := d.FeatureLevel(); got != 20 {
		t.Errorf("feature level = %d, want 20", got)
	}
}

func TestWorkloadsReadAHistoryOfALaterRelease(t *testing.T) {
	t.Parallel()
	for _, change := range [][2]string{
		{`"sgx": {`, `"expires_on": {"day": 3}, "sgx": {`},
		{`"approvers": {`, `"regions": ["eu"], "approvers": {`},
		{`"kind": "change"`, `"kind": "change", "reason": "x"`},
	} {
		p := newPolicyHistory(t)
		p.Steps = p.Steps[:2]
		last := &p.Steps[1]
		last.Statement = strings.Replace(last.Statement, change[0], change[1], 1)
		p.Accepted = 2
		p.Last = govern.Hash([]byte(last.Statement))
		if _, err := govern.TraceOpen(p); err == nil {
			t.Errorf("with %s: TraceOpen accepts the signatures of another text", change[1])
		}
		last.Signatures = governtest.Signatures([]byte(last.Statement), alice, bob)
		if events, err := govern.TraceOpen(p); err != nil || govern.InForce(events).Allow[0].SGX.MinSVN != 3 {
			t.Errorf("with %s: TraceOpen returns %v, want the document in force", change[1], err)
		}
		if _, err := govern.Trace(p); !errors.Is(err, govern.ErrStatement) {
			t.Errorf("with %s: Trace returns %v, want ErrStatement", change[1], err)
		}
	}
}
