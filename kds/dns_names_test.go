package kds

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestNoSpellingTakesAnotherPolicysDNSName(t *testing.T) {
	w := newCAWorld(t, "a")
	w.mustOperate(&api.TeamRights{Name: "acme", Domains: []string{"acme.example"}})
	if err := w.setCertificateRules(&govern.Certificates{DNS: []string{"shop.acme.example"}}); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"shop.acme.example":  "is taken by the policy acme/orders",
		"*.acme.example":     "is taken by the policy acme/orders",
		"Shop.acme.example":  "is not a DNS name",
		"shop.acme.example.": "is not a DNS name",
		"sh*.acme.example":   "is not a DNS name",
		"*.*.acme.example":   "is not a DNS name",
	} {
		d := ordersDocument(3)
		d.Policy = "acme/test"
		d.Certificates = &govern.Certificates{DNS: []string{name}}
		_, err := w.submitStatement(&govern.Statement{Kind: govern.Create, Document: d}, alice)
		wantErrorText(t, name, err, want)
	}
}

func TestRepairedDNSNameIsInNoCertificateBeforeTheOperatorsSign(t *testing.T) {
	w := newCAWorld(t, "a")
	rights := &api.TeamRights{Name: "acme", Domains: []string{"acme.example"}}
	w.mustOperate(rights)
	w.recoverAndClose()
	w.startNodes("a", "b")
	must[api.StatementReply](t)(w.submitStatement(w.nextStatement(govern.Change, func(s *govern.Statement) {
		s.Epoch = 2
		s.Document = ordersDocument(3)
		s.Document.Certificates = &govern.Certificates{DNS: []string{"shop.acme.example"}}
	}), alice, bob))
	w.confirmOrders(alice, bob)
	_, err := w.requestCertificate("b")
	wantErrorText(t, "after the repair", err, "--unlock-names")

	w.mustOperate(rights)
	reply := w.mustIssue("b")
	if _, err := verifyLeafChain(t, reply.Chain, reply.Bundle, "shop.acme.example", w.clock); err != nil {
		t.Errorf("after the operators have signed: %v", err)
	}
}
