package client_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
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

// flakyTransport is an in-process transport whose first attempts can fail, before or after the message arrives.
type flakyTransport struct {
	box    *mailbox.Box
	fail   []error // one for each attempt; nil works
	arrive bool    // a failing attempt still delivers the message
	tries  int
}

func (c *flakyTransport) carryMessage(ctx context.Context, run func(context.Context, io.Reader, io.Writer) error, letter io.Reader) (io.ReadCloser, error) {
	var err error
	if c.tries++; c.tries <= len(c.fail) {
		err = c.fail[c.tries-1]
	}
	if err != nil && !c.arrive {
		return nil, err
	}
	in, out := io.Pipe()
	go func() { out.CloseWithError(run(ctx, letter, out)) }()
	if err != nil {
		_, _ = io.Copy(io.Discard, in)
		return nil, err
	}
	return in, nil
}

func (c *flakyTransport) Attestation(context.Context, []byte) ([]byte, error) {
	return nil, errors.New("none")
}

func (c *flakyTransport) Deliver(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return c.carryMessage(ctx, c.box.Deliver, letter)
}

func (c *flakyTransport) Poll(ctx context.Context, letter io.Reader) (io.ReadCloser, error) {
	return c.carryMessage(ctx, c.box.Poll, letter)
}

// The client retries temporary failures with a backoff, and the message is applied once. The test runs in fake time.
func TestTemporaryFailuresAreRetried(t *testing.T) {
	t.Parallel()
	busy := &client.Problem{Status: http.StatusServiceUnavailable, Code: "busy", RetryAfter: 7 * time.Second}
	gone, lost := &client.Problem{Status: http.StatusNotFound, Code: "not_found"}, errors.New("connection reset")
	for name, tc := range map[string]struct {
		fail   []error       // the errors of the first attempts
		arrive bool          // those attempts still deliver the message
		tries  int           // the expected number of attempts
		after  time.Duration // the expected duration; the backoff starts at 250 ms and doubles
		ok     bool
	}{
		"a lost connection":            {[]error{lost}, false, 2, 250 * time.Millisecond, true},
		"lost answers":                 {[]error{lost, lost}, true, 3, 750 * time.Millisecond, true},
		"a busy host":                  {[]error{busy}, false, 2, 7 * time.Second, true},
		"a host that is none":          {[]error{gone}, false, 1, 0, false},
		"a host that is down for long": {[]error{lost, lost, lost, lost, lost}, false, 5, 3750 * time.Millisecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				id := mustGet[*mail.Identity](t)(mail.NewIdentity(mustGet[secret.Key](t)(secret.Random(32))))
				store := mustGet[*persist.Map](t)(persist.Create(t.Context(), persist.Options{
					Files: persisttest.NewFiles(), Name: "a", Key: mustGet[secret.Key](t)(secret.Random(32)), NoFreshnessUnsafe: true,
				}))
				handled := 0
				c := &flakyTransport{fail: tc.fail, arrive: tc.arrive, box: mustGet[*mailbox.Box](t)(mailbox.New(mailbox.Config{
					Identity: id, Store: store, Topics: map[string]mailbox.Topic{"t": {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error {
						handled++
						return nil
					}}},
				}))}
				user := mustGet[*client.Client](t)(client.New(client.Config{Host: c, Recipient: id.Recipient()}))
				start := time.Now()
				_, err := user.Send(t.Context(), "t", nil)
				switch {
				case (err == nil) != tc.ok:
					t.Errorf("Send = %v, want success: %t", err, tc.ok)
				case err != nil && !errors.Is(err, client.ErrUnknown):
					t.Errorf("Send = %v, want ErrUnknown", err)
				case c.tries != tc.tries:
					t.Errorf("%d attempts, want %d", c.tries, tc.tries)
				case time.Since(start) != tc.after:
					t.Errorf("Send took %v, want %v", time.Since(start), tc.after)
				}
				if (handled != 1 && tc.ok) || (handled != 0 && !tc.ok) {
					t.Errorf("the app has handled the message %d times", handled)
				}
				// A waiting client uses long polls, and so makes few requests.
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				c.tries, c.fail = 0, nil
				if _, err := user.Next(ctx); !errors.Is(err, context.DeadlineExceeded) || c.tries > 4 {
					t.Errorf("two idle minutes: %d polls, %v; want at most 4, and DeadlineExceeded", c.tries, err)
				}
				if _, err := user.Send(t.Context(), "other", nil); !isRefused(err, wire.NoTopic) {
					t.Errorf("Send on an unknown topic = %v, want a NoTopic refusal", err)
				}
			})
		})
	}
}

// A client that the enclave has evicted after a long silence starts again without an error, but it still detects a rollback.
// The test runs in fake time.
func TestLongSilence(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		id := mustGet[*mail.Identity](t)(mail.NewIdentity(mustGet[secret.Key](t)(secret.Random(32))))
		options := persist.Options{Files: persisttest.NewFiles(), Name: "a", Key: mustGet[secret.Key](t)(secret.Random(32)), NoFreshnessUnsafe: true}
		cfg := mailbox.Config{Identity: id, Store: mustGet[*persist.Map](t)(persist.Create(t.Context(), options)), Limits: mailbox.Limits{Remembered: 4}, Topics: map[string]mailbox.Topic{
			"echo": {Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return tx.Answer(l, l.Body) }},
		}}
		c := &flakyTransport{box: mustGet[*mailbox.Box](t)(mailbox.New(cfg))}
		ada := mustGet[*mail.Sender](t)(mail.NewRandomSender())
		var state []byte
		user := func(sender *mail.Sender, save *[]byte) *client.Client {
			return mustGet[*client.Client](t)(client.New(client.Config{Host: c, Recipient: id.Recipient(), Sender: sender, State: *save, Save: func(raw []byte) error { *save = raw; return nil }}))
		}
		call := func(sender *mail.Sender, save *[]byte) error {
			_, err := user(sender, save).Call(t.Context(), "echo", []byte("x"))
			return err
		}
		for range 3 {
			if err := call(ada, &state); err != nil {
				t.Fatal(err)
			}
		}
		early := options.Files.(*persisttest.Files).Clone()
		sendFromOthers := func() (taken int) {
			for range 3 {
				if err := call(mustGet[*mail.Sender](t)(mail.NewRandomSender()), new([]byte)); err == nil {
					taken++
				} else if !isRefused(err, wire.Full) {
					t.Errorf("a new sender's call = %v, want success or a Full refusal", err)
				}
			}
			return taken
		}
		if n := sendFromOthers(); n != 1 {
			t.Errorf("%d new senders were accepted beside ada, want 1", n)
		}
		time.Sleep(9 * 24 * time.Hour)
		if n := sendFromOthers(); n == 0 {
			t.Error("no new sender was accepted, although the others were idle for nine days")
		}
		time.Sleep(9 * 24 * time.Hour)
		if err := call(ada, &state); err != nil || !strings.Contains(string(state), `"sequence": 2`) {
			t.Errorf("the evicted sender has not restarted its sequence: %v %s", err, state)
		}
		if err := call(ada, &state); err != nil {
			t.Error(err)
		}
		// The host rolls the store back to before the evictions.
		options.Files = early
		cfg.Store = mustGet[*persist.Map](t)(persist.Open(t.Context(), options))
		c.box = mustGet[*mailbox.Box](t)(mailbox.New(cfg))
		if err := call(ada, &state); !errors.Is(err, client.ErrRolledBack) && !errors.Is(err, client.ErrStale) {
			t.Errorf("an older store: %v", err)
		}
	})
}

// recordingHost is a host that keeps the last message.
type recordingHost struct {
	*flakyTransport
	letter []byte
}

func (k *recordingHost) Deliver(ctx context.Context, letter io.Reader) (_ io.ReadCloser, err error) {
	if k.letter, err = io.ReadAll(letter); err != nil {
		return nil, err
	}
	return k.flakyTransport.Deliver(ctx, bytes.NewReader(k.letter))
}

// A full app cannot record that it has refused a new sender's message, so the host can deliver it once there is capacity. The
// sender must therefore be told that the outcome is unknown. The test runs in fake time.
func TestRefusalByAFullAppHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	for name, replayed := range map[string]bool{"the host delivers it later": true, "the client gives it up": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				id := mustGet[*mail.Identity](t)(mail.NewIdentity(mustGet[secret.Key](t)(secret.Random(32))))
				options := persist.Options{Files: persisttest.NewFiles(), Name: "a", Key: mustGet[secret.Key](t)(secret.Random(32)), NoFreshnessUnsafe: true}
				acted := 0
				host := &recordingHost{flakyTransport: &flakyTransport{box: mustGet[*mailbox.Box](t)(mailbox.New(mailbox.Config{
					Identity: id, Store: mustGet[*persist.Map](t)(persist.Create(t.Context(), options)), Limits: mailbox.Limits{Remembered: 1},
					Topics: map[string]mailbox.Topic{"orders": {Handle: func(context.Context, *mailbox.Tx, *mailbox.Letter) error { acted++; return nil }}},
				}))}}
				user := func() *client.Client {
					return mustGet[*client.Client](t)(client.New(client.Config{Host: host, Recipient: id.Recipient()}))
				}
				if _, err := user().Send(t.Context(), "orders", nil); err != nil {
					t.Fatal(err)
				}
				time.Sleep(7 * 24 * time.Hour)
				ada := user()
				if _, err := ada.Send(t.Context(), "orders", nil); !isRefused(err, wire.Full) || !errors.Is(err, client.ErrUnknown) || !errors.Is(err, client.ErrBusy) {
					t.Errorf("Send to a full app = %v, want a Full refusal with ErrUnknown and ErrBusy", err)
				}
				kept := host.letter
				time.Sleep(24 * time.Hour) // the first sender can now be evicted
				deliver := func() {
					answer, err := host.flakyTransport.Deliver(t.Context(), bytes.NewReader(kept))
					if err == nil {
						_, err = io.Copy(io.Discard, answer)
					}
					if err != nil {
						t.Error(err)
					}
				}
				if replayed {
					deliver()
				}
				if taken, err := ada.Taken(t.Context(), "orders"); taken != replayed || err != nil {
					t.Errorf("Taken = %t, %v; want %t", taken, err, replayed)
				}
				deliver()
				if _, err := ada.Send(t.Context(), "orders", nil); err != nil {
					t.Error(err)
				}
				// The first sender's order and Ada's second one are applied. Her first is applied only if it arrived before Taken cancelled
				// it.
				if want := map[bool]int{false: 2, true: 3}[replayed]; acted != want {
					t.Errorf("%d messages were applied, want %d", acted, want)
				}
			})
		})
	}
}
