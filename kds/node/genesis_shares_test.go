package node

import (
	"context"
	"crypto/ed25519"
	"errors"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
)

func newAgeRecipient(t *testing.T) string {
	t.Helper()
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	return id.Recipient().String()
}

// The host configures the bootstrap node and relays the statement. It names itself as a recipient of recovery shares, and gets
// none, whatever it shows the operator.
func TestHostCannotObtainRecoveryShares(t *testing.T) {
	mine, hosts := newAgeRecipient(t), newAgeRecipient(t)
	for name, attack := range map[string]struct {
		configured []string                // in the host's configuration
		shown      func(s *Statement)      // what the operator gets to see
		refuses    func(s *Statement) bool // whether the operator notices and refuses
	}{
		"its own recipient is shown": {[]string{hosts}, func(*Statement) {}, func(s *Statement) bool { return s.Recipients[0] != mine }},
		"the operator's is shown":    {[]string{hosts}, func(s *Statement) { s.Recipients[0] = mine }, nil},
		"none is shown":              {[]string{hosts}, func(s *Statement) { s.Recipients = nil }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSite(t)
			cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
			s.configureGenesis(&cfg)
			cfg.Genesis.Recipients = attack.configured
			cfg.Genesis.ShareFiles = func(f []ShareFile) error { t.Errorf("%d shares have left the enclave", len(f)); return nil }
			sign := cfg.Genesis.Approve
			cfg.Genesis.Approve = func(ctx context.Context, st *Statement) ([]Approval, error) {
				attack.shown(st)
				if attack.refuses != nil && attack.refuses(st) {
					return nil, errors.New("this is not my recipient")
				}
				return sign(ctx, st)
			}
			n, err := New(cfg)
			if err != nil {
				t.Fatal(err)
			}
			if err := n.Run(t.Context()); !errors.Is(err, ErrApproval) && !errors.Is(err, ErrStatement) {
				t.Errorf("the node ended with %v, want ErrApproval or ErrStatement", err)
			}
		})
	}
}

// The host configures a recipient of recovery shares, and presents the operator's signature of the same genesis without recipients. The node
// must refuse it, and write no shares.
func TestApprovalNamesRecipients(t *testing.T) {
	s := newSite(t)
	cfg := s.nodeConfig("a", s.launchEnclave("machine-a", nodeImage))
	s.configureGenesis(&cfg)
	cfg.Genesis.Recipients = []string{newAgeRecipient(t)}
	cfg.Genesis.ShareFiles = func(f []ShareFile) error { t.Errorf("%d shares have left the enclave", len(f)); return nil }
	cfg.Genesis.Approve = func(_ context.Context, st *Statement) ([]Approval, error) {
		plain := Statement{Manifest: st.Manifest, IdentityKey: st.IdentityKey}
		message, err := plain.Message()
		return []Approval{{Key: s.operator.Public().(ed25519.PublicKey), Signature: ed25519.Sign(s.operator, message)}}, err
	}
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Run(t.Context()); !errors.Is(err, ErrApproval) {
		t.Errorf("the node ended with %v, want ErrApproval", err)
	}
}

// Each operator needs a distinct recipient for their encrypted share. The manifest sorts the operators' keys, and the recipients must follow
// that order.
func TestRecipientsOfOperators(t *testing.T) {
	one, two := newAgeRecipient(t), newAgeRecipient(t)
	files := func([]ShareFile) error { return nil }
	operators := api.Operators{Threshold: 2, Keys: [][]byte{{2}, {1}}}
	for name, c := range map[string]struct {
		g    Genesis
		says string
	}{
		"too few":       {Genesis{Operators: operators, Recipients: []string{one}, ShareFiles: files}, "1 recipients"},
		"one twice":     {Genesis{Operators: operators, Recipients: []string{one, one}, ShareFiles: files}, "twice"},
		"none":          {Genesis{Operators: operators, Recipients: []string{one, ""}, ShareFiles: files}, "recipient 2"},
		"no ShareFiles": {Genesis{Operators: operators, Recipients: []string{one, two}}, "ShareFiles"},
		"in the clear":  {Genesis{Operators: operators, Recipients: []string{one, two}, ShareFiles: files, Shares: func([]kds.Share) error { return nil }}, "cannot be used with Shares"},
	} {
		if err := c.g.checkRecipients(); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%s: %v, want ErrConfig with %q", name, err, c.says)
		}
	}
	g := Genesis{Operators: operators, Recipients: []string{two, one}, ShareFiles: files}
	if err := g.checkRecipients(); err != nil {
		t.Error(err)
	}
	sorted := api.Manifest{Operators: api.Operators{Keys: [][]byte{{1}, {2}}}}
	if got := g.recipientsInManifestOrder(&sorted); got[0] != one || got[1] != two {
		t.Errorf("operators get the shares of others: %q", got)
	}
}
