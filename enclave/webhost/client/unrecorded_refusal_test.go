package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// shop is an app that takes orders, a host that records messages, and a customer.
type shop struct {
	t         *testing.T
	cfg       mailbox.Config
	host      *recordingHost
	ada       *client.Client
	clockSkew time.Duration // how far her clock is ahead
	acted     int
}

func newShop(t *testing.T) *shop {
	s, id := &shop{t: t}, mustGet[*mail.Identity](t)(mail.NewIdentity(mustGet[secret.Key](t)(secret.Random(32))))
	options := persist.Options{Files: persisttest.NewFiles(), Name: "a", Key: mustGet[secret.Key](t)(secret.Random(32)), NoFreshnessUnsafe: true}
	s.cfg = mailbox.Config{Identity: id, Store: mustGet[*persist.Map](t)(persist.Create(t.Context(), options)),
		Topics: map[string]mailbox.Topic{"orders": {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { s.acted++; return nil }}}}
	s.host = &recordingHost{flakyTransport: &flakyTransport{}}
	s.startApp(func(*mailbox.Config) {})
	s.ada = mustGet[*client.Client](t)(client.New(client.Config{Host: s.host, Recipient: id.Recipient(), Clock: func() time.Time { return time.Now().Add(s.clockSkew) }}))
	return s
}

// startApp starts the app on its store, as another build or with another clock.
func (s *shop) startApp(change func(*mailbox.Config)) {
	cfg := s.cfg
	change(&cfg)
	s.host.box = mustGet[*mailbox.Box](s.t)(mailbox.New(cfg))
}

func (s *shop) sendOrder() error {
	_, err := s.ada.Send(s.t.Context(), "orders", nil)
	return err
}

// deliverDirectly gives a message to the app without its sender's knowledge.
func (s *shop) deliverDirectly(letter []byte) {
	if err := s.host.box.Deliver(s.t.Context(), bytes.NewReader(letter), io.Discard); err != nil {
		s.t.Error(err)
	}
}

// unrecordedRefusals lists the ways in which a host can get a message refused without a record in the store.
var unrecordedRefusals = map[wire.Code]func(*mailbox.Config){
	wire.NoTopic:  func(c *mailbox.Config) { c.Topics = map[string]mailbox.Topic{"other": {}} },
	wire.NoSender: func(c *mailbox.Config) { c.Senders = func(mail.SenderKey) bool { return false } },
	wire.Clock:    func(c *mailbox.Config) { c.Clock = func() time.Time { return time.Now().AddDate(0, 0, -3) } },
}

// The host gets a message refused by an older build or a wrong clock, and keeps it for later. The sender must be told that the
// outcome is unknown.
func TestReplayableRefusedMessageHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	for code, refusing := range unrecordedRefusals {
		for name, replayed := range map[string]bool{"the host delivers it later": true, "the client gives it up": false} {
			t.Run(string(code)+"/"+name, func(t *testing.T) {
				t.Parallel()
				synctest.Test(t, func(t *testing.T) {
					s := newShop(t)
					s.startApp(refusing)
					if err := s.sendOrder(); !isRefused(err, code) || !errors.Is(err, client.ErrUnknown) {
						t.Errorf("the refusal: %v", err)
					}
					kept := s.host.letter
					if _, err := s.ada.Taken(t.Context(), "orders"); !errors.Is(err, client.ErrUnknown) {
						t.Errorf("while the message cannot be given up: %v", err)
					}
					if err := s.sendOrder(); !isRefused(err, code) || errors.Is(err, client.ErrUnknown) || !bytes.Equal(kept, s.host.letter) {
						t.Errorf("a second message has left the client: %v", err)
					}
					s.startApp(func(*mailbox.Config) {})
					if replayed {
						s.deliverDirectly(kept)
					}
					if taken, err := s.ada.Taken(t.Context(), "orders"); taken != replayed || err != nil {
						t.Errorf("Taken = %t, %v; want %t", taken, err, replayed)
					}
					s.deliverDirectly(kept)
					// The kept order is applied only if it arrived before Taken cancelled it. The new order is always applied.
					if err, want := s.sendOrder(), map[bool]int{false: 1, true: 2}[replayed]; err != nil || s.acted != want {
						t.Errorf("%d messages were applied, want %d: %v", s.acted, want, err)
					}
				})
			})
		}
	}
}

// doubleDeliveryHost delivers each message to the app, and then again to a build that refuses it. The client gets only the refusal.
type doubleDeliveryHost struct {
	*recordingHost
	shop     *shop
	refusing func(*mailbox.Config)
}

func (h doubleDeliveryHost) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	raw, err := io.ReadAll(letter)
	if err != nil {
		return nil, err
	}
	h.shop.deliverDirectly(raw)
	h.shop.startApp(h.refusing)
	return h.flakyTransport.Deliver(ctx, bytes.NewReader(raw))
}

// If the host shows a refusal of a message that was already applied, the client still reports success.
func TestAppliedMessageSucceedsDespiteARefusal(t *testing.T) {
	t.Parallel()
	for code, refusing := range unrecordedRefusals {
		s := newShop(t)
		s.ada = mustGet[*client.Client](t)(client.New(client.Config{Host: doubleDeliveryHost{s.host, s, refusing}, Recipient: s.cfg.Identity.Recipient()}))
		if err := s.sendOrder(); err != nil || s.acted != 1 {
			t.Errorf("%s: the message has acted %d times: %v", code, s.acted, err)
		}
	}
}

// A sender whose clock was wrong can send again once it is corrected.
func TestSenderContinuesAfterClockCorrection(t *testing.T) {
	t.Parallel()
	const year = 365 * 24 * time.Hour
	for name, wrong := range map[string]time.Duration{"ahead": year, "behind": -year} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newShop(t)
				s.startApp(func(c *mailbox.Config) { c.Limits.Remembered = 1 })
				for range 2 { // the app evicts a sender, and from then on refuses messages with earlier dates
					otherSender := mustGet[*client.Client](t)(client.New(client.Config{Host: s.host, Recipient: s.cfg.Identity.Recipient()}))
					mustGet[mail.LetterID](t)(otherSender.Send(t.Context(), "orders", nil))
					time.Sleep(9 * 24 * time.Hour)
				}
				s.clockSkew, s.acted = wrong, 0
				for range 2 {
					if err := s.sendOrder(); !isRefused(err, wire.Clock) {
						t.Errorf("with a wrong clock: %v", err)
					}
				}
				s.clockSkew = 0
				if _, err := s.ada.Taken(t.Context(), "orders"); !errors.Is(err, client.ErrUnknown) { // the app does not remember this sender on that day
					t.Errorf("the message of another year: %v", err)
				}
				if err := s.sendOrder(); err != nil || s.acted != 1 {
					t.Errorf("%d messages were applied: %v", s.acted, err)
				}
			})
		})
	}
}
