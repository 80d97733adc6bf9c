package mailbox_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Workers on all instances share the waiting messages. At most one message of each sender is claimed at a time, by one worker.
func TestNextAtSeveralInstances(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		instances := newInstances(t, 2, nil)
		const senders, letters = 4, 6
		clients := make([]*testSender, senders)
		for i := range clients {
			clients[i] = instances[0].newSender()
			for n := range letters {
				clients[i].switchTo(instances[n%2]).mustSend("later", fmt.Sprint(n))
			}
		}
		var mu sync.Mutex
		inHand, left := map[mail.SenderKey]bool{}, senders*letters
		ctx, done := context.WithCancel(t.Context())
		defer done()
		var working sync.WaitGroup
		for i := range 6 {
			b := instances[i%2]
			working.Go(func() {
				for {
					l, err := b.Next(ctx)
					if err != nil {
						return
					}
					mu.Lock()
					if inHand[l.Sender] {
						t.Errorf("message %s is handed out beside another one of its sender", l.Body)
					}
					inHand[l.Sender] = true
					mu.Unlock()
					time.Sleep(rand.N(20 * time.Second)) // can exceed the timeout after which a silent instance loses its claims
					mu.Lock()
					inHand[l.Sender] = false
					back := rand.IntN(4) == 0
					mu.Unlock()
					if back {
						l.GiveBack()
						continue
					}
					if err := l.Acknowledge(ctx, func(tx *mailbox.Tx) error { return appendToJournal(ctx, tx, l) }); err != nil {
						t.Error(err)
					}
					mu.Lock()
					if left--; left == 0 {
						done()
					}
					mu.Unlock()
				}
			})
		}
		working.Wait()
		for _, p := range clients {
			if got := instances[1].readJournal(p); got != "0 1 2 3 4 5 " {
				t.Errorf("messages were applied as %q", got)
			}
		}
		for _, b := range instances {
			b.Close()
		}
		if err := instances[0].store.View(t.Context(), func(tx *persist.Tx) error {
			for _, prefix := range []string{"mailbox/hand/", "mailbox/box/", "mailbox/wait/"} {
				for key := range tx.Keys([]byte(prefix)) {
					t.Errorf("%q is left", key)
				}
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	})
}

// Another instance takes over the messages of one that sends no heartbeat. If the first was only disconnected, it can no longer
// acknowledge them.
func TestMessagesOfASilentInstanceAreTakenOver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		instances := newInstances(t, 2, nil)
		a, b := instances[0], instances[1]
		ada := a.newSender()
		ada.mustSend("later", "1")
		ada.mustSend("later", "2")
		lost := a.claimNext()
		a.conn.cut.Store(true)
		start := time.Now()
		l := b.claimNext()
		if took := time.Since(start); string(l.Body) != "1" || took > 15*time.Second {
			t.Errorf("after %v: %q", took, l.Body)
		}
		a.conn.cut.Store(false)
		act := func(tx *mailbox.Tx) error { return tx.Answer(lost, []byte("from who was cut off")) }
		if err := lost.Acknowledge(t.Context(), act); !errors.Is(err, mailbox.ErrDone) {
			t.Errorf("an instance acts on a message that another one has: %v", err)
		}
		if err := l.Acknowledge(t.Context(), func(tx *mailbox.Tx) error { return tx.Answer(l, []byte("done")) }); err != nil {
			t.Error(err)
		}
		if l := a.claimNext(); string(l.Body) != "2" {
			t.Errorf("the next message has the body %q, want \"2\"", l.Body)
		}
		if reply := ada.sendPoll(wire.Poll{}); joinBodies(reply.Posts) != "done" {
			t.Errorf("poll = %+v, want only the response \"done\"", reply)
		}
		// A clean shutdown releases the instance's messages at once.
		start = time.Now()
		a.Close()
		if l, took := b.claimNext(), time.Since(start); string(l.Body) != "2" || took > time.Second {
			t.Errorf("after %v: %q", took, l.Body)
		}
	})
}

// An instance takes over the messages of a dead peer even if it is never idle, or calls Next only briefly.
func TestBusyInstanceTakesOverFromDeadPeer(t *testing.T) {
	t.Parallel()
	for name, work := range map[string]func(b *instance) *mailbox.Letter{
		"busy with messages of other senders": func(b *instance) *mailbox.Letter {
			l := b.claimNext()
			time.Sleep(3300 * time.Millisecond)
			return l
		},
		"asks now and then": func(b *instance) *mailbox.Letter {
			ctx, cancel := context.WithTimeout(b.t.Context(), time.Second/10)
			defer cancel()
			l, _ := b.Next(ctx)
			time.Sleep(3300 * time.Millisecond)
			return l
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				instances := newInstances(t, 2, nil)
				a, b := instances[0], instances[1]
				a.newSender().mustSend("later", "ada's")
				a.claimNext()
				a.conn.cut.Store(true)
				for range 10 {
					if strings.HasPrefix(name, "busy") {
						b.newSender().mustSend("later", "a stranger's")
						b.newSender().mustSend("later", "a stranger's")
					}
					if l := work(b); l != nil && string(l.Body) == "ada's" {
						return
					} else if l != nil {
						if err := l.Acknowledge(t.Context(), nil); err != nil {
							t.Error(err)
						}
					}
				}
				t.Errorf("after 33 s nobody has the message of an instance that is gone")
			})
		})
	}
}

// While the database is full but readable, Next retries once a second, and claims the message when commits work again.
func TestNextWhereNothingCanBeWritten(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newInstances(t, 1, nil)[0]
		b.newSender().mustSend("later", "x")
		b.conn.full.Store(5)
		start := time.Now()
		if l, took := b.claimNext(), time.Since(start); string(l.Body) != "x" || took < 5*time.Second || took > 10*time.Second {
			t.Errorf("after %v: %q", took, l.Body)
		}
	})
}

// An instance that waited for its store before it claimed a message still sends heartbeats, and keeps the claim.
func TestNextBehindALongTransaction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		instances := newInstances(t, 2, nil)
		a, b := instances[0], instances[1]
		a.newSender().mustSend("later", "x")
		go func() {
			if err := a.store.Update(t.Context(), func(*persist.Tx) error { time.Sleep(3500 * time.Millisecond); return nil }); err != nil {
				t.Error(err)
			}
		}()
		synctest.Wait()
		l := a.claimNext()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := b.Next(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("another instance gets the message, too: %v", err)
		}
		if err := l.Acknowledge(t.Context(), nil); err != nil {
			t.Error(err)
		}
	})
}
