package mailbox_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// tableConn is one instance's connection to the shared table, with injectable faults.
type tableConn struct {
	*persisttest.Table
	cut   atomic.Bool
	heads atomic.Int64 // counts the calls of Head
	full  atomic.Int64 // the number of further commits that fail, while reads still work
}

var errCut = errors.New("the line is cut")

func (l *tableConn) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	l.heads.Add(1)
	if l.cut.Load() {
		return persist.Head{}, errCut
	}
	return l.Table.Head(ctx, store, version)
}

func (l *tableConn) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	if l.cut.Load() {
		return nil, errCut
	}
	return l.Table.Pages(ctx, store, ids)
}

func (l *tableConn) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if l.cut.Load() || l.full.Add(-1) >= 0 {
		return errCut
	}
	return l.Table.Commit(ctx, store, c)
}

// instance is a test app that shares its store with others.
type instance struct {
	*testApp
	conn *tableConn
}

// newInstances opens n instances on one store. It has no register, so each transaction reads the table's head.
func newInstances(t testing.TB, n int, change func(*mailbox.Config)) (all []*instance) {
	t.Helper()
	first, table := newTestApp(t, change), new(persisttest.Table)
	first.Box.Close()
	for range n {
		o := *first
		b := &instance{&o, &tableConn{Table: table}}
		var err error
		if b.store, err = persist.OpenOrCreate(t.Context(), persist.Options{Table: b.conn, Name: "app", Key: o.key, NoFreshnessUnsafe: true}); err != nil {
			t.Fatal(err)
		}
		b.openBox()
		all = append(all, b)
	}
	return all
}

// switchTo directs the sender's further messages to another instance.
func (p *testSender) switchTo(b *instance) *testSender {
	p.o = b.testApp
	return p
}

// appendToJournal is a handler that records each sender's messages in the order in which they are applied.
func appendToJournal(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
	key := append([]byte("text/"), l.Sender.Bytes()...)
	text, _, err := tx.Get(key)
	if err != nil {
		return err
	}
	return tx.Put(key, fmt.Appendf(text, "%s ", l.Body))
}

func (o *testApp) readJournal(p *testSender) (text string) {
	o.t.Helper()
	if err := o.store.View(o.t.Context(), func(tx *persist.Tx) error {
		raw, _, err := tx.Get(append([]byte("text/"), p.Key().Bytes()...))
		text = string(raw)
		return err
	}); err != nil {
		o.t.Fatal(err)
	}
	return text
}

// A load balancer delivers each message to a random instance, and some twice at once. Each is applied once, in its sender's
// order.
func TestMessagesApplyOnceAcrossInstances(t *testing.T) {
	t.Parallel()
	instances := newInstances(t, 3, func(c *mailbox.Config) { c.Topics["notes"] = mailbox.Topic{Handle: appendToJournal} })
	var writing sync.WaitGroup
	for range 4 {
		p := instances[0].newSender()
		writing.Go(func() {
			want := ""
			for i := range 12 {
				h, letters := p.nextHeading("notes"), 1+rand.IntN(2)
				raw := make([][]byte, letters)
				answers := make([]*mail.Answers, letters)
				for i := range letters {
					raw[i], answers[i] = p.sealMessage(h, wire.LetterInfo, p.encodeFront()+fmt.Sprint(len(want)))
				}
				var taken atomic.Int64
				var arriving sync.WaitGroup
				for i := range letters {
					arriving.Go(func() {
						var out bytes.Buffer
						if err := instances[rand.IntN(3)].Deliver(t.Context(), bytes.NewReader(raw[i]), &out); err != nil {
							t.Error(err)
							return
						}
						switch reply := p.openReply(answers[i], out.Bytes()); reply.Code {
						case wire.OK:
							taken.Add(1)
						case wire.Duplicate:
						default:
							t.Errorf("message %d: %+v", h.Sequence, reply)
						}
					})
				}
				arriving.Wait()
				if n := taken.Load(); n != 1 {
					t.Errorf("message %d was taken %d times", i, n)
				}
				want += fmt.Sprintf("%d ", len(want))
				p.last = h
			}
			for i, b := range instances {
				if got := b.readJournal(p); got != want {
					t.Errorf("at instance %d, messages were applied as %q, want %q", i, got, want)
				}
			}
		})
	}
	writing.Wait()
}

// A long poll returns soon after another instance posts a response. Until then, all waiting polls together read the store once
// a second.
func TestPollsSeeResponsesOfOtherInstances(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		instances := newInstances(t, 2, nil)
		a, b := instances[0], instances[1]
		const clients, idle = 10, 30
		replies := make(chan time.Time, clients)
		pollers := make([]*testSender, clients)
		for i := range pollers {
			pollers[i] = a.newSender()
			go func() {
				if reply := pollers[i].sendPoll(wire.Poll{Wait: 45}); joinBodies(reply.Posts) == "hello" {
					replies <- time.Now()
				}
			}()
		}
		synctest.Wait()
		before := a.conn.heads.Load()
		time.Sleep(idle * time.Second)
		if looks := a.conn.heads.Load() - before; looks > idle+1 {
			t.Errorf("%d reads of the store in %d idle seconds, want one a second", looks, idle)
		}
		for _, p := range pollers[1:] {
			posted := time.Now()
			if err := b.postTo(p, "hello"); err != nil {
				t.Fatal(err)
			}
			if took := (<-replies).Sub(posted); took > 2*time.Second {
				t.Errorf("a post of another instance arrives after %v", took)
			}
		}
		time.Sleep(mailbox.MaxWait)
		if len(replies) != 0 {
			t.Error("a client received a response that was for another client")
		}
		before = a.conn.heads.Load()
		time.Sleep(time.Minute)
		if looks := a.conn.heads.Load() - before; looks > 1 {
			t.Errorf("%d reads of the store while no poll waits, want at most 1", looks)
		}
	})
}

// An instance that cannot reach its store sends no reply to a message or a poll, so that the client tries another instance.
func TestStoreIsOutOfReach(t *testing.T) {
	t.Parallel()
	refuse := func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
		if _, _, err := tx.Get(l.Body); err != nil {
			return errors.New("the app hides the reason")
		}
		return &mailbox.Refusal{Text: "no"}
	}
	var a *instance
	instances := newInstances(t, 2, func(c *mailbox.Config) {
		c.Topics["refused"] = mailbox.Topic{Handle: refuse}
		c.Topics["late"] = mailbox.Topic{Handle: func(ctx context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			if a != nil {
				a.conn.cut.Store(true)
			}
			return refuse(ctx, tx, l)
		}}
	})
	a = instances[0]
	for topic, want := range map[string]wire.Code{"echo": wire.OK, "later": wire.OK, "refused": wire.Refused, "late": wire.Refused} {
		p := a.newSender()
		h := p.nextHeading(topic)
		a.conn.cut.Store(topic != "late") // on the topic "late", the handler cuts the connection
		letter, _ := p.sealMessage(h, wire.LetterInfo, p.encodeFront()+"x")
		var out bytes.Buffer
		if err := a.Deliver(t.Context(), bytes.NewReader(letter), &out); !errors.Is(err, mailbox.ErrUnavailable) || out.Len() > 0 {
			t.Errorf("%s: %v, and %d bytes of an answer", topic, err, out.Len())
		}
		// The contents are the encoding of an empty wire.Poll.
		letter, _ = p.sealMessage(mail.NewHeading(wire.PollTopic), wire.PollInfo, "\xa1\x02\x50"+strings.Repeat("\x00", 16))
		if err := a.Poll(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrUnavailable) {
			t.Errorf("%s: Poll = %v, want ErrUnavailable", topic, err)
		}
		here := a
		a = nil
		if reply := p.switchTo(instances[1]).deliverMessage(h, "x"); reply.Code != want {
			t.Errorf("%s: at another instance: %+v", topic, reply)
		}
		here.conn.cut.Store(false)
		if reply := p.switchTo(here).deliverMessage(h, "x"); (want == wire.OK && reply.Code != wire.Duplicate) || (want == wire.Refused && reply.Code != wire.Void) {
			t.Errorf("%s: again, when the store is back: %+v", topic, reply)
		}
		a = here
	}
}
