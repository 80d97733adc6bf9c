package kds

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// caWorld is a cluster whose members each have a clock.
type caWorld struct {
	*holdWorld
	key   *ecdsa.PrivateKey
	nodes map[string]*Service
	ahead map[string]time.Duration // each node's offset from the true time
}

func newCAWorld(t *testing.T, slots ...string) *caWorld {
	w := &caWorld{holdWorld: newSecretWorld(t), key: must[*ecdsa.PrivateKey](t)(ecdsa.GenerateKey(elliptic.P256(), nil)), ahead: map[string]time.Duration{}}
	w.releaseToOldClient(w.evidenceOfBuild(1), 1) // members need collateral
	for i, slot := range slots {
		w.admitMember(slot, byte(i+1))
	}
	w.startNodes(slots...)
	return w
}

func (w *caWorld) startNodes(slots ...string) {
	w.nodes = map[string]*Service{}
	for _, slot := range slots {
		c := w.newConfig()
		c.Slot = slot
		w.nodes[slot] = must[*Service](w.t)(New(c))
	}
}

// runOnNode runs f at a node's time.
func (w *caWorld) runOnNode(slot string, f func(*Service)) {
	w.clock = w.clock.Add(w.ahead[slot])
	f(w.nodes[slot])
	w.clock = w.clock.Add(-w.ahead[slot])
}

// requestCertificate requests a certificate as a client does: after a failure it retries once, when the nodes have reported their clocks. The
// collateral is issued at the true time.
func (w *caWorld) requestCertificate(slot string) (reply api.CertificateReply, err error) {
	ev, req := w.evidenceOfBuild(1), api.CertificateRequest{Constraint: policyKeyRequest(w.ordersPolicy).Constraint, PublicKey: must[[]byte](w.t)(x509.MarshalPKIXPublicKey(w.key.Public()))}
	for range 2 {
		w.runOnNode(slot, func(s *Service) { reply, err = s.Certificate(w.t.Context(), ev, req) })
		if err == nil {
			break
		}
		for other := range w.nodes {
			w.runOnNode(other, func(s *Service) {
				if err := s.AnswerClock(w.t.Context()); err != nil {
					w.t.Fatal(err)
				}
			})
		}
	}
	return reply, err
}

func (w *caWorld) mustIssue(slot string) api.CertificateReply {
	w.t.Helper()
	return must[api.CertificateReply](w.t)(w.requestCertificate(slot))
}

func (w *caWorld) setCertificateRules(c *govern.Certificates) error {
	_, err := w.submitStatement(w.nextStatement(govern.Change, func(s *govern.Statement) {
		s.Document = ordersDocument(3, func(d *govern.Document) { d.Certificates = c })
	}), alice, bob)
	return err
}

// verifyLeafChain checks a chain as a TLS peer does.
func verifyLeafChain(t testing.TB, chain, bundle [][]byte, name string, at time.Time) (*x509.Certificate, error) {
	pool := func(list [][]byte) *x509.CertPool {
		p := x509.NewCertPool()
		for _, der := range list {
			p.AddCert(must[*x509.Certificate](t)(x509.ParseCertificate(der)))
		}
		return p
	}
	leaf := must[*x509.Certificate](t)(x509.ParseCertificate(chain[0]))
	_, err := leaf.Verify(x509.VerifyOptions{Roots: pool(bundle), Intermediates: pool(chain[1:]), DNSName: name, CurrentTime: at})
	return leaf, err
}

// A certificate has its policy's SPIFFE ID, and the DNS names and lifetime that the approvers set. DNS names must lie within the domains that
// the operators have given the team.
func TestCertificateHasTheNamesOfItsPolicy(t *testing.T) {
	w := newCAWorld(t, "a", "b", "c")
	reply := w.mustIssue("a")
	leaf := must[*x509.Certificate](t)(verifyLeafChain(t, reply.Chain, w.mustIssue("b").Bundle, "", w.clock))
	record := must[*api.Record](t)(reply.Receipt.Verify(w.secrets.Identity().Public(), w.id))
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != "spiffe://"+api.TrustDomain(w.id)+"/acme/orders" {
		t.Errorf("URIs = %v, want only the SPIFFE ID of acme/orders", leaf.URIs)
	}
	if leaf.IsCA {
		t.Error("the leaf is a CA certificate")
	}
	if leaf.DNSNames != nil {
		t.Errorf("DNS names = %q, want none", leaf.DNSNames)
	}
	if !w.key.PublicKey.Equal(leaf.PublicKey) {
		t.Error("the leaf does not have the requested public key")
	}
	if !leaf.NotAfter.Equal(w.clock.Add(govern.DefaultLifetime)) {
		t.Errorf("the leaf expires at %s, want the default lifetime from %s", leaf.NotAfter, w.clock)
	}
	if record.Purpose != api.RecordCertificate || !bytes.HasSuffix(leaf.SerialNumber.Bytes(), record.RequestID[:]) {
		t.Errorf("serial number %x, record %+v; want a certificate record whose request ID ends the serial number", leaf.SerialNumber, record)
	}
	w.rotateKeys()
	w.disableAndRetire(1)

	names := &govern.Certificates{DNS: []string{"shop.acme.example", "*.eu.acme.example"}, Lifetime: "90m"}
	wantErrorText(t, "approvers name a domain that the team lacks", w.setCertificateRules(names), "may not use the DNS name")
	w.mustOperate(&api.TeamRights{Name: "acme", Domains: []string{"acme.example"}})
	wantErrorText(t, "they name one that ends alike", w.setCertificateRules(&govern.Certificates{DNS: []string{"notacme.example"}}), "may not use the DNS name")
	wantErrorText(t, "they want a year", w.setCertificateRules(&govern.Certificates{Lifetime: "8760h"}), "certificates.lifetime")
	if err := w.setCertificateRules(names); err != nil {
		t.Fatal(err)
	}
	reply = w.mustIssue("c")
	if leaf = must[*x509.Certificate](t)(verifyLeafChain(t, reply.Chain, reply.Bundle, "www.eu.acme.example", w.clock)); leaf.NotAfter.Sub(reply.Issued) != 90*time.Minute {
		t.Errorf("the leaf expires at %s, want 90 minutes after %s", leaf.NotAfter, reply.Issued)
	}
	w.mustOperate(&api.TeamRights{Name: "acme"})
	_, err := w.requestCertificate("a")
	wantErrorText(t, "the operators have taken the domain back", err, "certificates.dns")

	for name, key := range map[string]any{"Ed25519": operatorKey.Public().(ed25519.PublicKey), "P-384": must[*ecdsa.PrivateKey](t)(ecdsa.GenerateKey(elliptic.P384(), nil)).Public()} {
		_, err := w.nodes["a"].Certificate(t.Context(), w.evidenceOfBuild(1), api.CertificateRequest{Constraint: policyKeyRequest(w.ordersPolicy).Constraint, PublicKey: must[[]byte](t)(x509.MarshalPKIXPublicKey(key))})
		wantErrorText(t, "a key for "+name, err, "not for P-256")
	}
}

// A host cannot shift a certificate's validity by changing its node's clock. Even all hosts together are limited by the age of the
// collateral, unless operators raise that limit.
func TestHostClockCannotShiftCertificateValidity(t *testing.T) {
	w := newCAWorld(t, "a", "b", "c")
	w.ahead["a"] = 2 * time.Hour
	for range 3 { // asking again gains nothing
		_, err := w.requestCertificate("a")
		wantErrorText(t, "one host advances its node's clock by "+w.ahead["a"].String(), err, "no quorum has confirmed")
		w.ahead["a"] += time.Hour
	}
	if got := w.mustIssue("b").Issued; !got.Equal(w.clock) {
		t.Errorf("another node issues at %s, want %s", got, w.clock)
	}
	w.ahead["b"] = -5 * time.Hour
	_, err := w.requestCertificate("b")
	wantErrorText(t, "a host sets its node's clock back", err, "no quorum has confirmed")

	const week = 7 * 24 * time.Hour
	w.ahead = map[string]time.Duration{"a": week, "b": week, "c": week}
	_, err = w.requestCertificate("a")
	wantErrorText(t, "all hosts advance their clocks by a week", err, "certificates need fresh collateral")
	clear(w.ahead)
	if got := w.mustIssue("c").Issued; !got.Equal(w.clock) {
		t.Errorf("with the clocks set right, a node issues at %s; want %s", got, w.clock)
	}
	w.mustOperate(&api.ClockLead{Hours: 8 * 24})
	w.ahead = map[string]time.Duration{"a": week, "b": week, "c": week}
	w.mustIssue("a")
}

// One node's clock is off by some minutes. The node must either refuse, or issue a one-hour certificate that is valid by the true time, from a
// minute ago until half an hour from now.
func TestCertificatesOfAWrongClockAreValid(t *testing.T) {
	w := newCAWorld(t, "a", "b", "c")
	if err := w.setCertificateRules(&govern.Certificates{Lifetime: "1h"}); err != nil {
		t.Fatal(err)
	}
	w.evidenceOfBuild(1)
	w.clock = w.clock.Add(2 * time.Hour) // the collateral is older than all clocks
	w.mustIssue("b")
	for minutes, issues := range map[time.Duration]bool{59: true, 10: true, -10: true, -20: false, -59: false} {
		w.ahead["a"] = minutes * time.Minute
		reply, err := w.requestCertificate("a")
		if !issues {
			wantErrorText(t, "a clock is off by "+w.ahead["a"].String(), err, "compare the nodes' clocks")
			continue
		}
		for _, later := range []time.Duration{-time.Minute, 30 * time.Minute} {
			if err == nil {
				_, err = verifyLeafChain(t, reply.Chain, reply.Bundle, "", w.clock.Add(later))
			}
		}
		if err != nil {
			t.Errorf("a clock is off by %s: got %v, want success", w.ahead["a"], err)
		}
	}
}

// The agreed time advances with the elapsed time, even if the quorum reported long ago and the node's wall clock has stopped.
func TestAgreedTimeAdvancesBetweenReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c agreedClock
		told := time.Unix(1e9, 0)
		c.advanceFrom(told)
		time.Sleep(time.Hour)
		c.advanceFrom(time.Time{}) // a round is under way
		_, got := c.advanceFrom(told)
		if _, corrected := c.advanceFrom(told.Add(-time.Minute)); got.Sub(told) != time.Hour || corrected.Sub(told) != -time.Minute {
			t.Errorf("an hour after %s: got %s, and after a correction %s; want one hour later and one minute earlier", told, got, corrected)
		}
	})
}

func TestFirstCertificateWaitsForClockReports(t *testing.T) {
	w := newCAWorld(t, "a", "b", "c")
	synctest.Test(t, func(t *testing.T) {
		ev, req := w.evidenceOfBuild(1), api.CertificateRequest{Constraint: policyKeyRequest(w.ordersPolicy).Constraint, PublicKey: must[[]byte](t)(x509.MarshalPKIXPublicKey(w.key.Public()))}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		answered := make(chan error, 1)
		time.AfterFunc(250*time.Millisecond, func() { answered <- w.nodes["b"].AnswerClock(ctx) })
		if _, err := w.nodes["a"].Certificate(ctx, ev, req); errors.Join(err, <-answered) != nil {
			t.Errorf("the first request, or the other node's answer, has failed: %v", err)
		}
	})
}

// Twenty certificates in twenty minutes need only one clock report from each node. Without requests, the nodes report nothing.
func TestClocksAreReportedOnlyForCertificates(t *testing.T) {
	w := newCAWorld(t, "a", "b", "c")
	told := 0
	w.store.before = func(e state.Entry) error {
		if _, ok := e.(*state.TellClock); ok {
			told++
		}
		return nil
	}
	for range 20 {
		w.mustIssue("a")
		w.clock = w.clock.Add(time.Minute)
	}
	w.clock = w.clock.Add(time.Hour)
	for _, s := range w.nodes {
		if err := s.AnswerClock(t.Context()); err != nil || told != 3 {
			t.Errorf("%d entries with clocks, want one for each node: %v", told, err)
		}
	}
}

// A recovery creates a new CA. Old and new certificates verify against both bundles, and the old CA leaves the bundle once all its
// certificates have expired. After lost entries, the approvers must confirm the policy before any certificate is issued.
func TestCertificatesAcrossRecovery(t *testing.T) {
	w := newCAWorld(t, "a")
	old := w.mustIssue("a")
	w.recoverAndClose()
	w.reopenOrders()
	w.startNodes("a", "b")
	if _, err := w.requestCertificate("b"); !errors.Is(err, &api.Problem{Code: api.CodeUnconfirmed}) {
		t.Errorf("a build whose revocation may be lost asks before the approvers have confirmed: got %v, want CodeUnconfirmed", err)
	}
	w.confirmOrders(alice, bob)
	fresh := w.mustIssue("b")
	if len(fresh.Bundle) != 2 || !bytes.Equal(fresh.Bundle[1], old.Bundle[0]) {
		t.Fatalf("bundle after the recovery: got %d CAs, want the new CA and then the old one", len(fresh.Bundle))
	}
	must[*x509.Certificate](t)(verifyLeafChain(t, fresh.Chain, old.Bundle, "", w.clock))
	must[*x509.Certificate](t)(verifyLeafChain(t, old.Chain, fresh.Bundle, "", w.clock))
	if _, err := verifyLeafChain(t, fresh.Chain[:1], old.Bundle, "", w.clock); err == nil {
		t.Error("the new generation has the old CA")
	}

	w.clock = w.clock.Add(govern.MaxLifetime)
	if n := len(w.mustIssue("b").Bundle); n != 2 {
		t.Errorf("%d CAs while old certificates can be valid, want 2", n)
	}
	w.clock = w.clock.Add(3 * time.Hour)
	later := w.mustIssue("b")
	public := must[api.Bundle](t)(w.nodes["a"].Bundle(t.Context()))
	if len(later.Bundle) != 1 || !slices.EqualFunc(public.Certificates, fresh.Bundle[:1], bytes.Equal) {
		t.Errorf("%d CAs after a week, want only the new one", len(later.Bundle))
	}
	must[*x509.Certificate](t)(verifyLeafChain(t, later.Chain, old.Bundle, "", w.clock))
}

// After a recovery, the old members keep their slots but do not run. The new epoch's first node must issue certificates without their clock
// reports. Once a second node has joined, its clock counts too.
func TestFirstNodeOfAnEpochIssuesCertificatesAlone(t *testing.T) {
	w := newCAWorld(t, "a")
	w.admitMember("c", 3)
	w.admitMember("d", 4)
	w.recoverAndClose()
	w.reopenOrders()
	w.startNodes("b")
	w.releaseToOldClient(w.evidenceOfBuild(1), 1)
	w.confirmOrders(alice, bob)
	w.mustIssue("b")

	w.admitMember("e", 5)
	w.startNodes("b", "e")
	w.ahead["b"] = 2 * time.Hour
	_, err := w.requestCertificate("b")
	wantErrorText(t, "the first node's clock is ahead of a second node's", err, "no quorum has confirmed")
}
