package client_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/enclave/webhost/client"
)

// smallApp is an app that remembers only a few senders. Its host sets its clock, and can roll back its files.
type smallApp struct {
	*flakyTransport
	t       *testing.T
	cfg     mailbox.Config
	options persist.Options
	ahead   time.Duration // how far the app's clock is ahead of the clients'
}

func newSmallApp(t *testing.T) *smallApp {
	t.Helper()
	key := mustGet[secret.Key](t)(secret.Random(32))
	s := &smallApp{t: t, flakyTransport: &flakyTransport{}, options: persist.Options{Files: persisttest.NewFiles(), Name: "a", Key: key, NoFreshnessUnsafe: true}}
	s.cfg = mailbox.Config{
		Identity: mustGet[*mail.Identity](t)(mail.NewIdentity(key)), Limits: mailbox.Limits{Remembered: 4},
		Clock: func() time.Time { return time.Now().Add(s.ahead) },
		Topics: map[string]mailbox.Topic{
			"echo": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return tx.Answer(l, l.Body) }},
			"note": {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { return nil }},
		},
	}
	s.openBox(mustGet[*persist.Map](t)(persist.Create(t.Context(), s.options)))
	return s
}

func (s *smallApp) openBox(store *persist.Map) {
	s.t.Helper()
	s.cfg.Store = store
	s.box = mustGet[*mailbox.Box](s.t)(mailbox.New(s.cfg))
}

// putBack starts the app on other files.
func (s *smallApp) putBack(files *persisttest.Files) {
	s.t.Helper()
	s.options.Files = files
	s.openBox(mustGet[*persist.Map](s.t)(persist.Open(s.t.Context(), s.options)))
}

func (s *smallApp) copyFiles() *persisttest.Files {
	return s.options.Files.(*persisttest.Files).Clone()
}

// openClient returns a client of a sender whose state is kept.
func (s *smallApp) openClient(sender *mail.Sender, state *[]byte) *client.Client {
	s.t.Helper()
	return mustGet[*client.Client](s.t)(client.New(client.Config{
		Host: s, Recipient: s.cfg.Identity.Recipient(), Sender: sender, State: *state, Save: func(raw []byte) error { *state = raw; return nil },
	}))
}

// sendFromNewSenders sends one message from each of n new senders, and returns how many were accepted.
func (s *smallApp) sendFromNewSenders(n int) (taken int) {
	for range n {
		c := mustGet[*client.Client](s.t)(client.New(client.Config{Host: s, Recipient: s.cfg.Identity.Recipient()}))
		if _, err := c.Send(s.t.Context(), "note", nil); err == nil {
			taken++
		}
	}
	return taken
}

// The host rolls the store back to before a client's messages, fills it with other senders, and advances the clock until the
// enclave forgets those. The enclave then says that it may have forgotten the client too. The client must still report the
// rollback.
func TestHostPretendsToHaveForgotten(t *testing.T) {
	for name, talk := range map[string]func(t *testing.T, c *client.Client) error{
		"letters": func(t *testing.T, c *client.Client) error { _, err := c.Send(t.Context(), "note", nil); return err },
		"posts": func(t *testing.T, c *client.Client) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := c.Next(ctx)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSmallApp(t)
				blank := s.copyFiles()
				ada, state := mustGet[*mail.Sender](t)(mail.NewRandomSender()), []byte(nil)
				if _, err := s.openClient(ada, &state).Call(t.Context(), "echo", []byte("x")); err != nil {
					t.Fatal(err)
				}
				if _, err := s.openClient(ada, &state).Send(t.Context(), "note", nil); err != nil {
					t.Fatal(err)
				}
				s.putBack(blank)
				if n := s.sendFromNewSenders(4); n != 4 {
					t.Fatalf("%d senders of the host's were taken", n)
				}
				time.Sleep(24 * time.Hour)
				s.ahead = 9 * 24 * time.Hour
				if s.sendFromNewSenders(1) != 1 {
					t.Fatal("the enclave has evicted no sender")
				}
				s.ahead = 0
				if err := talk(t, s.openClient(ada, &state)); !errors.Is(err, client.ErrRolledBack) {
					t.Errorf("a client that was active a day before gets %v, want ErrRolledBack", err)
				}
			})
		})
	}
}

// Fetching an old response counts as activity, so the mailbox remembers the client for the full period from then on.
func TestPostThatWasFetchedLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSmallApp(t)
		ada, bob, state := mustGet[*mail.Sender](t)(mail.NewRandomSender()), mustGet[*mail.Sender](t)(mail.NewRandomSender()), []byte(nil)
		post := func(to *mail.Sender, body string) error {
			return s.box.Update(t.Context(), func(tx *mailbox.Tx) error { return tx.Post(to.Key(), "news", []byte(body)) })
		}
		fetch := func(want string) {
			t.Helper()
			if err := post(ada, want); err != nil {
				t.Fatal(err)
			}
			time.Sleep(6 * 24 * time.Hour)
			if p, err := s.openClient(ada, &state).Next(t.Context()); err != nil || string(p.Body) != want {
				t.Fatalf("Next did not return %q: %v", want, err)
			} else if err := p.Done(); err != nil {
				t.Fatal(err)
			}
		}
		fetch("first")
		if n := s.sendFromNewSenders(3); n != 3 {
			t.Fatalf("%d new senders were accepted beside ada, want 3", n)
		}
		time.Sleep(3 * 24 * time.Hour) // ada's post has expired
		if err := post(bob, "x"); !errors.Is(err, mailbox.ErrFull) {
			t.Errorf("Post to a new client = %v, want ErrFull because ada was active three days ago", err)
		}
		fetch("second")
	})
}

// countingHost is a Host that counts its answers to messages, and those that were closed.
type countingHost struct {
	client.Host
	answers, closed int
}

func (c *countingHost) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	body, err := c.Host.Deliver(ctx, letter)
	if err != nil {
		return nil, err
	}
	c.answers++
	return countedBody{body, &c.closed}, nil
}

type countedBody struct {
	io.ReadCloser
	closed *int
}

func (c countedBody) Close() error { *c.closed++; return c.ReadCloser.Close() }

// A sender whom the app has forgotten must deliver its message a second time. The client must close the first response too, or it would leak a
// connection. The Host in this test returns from Deliver before it has read the message.
func TestStreamOfAForgottenSenderClosesBothAnswers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSmallApp(t)
		host := &countingHost{Host: s}
		ada := mustGet[*client.Client](t)(client.New(client.Config{Host: host, Recipient: s.cfg.Identity.Recipient()}))
		mustGet[mail.LetterID](t)(ada.Send(t.Context(), "note", nil))
		for range 2 { // the second group of senders evicts ada, and then becomes idle itself
			s.sendFromNewSenders(4)
			time.Sleep(9 * 24 * time.Hour)
		}
		*host = countingHost{Host: s}
		mustGet[io.ReadCloser](t)(ada.Stream(t.Context(), "note", strings.NewReader("x"))).Close()
		if host.answers != 2 || host.closed != 2 {
			t.Errorf("%d of %d answers are closed, want both of 2", host.closed, host.answers)
		}
	})
}

// A backup contains each sender's last response, because only the sender's next message confirms it. Resume must work after a restore, whether
// or not that response has expired meanwhile.
func TestResumeAfterAnOldBackup(t *testing.T) {
	for _, age := range []time.Duration{time.Hour, 8 * 24 * time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			s, sender := newSmallApp(t), mustGet[*mail.Sender](t)(mail.NewRandomSender())
			var state []byte
			call := func(text string) {
				t.Helper()
				if answer, err := s.openClient(sender, &state).Call(t.Context(), "echo", []byte(text)); err != nil || string(answer) != text {
					t.Fatalf("backup of %v, message %s: answer %q: %v", age, text, answer, err)
				}
			}
			call("in the backup")
			backup := s.copyFiles()
			call("lost")
			time.Sleep(age)
			s.putBack(backup)
			if err := s.openClient(sender, &state).Resume(t.Context(), "echo"); err != nil {
				t.Fatal(err)
			}
			call("first after the restore")
			call("second")
		})
	}
}
