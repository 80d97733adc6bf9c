package mailbox_test

import (
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
)

// Workers concurrently claim, release and acknowledge messages. Each message is applied once, in its sender's order.
func TestConcurrentNextKeepsOrder(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	const senders, letters, workers = 16, 8, 8
	for range senders {
		p := o.newSender()
		for range letters {
			p.mustSend("later", "x")
		}
	}
	var mu sync.Mutex
	last := map[mail.SenderKey]uint64{}
	var left atomic.Int64
	left.Store(senders * letters)
	var working sync.WaitGroup
	for range workers {
		working.Go(func() {
			for back := true; left.Load() > 0; back = !back {
				l, err := o.Next(t.Context())
				if err != nil {
					return // the last message is done
				}
				mu.Lock()
				if l.Sequence != last[l.Sender]+1 {
					t.Errorf("message %d is handed out after message %d", l.Sequence, last[l.Sender])
				}
				mu.Unlock()
				if back {
					l.GiveBack()
					continue
				}
				if err := l.Acknowledge(t.Context(), func(tx *mailbox.Tx) error {
					mu.Lock()
					defer mu.Unlock()
					last[l.Sender] = l.Sequence
					return nil
				}); err != nil {
					t.Errorf("message %d: %v", l.Sequence, err)
				}
				if left.Add(-1) == 0 {
					o.Close()
				}
			}
		})
	}
	working.Wait()
}

// A message that is acknowledged twice concurrently is applied once.
func TestAcknowledgeTwice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newTestApp(t, nil)
		o.newSender().mustSend("later", "x")
		l, second := o.claimNext(), make(chan error, 1)
		if err := l.Acknowledge(t.Context(), func(*mailbox.Tx) error {
			go func() {
				second <- l.Acknowledge(t.Context(), func(*mailbox.Tx) error { t.Error("the message acts again"); return nil })
			}()
			synctest.Wait() // it waits for this transaction
			return nil
		}); err != nil {
			t.Error(err)
		}
		if err := <-second; !errors.Is(err, mailbox.ErrDone) {
			t.Errorf("the second Acknowledge = %v, want ErrDone", err)
		}
	})
}

// An app may consume or replace Body. Acknowledge still deletes the stored contents, and frees their share of the limit.
func TestAcknowledgeIgnoresChangedBody(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, func(c *mailbox.Config) { c.Limits.WaitingBytes = 10 })
	ada := o.newSender()
	var keys []int
	for range 2 {
		ada.mustSend("later", "0123456789")
		l := o.claimNext()
		l.Body = nil
		if err := l.Acknowledge(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
		keys = append(keys, o.countKeys())
	}
	if keys[0] != keys[1] {
		t.Errorf("the store grows from %d to %d keys", keys[0], keys[1])
	}
}
