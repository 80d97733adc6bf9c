package mailbox_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// While one instance refuses a message, another accepts it. The sender must get Duplicate, and not the refusal.
func TestRefusedHereTakenThere(t *testing.T) {
	t.Parallel()
	first, taken := true, make(chan struct{})
	refusing := make(chan struct{})
	instances := newInstances(t, 2, func(c *mailbox.Config) {
		c.Topics["moody"] = mailbox.Topic{Stream: func(_ context.Context, _ *mailbox.Letter, in io.Reader) (mailbox.Outcome, error) {
			if first {
				first = false
				close(refusing)
				<-taken
				return mailbox.Outcome{}, &mailbox.Refusal{Text: "no"}
			}
			return mailbox.Outcome{}, nil
		}}
	})
	p := instances[0].newSender()
	h := p.nextHeading("moody")
	replies := make(chan *wire.Reply)
	go func() { replies <- p.deliverMessage(h, "x") }()
	<-refusing
	q := *p
	if reply := q.switchTo(instances[1]).deliverMessage(h, "x"); reply.Code != wire.OK {
		t.Errorf("the second delivery: %+v", reply)
	}
	close(taken)
	if reply := <-replies; reply.Code != wire.Duplicate || reply.LastID != wire.ID(h.ID) || reply.LastVoid {
		t.Errorf("the first delivery: %+v", reply)
	}
}

// A handler refuses a message. By then the store has no capacity to record that, or has forgotten that another instance
// accepted the message. The sender must be told that the outcome is unknown.
func TestUnrecordedRefusalHasAnUnknownOutcome(t *testing.T) {
	t.Parallel()
	for name, forgotten := range map[string]bool{"mailbox full": false, "forgotten": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			now, first := time.Unix(1_800_000_000, 0), true
			refusing, refuse := make(chan struct{}), make(chan struct{})
			instances := newInstances(t, 2, func(c *mailbox.Config) {
				c.Limits.Remembered = 1
				c.Clock = func() time.Time { return now }
				c.Topics["moody"] = mailbox.Topic{Stream: func(context.Context, *mailbox.Letter, io.Reader) (o mailbox.Outcome, err error) {
					if first {
						first = false
						close(refusing)
						<-refuse
						err = &mailbox.Refusal{Text: "no"}
					}
					return o, err
				}}
			})
			p := instances[0].newSender()
			h := p.nextHeading("moody")
			replies := make(chan *wire.Reply)
			go func() { replies <- p.deliverMessage(h, "x") }()
			<-refusing
			there := instances[1]
			if forgotten {
				q := *p
				if reply := q.switchTo(there).deliverMessage(h, "x"); reply.Code != wire.OK {
					t.Errorf("the second delivery: %+v", reply)
				}
				now = now.AddDate(0, 0, 9)
				there.now = now
			}
			there.newSender().mustSend("moody", "a stranger's")
			close(refuse)
			if reply := <-replies; reply.Code != wire.Unknown {
				t.Errorf("the first delivery: %+v", reply)
			}
		})
	}
}

// If another instance commits first, the handler's transaction runs again. A stream is read only once.
func TestHandlerRerunsAfterLostRace(t *testing.T) {
	t.Parallel()
	var b *instance
	runs, reads := 0, 0
	overtake := func(tx *mailbox.Tx, l *mailbox.Letter) error {
		if runs++; runs%2 == 1 {
			if err := b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("other"), []byte{byte(runs)}) }); err != nil {
				return err
			}
		}
		return errors.Join(appendToJournal(t.Context(), tx, l), tx.Answer(l, fmt.Append(nil, "run ", runs)))
	}
	instances := newInstances(t, 2, func(c *mailbox.Config) {
		c.Topics["handled"] = mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return overtake(tx, l) }}
		c.Topics["streamed"] = mailbox.Topic{Stream: func(_ context.Context, l *mailbox.Letter, in io.Reader) (mailbox.Outcome, error) {
			reads++
			body, err := io.ReadAll(in)
			l.Body = body
			return mailbox.Outcome{Commit: func(tx *mailbox.Tx) error { return overtake(tx, l) }}, err
		}}
	})
	b = instances[1]
	p := instances[0].newSender()
	for i, topic := range []string{"handled", "streamed"} {
		if reply := p.mustSend(topic, topic); runs != 2*(i+1) || joinBodies(reply.Posts) != fmt.Sprint("run ", runs) {
			t.Errorf("%s: %d runs, %+v", topic, runs, reply.Posts)
		}
	}
	if got := b.readJournal(p); got != "handled streamed " || reads != 1 {
		t.Errorf("%q, after reading the stream %d times", got, reads)
	}
}

// A handler's first run has a side effect outside the transaction, and loses a race. Its second run refuses the message. The
// sender must be told that the outcome is unknown.
func TestSideEffectsOfEarlierRunAreReported(t *testing.T) {
	t.Parallel()
	var b *instance
	changes := uint64(0)
	instances := newInstances(t, 2, func(c *mailbox.Config) {
		c.Beside = func() uint64 { return changes }
		c.Topics["last chair"] = mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			if sold, err := tx.Has([]byte("sold")); err != nil || sold {
				return errors.Join(err, &mailbox.Refusal{Text: "sold out"})
			}
			if string(l.Body) == "paid" {
				changes++
			}
			if err := b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("sold"), nil) }); err != nil {
				return err
			}
			return tx.Put([]byte("sold"), l.Body)
		}}
	})
	b = instances[1]
	for body, want := range map[string]wire.Code{"paid": wire.Unknown, "not paid": wire.Refused} {
		p := instances[0].newSender()
		if reply := p.deliverMessage(p.nextHeading("last chair"), body); reply.Code != want || !reply.LastVoid {
			t.Errorf("%s: reply = %+v, want the code %q and a voided message", body, reply, want)
		}
		if err := b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Delete([]byte("sold")) }); err != nil {
			t.Fatal(err)
		}
	}
}

// Side effects that others cause while a message waits for the store do not make its outcome unknown.
func TestSideEffectsOfOtherMessagesAreNotReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var changes atomic.Uint64
		var b *instance
		instances := newInstances(t, 2, func(c *mailbox.Config) {
			c.Beside = changes.Load
			c.Topics["last chair"] = mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
				if sold, err := tx.Has([]byte("sold")); err != nil || sold {
					return errors.Join(err, &mailbox.Refusal{Text: "sold out"})
				}
				return b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("sold"), nil) })
			}}
		})
		a, replies := instances[0], make(chan *wire.Reply, 1)
		b = instances[1]
		p := a.newSender()
		if err := a.store.Update(t.Context(), func(*persist.Tx) error {
			go func() { replies <- p.deliverMessage(p.nextHeading("last chair"), "x") }()
			synctest.Wait()
			changes.Add(1)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if reply := <-replies; reply.Code != wire.Refused {
			t.Errorf("reply = %+v, want Refused", reply)
		}
	})
}
