package main

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"time"

	"github.com/claviger/claviger/enclave/app"
	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/examples/trades/login"
)

const (
	bank = "Madeup Bank"
	mill = "Pretend Mills"
	fund = "Nonesuch Fund"
)

var wheat = terms{Buyer: mill, Seller: bank, Instrument: "WHEAT-MAR", Quantity: 500, PriceCents: 21_050}

// market is the app on a simulated machine. It also acts as the host, and records all messages, responses and logs in seen.
type market struct {
	*apptest.Door
	t       *testing.T
	root    *credential
	config  app.Config
	site    *apptest.Site
	machine *apptest.Machine
	running *apptest.Running
	ahead   atomic.Int64 // how far the handlers' clock is ahead

	mu         sync.Mutex
	seen       []byte
	lastLetter []byte
}

func newMarket(t *testing.T) *market { return newNamedMarket(t, "") }

func newNamedMarket(t *testing.T, name string) *market {
	m := &market{t: t, root: newRoot(t), site: apptest.New(t)}
	var err error
	m.config, err = configure(fstest.MapFS{
		"trust/cluster.json": {Data: m.site.ClusterFile()},
		"trust/ca.pem":       {Data: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: m.root.certificate.Raw})},
		"trust/name.txt":     {Data: []byte(name)},
	})
	must(t, err)
	m.config.Logger = slog.New(slog.NewTextHandler(m, &slog.HandlerOptions{Level: slog.LevelDebug}))
	for name, topic := range m.config.Topics {
		m.config.Topics[name] = app.Topic{Handle: func(ctx context.Context, tx *app.Tx, l *app.Letter) error {
			l.Received = l.Received.Add(time.Duration(m.ahead.Load()))
			return topic.Handle(ctx, tx, l)
		}}
	}
	m.machine = m.site.Machine("here")
	m.running = m.machine.Start(m.config)
	m.Door = apptest.NewDoor(m.running)
	return m
}

func (m *market) Write(b []byte) (int, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.seen = append(m.seen, b...)
	return len(b), nil
}

func (m *market) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	raw, err := io.ReadAll(io.TeeReader(letter, m))
	if err != nil {
		return nil, err
	}
	m.lastLetter = raw
	return m.recordResponse(m.Door.Deliver(ctx, bytes.NewReader(raw)))
}

func (m *market) Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return m.recordResponse(m.Door.Poll(ctx, io.TeeReader(letter, m)))
}

func (m *market) recordResponse(answer io.ReadCloser, err error) (io.ReadCloser, error) {
	if err != nil {
		return nil, err
	}
	defer answer.Close()
	raw, err := io.ReadAll(io.TeeReader(answer, m))
	return io.NopCloser(bytes.NewReader(raw)), err
}

// user is a client with a sender key of its own.
type user struct {
	t      *testing.T
	client *client.Client
	key    mail.SenderKey
}

func (m *market) newUser() *user {
	sender, err := mail.NewRandomSender()
	must(m.t, err)
	key, err := m.running.App.Cluster.PublicKey(m.t.Context(), client.KeyRequest(m.config.Name, m.running.App.Policy))
	must(m.t, err)
	recipient, err := mail.ParseRecipient(key.PublicKey)
	must(m.t, err)
	c, err := client.New(client.Config{Host: m, Recipient: recipient, Sender: sender})
	must(m.t, err)
	return &user{t: m.t, client: c, key: sender.Key()}
}

func (m *market) logIn(c *credential) *user {
	m.t.Helper()
	u := m.newUser()
	if session := mustCall[login.Session](u, "login", c.signLogin(u.key, time.Hour)); session.Party != c.certificate.Subject.Organization[0] {
		m.t.Fatalf("logged in as %q, want the certificate's organization", session.Party)
	}
	return u
}

func (u *user) callTopic(topic string, request any) ([]byte, error) {
	body, raw := request.([]byte)
	if !raw {
		body, _ = json.Marshal(request)
	}
	return u.client.Call(u.t.Context(), topic, body)
}

func mustCall[Answer any](u *user, topic string, request any) (answer Answer) {
	u.t.Helper()
	body, err := u.callTopic(topic, request)
	must(u.t, err)
	must(u.t, json.Unmarshal(body, &answer))
	return answer
}

func (u *user) expectRefusal(topic string, request any, reason string) {
	u.t.Helper()
	answer, err := u.callTopic(topic, request)
	if refusal, ok := errors.AsType[*client.Refused](err); !ok || !strings.Contains(refusal.Text, reason) {
		u.t.Errorf("%s: %s, %v; want a refusal with %q", topic, answer, err, reason)
	}
}

func expectList[T comparable](u *user, topic string, want ...T) {
	u.t.Helper()
	if got := mustCall[[]T](u, topic, nil); !slices.Equal(got, want) {
		u.t.Errorf("%s: %+v, want %+v", topic, got, want)
	}
}

func TestTradeCountsWhenBothHaveConfirmed(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	seller, buyer := m.logIn(m.root.issueTo(bank)), m.logIn(m.root.issueTo(mill))
	proposed := mustCall[trade](seller, "propose", wheat)
	seller.expectRefusal("confirm", proposed.ID, "the other party")
	m.logIn(m.root.issueTo(bank)).expectRefusal("confirm", proposed.ID, "the other party") // a colleague
	expectList(buyer, "trades", trade{ID: proposed.ID, terms: wheat, Proposer: bank, Status: "proposed"})
	expectList[position](buyer, "positions")
	expectList[position](seller, "positions")

	confirmed := mustCall[trade](buyer, "confirm", proposed.ID)
	back := terms{Buyer: bank, Seller: mill, Instrument: wheat.Instrument, Quantity: 120, PriceCents: 21_100}
	second := mustCall[trade](seller, "confirm", mustCall[trade](buyer, "propose", back).ID)
	unwanted := mustCall[trade](seller, "propose", wheat)
	mustCall[string](buyer, "cancel", unwanted.ID)
	buyer.expectRefusal("confirm", unwanted.ID, "no trade")
	buyer.expectRefusal("confirm", proposed.ID, "already")
	seller.expectRefusal("cancel", proposed.ID, "already")

	expectList(seller, "trades", confirmed, second)
	expectList(buyer, "positions", position{wheat.Instrument, 380})
	expectList(seller, "positions", position{wheat.Instrument, -380})
	if rest := mustCall[[]trade](seller, "trades", page{Skip: 1}); !slices.Equal(rest, []trade{second}) {
		t.Errorf("trades with skip 1 = %+v, want only the second trade", rest)
	}
}

func TestPartySeesOnlyItsOwnTrades(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	seller, buyer, other := m.logIn(m.root.issueTo(bank)), m.logIn(m.root.issueTo(mill)), m.logIn(m.root.issueTo(fund))
	id := mustCall[trade](seller, "propose", wheat).ID
	other.expectRefusal("confirm", id, "no trade")
	other.expectRefusal("cancel", id, "no trade")
	other.expectRefusal("propose", wheat, "either the buyer or the seller")
	mustCall[trade](buyer, "confirm", id)
	other.expectRefusal("confirm", id, "no trade")
	expectList[trade](other, "trades")
	expectList[position](other, "positions")
	expectList(other, "parties", bank, fund, mill)

	anonymous := m.newUser()
	for topic := range m.config.Topics {
		if topic != "login" {
			anonymous.expectRefusal(topic, nil, "log in first")
		}
	}
}

func TestCertificates(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	stolen := m.root.issueTo(bank)
	stolen.key = m.root.issueTo(fund).key
	for _, c := range []struct {
		credential *credential
		reason     string
	}{
		{newRoot(t).issueTo(bank), "unknown authority"},
		{m.root.issueTo(fund).issueTo(bank), "not accepted"}, // a party's certificate is not a CA
		{m.root.issueTo(bank, expiresIn(-time.Minute)), "expired"},
		{m.root.issueTo("Desk", asAuthority, expiresIn(-time.Minute)).issueTo(bank), "expired"},
		{m.root.issueTo(bank, func(c *credential) { c.certificate.ExtKeyUsage[0] = x509.ExtKeyUsageServerAuth }), "key usage"},
		{m.root.issueTo(bank, func(c *credential) { c.certificate.KeyUsage = x509.KeyUsageKeyAgreement }), "key usage"},
		{m.root.issueTo(fund, func(c *credential) { c.certificate.Subject.Organization = []string{fund, bank} }), "one organization"},
		{stolen, "has not signed"},
		{m.root, "1 to 4 certificates"},
	} {
		u := m.newUser()
		u.expectRefusal("login", c.credential.signLogin(u.key, time.Hour), c.reason)
		u.expectRefusal("trades", nil, "log in first")
	}

	_, ed25519Key, err := ed25519.GenerateKey(rand.Reader)
	must(t, err)
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	m.logIn(m.root.issueTo(mill, func(c *credential) { c.key = ed25519Key }))
	m.logIn(m.root.issueTo(mill, func(c *credential) { c.key = rsaKey }))
	expectList(m.logIn(m.root.issueTo("Desk", asAuthority).issueTo(mill)), "parties", mill)
}

func TestReplayedLogin(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	certificate := m.root.issueTo(bank)
	owner, thief := m.newUser(), m.newUser()
	request := certificate.signLogin(owner.key, time.Hour)
	mustCall[login.Session](owner, "login", request)
	letter := m.lastLetter

	thief.expectRefusal("login", request, "for this sender")
	thief.expectRefusal("trades", nil, "log in first")
	owner.expectRefusal("login", request, "used already")
	longer := request
	longer.Until += 3600
	owner.expectRefusal("login", longer, "has not signed")
	owner.expectRefusal("login", certificate.signLogin(owner.key, login.MaxAge+time.Hour), "must end within")

	// Once the session has expired, replaying the request or the host's copy of the encrypted message does not open a new one.
	m.ahead.Store(int64(2 * time.Hour))
	owner.expectRefusal("login", request, "must end within")
	_, err := m.Deliver(t.Context(), bytes.NewReader(letter))
	must(t, err)
	owner.expectRefusal("trades", nil, "log in first")
	mustCall[login.Session](owner, "login", certificate.signLogin(owner.key, 3*time.Hour))
	expectList[trade](owner, "trades")
}

// A login for one trade register, such as a training system, is refused by another that trusts the same CA.
func TestLoginForAnotherRegister(t *testing.T) {
	t.Parallel()
	m := newNamedMarket(t, "\ufeffreal\r\n")
	c, clerk := m.root.issueTo(bank), m.newUser()
	signFor := func(register string) login.Request {
		request, err := login.SignFor(register, c.chain, c.key, clerk.key, time.Now().Add(time.Hour))
		must(t, err)
		return request
	}
	for _, other := range []string{"training", ""} {
		request := signFor(other)
		clerk.expectRefusal("login", request, `this one is "real"`)
		request.Register = "real"
		clerk.expectRefusal("login", request, "has not signed")
	}
	mustCall[login.Session](clerk, "login", signFor("real"))
}

func TestSessionEndsWithCertificate(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	u := m.logIn(m.root.issueTo(bank, expiresIn(20*time.Minute)))
	expectList[trade](u, "trades")
	m.ahead.Store(int64(30 * time.Minute))
	u.expectRefusal("trades", nil, "log in first")
}

func TestBadRequests(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	u := m.logIn(m.root.issueTo(bank))
	u.expectRefusal("propose", wheat, "never logged in")
	m.logIn(m.root.issueTo(mill))
	for reason, change := range map[string]func(*terms){
		"either the buyer": func(t *terms) { t.Buyer = bank },
		"instrument":       func(t *terms) { t.Instrument = "'; DROP TABLE trades" },
		"quantity":         func(t *terms) { t.Quantity = -1 },
		"price_cents":      func(t *terms) { t.PriceCents = maxPrice + 1 },
	} {
		bad := wheat
		change(&bad)
		u.expectRefusal("propose", bad, reason)
	}
	u.expectRefusal("propose", []byte(`{"status": "confirmed"}`), "unknown field")
	u.expectRefusal("trades", []byte(`{} {}`), "trailing data")
	u.expectRefusal("login", make([]byte, maxRequest+1), "more than")
	expectList[trade](u, "trades")
}

// The host finds no trade data in traffic, logs or the disk. It can move the app to another machine, but cannot roll back its disk.
func TestHost(t *testing.T) {
	t.Parallel()
	m := newMarket(t)
	seller, buyer := m.logIn(m.root.issueTo(bank)), m.logIn(m.root.issueTo(mill))
	id := mustCall[trade](seller, "propose", wheat).ID
	m.running.Stop()
	unconfirmed := m.machine.Disk()

	there := m.site.Machine("there")
	there.SetDisk(unconfirmed)
	m.running = there.Start(m.config)
	m.Lead(m.running)
	mustCall[trade](buyer, "confirm", id)
	buyer.expectRefusal("confirm", id, "already")
	expectList(buyer, "positions", position{wheat.Instrument, wheat.Quantity})
	m.running.Stop()

	for name, file := range there.Disk() {
		m.seen = append(append(m.seen, name...), file...)
	}
	for _, secret := range []string{bank, mill, wheat.Instrument, id, "confirm", "SQLite format"} {
		if bytes.Contains(m.seen, []byte(secret)) {
			t.Errorf("the host sees %q", secret)
		}
	}
	there.SetDisk(unconfirmed)
	if err := there.Refused(m.config); !errors.Is(err, persist.ErrRolledBack) {
		t.Errorf("starting with a disk from before the confirmation: error = %v, want ErrRolledBack", err)
	}
}

func TestBuildWithoutTrust(t *testing.T) {
	t.Parallel()
	for reason, files := range map[string]fstest.MapFS{
		"build again":    {"trust/cluster.json": {}},
		"no certificate": {"trust/cluster.json": {}, "trust/ca.pem": {Data: []byte("not PEM")}},
	} {
		if _, err := configure(files); err == nil || !strings.Contains(err.Error(), reason) {
			t.Errorf("configure: error = %v, want %q", err, reason)
		}
	}
}
