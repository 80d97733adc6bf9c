package mailbox_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

const swapTime = time.Millisecond

// slowRegister takes time for a swap, and counts swaps.
type slowRegister struct {
	persisttest.Register
	swaps atomic.Int64
	away  atomic.Bool
}

func (r *slowRegister) Swap(ctx context.Context, version uint64, digest [32]byte) error {
	r.swaps.Add(1)
	time.Sleep(swapTime)
	if r.away.Load() {
		return errors.New("the cluster is away")
	}
	return r.Register.Swap(ctx, version, digest)
}

// counter is an app on files with a register. Its handler answers each message with the next number.
type counter struct {
	*testApp
	register slowRegister
	runs     atomic.Int64
	before   func(context.Context, *mailbox.Tx, int) error // runs in the handler, with the number that it has read; may be nil
}

func newCounter(t testing.TB, grouped bool) *counter {
	c := new(counter)
	c.testApp = newTestApp(t, func(cfg *mailbox.Config) {
		cfg.Topics["count"] = mailbox.Topic{Handle: c.handleCount, Grouped: grouped}
	})
	c.files = persisttest.NewFiles()
	c.reopenStore()
	c.register.swaps.Store(0)
	return c
}

func (c *counter) reopenStore() {
	c.Box.Close()
	_ = c.store.Close() // it may have failed
	var err error
	if c.store, err = persist.OpenOrCreate(c.t.Context(), persist.Options{Files: c.files, Name: "app", Key: c.key, Register: &c.register}); err != nil {
		c.t.Fatal(err)
	}
	c.openBox()
}

func readCounter(tx *persist.Tx) int {
	raw, _, _ := tx.Get([]byte("n")) // an error ends the transaction
	n, _ := strconv.Atoi(string(raw))
	return n
}

func (c *counter) handleCount(ctx context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
	c.runs.Add(1)
	n := readCounter(tx.Tx)
	if c.before != nil {
		if err := c.before(ctx, tx, n); err != nil {
			return err
		}
	}
	next := []byte(strconv.Itoa(n + 1))
	return errors.Join(tx.Put([]byte("n"), next), tx.Answer(l, next))
}

func (c *counter) readConfirmed() (n int) {
	if err := c.store.View(c.t.Context(), func(tx *persist.Tx) error { n = readCounter(tx); return nil }); err != nil {
		c.t.Error(err)
	}
	return n
}

// sendConcurrently starts 16 senders in a fixed order, without waiting for responses in between, and returns them with their replies.
func (c *counter) sendConcurrently(topic string) (clients []*testSender, replies []*wire.Reply) {
	replies = make([]*wire.Reply, 16)
	var all sync.WaitGroup
	for i := range replies {
		p := c.newSender()
		clients = append(clients, p)
		all.Go(func() { replies[i] = p.deliverMessage(p.nextHeading(topic), "") })
		synctest.Wait()
	}
	all.Wait()
	return clients, replies
}

type partner struct{ committed *atomic.Int64 }

func (partner) Prepare() error { return nil }

func (p partner) Done(outcome error) {
	if outcome == nil {
		p.committed.Add(1)
	}
}

// Sixteen concurrent messages need two register swaps if their topic is grouped or has no handler: one for the first message, and one for the
// rest. A handler that must see a confirmed state needs one swap for each message.
func TestLettersShareCommits(t *testing.T) {
	t.Parallel()
	var joined atomic.Int64
	join := func(_ context.Context, tx *mailbox.Tx) error {
		_, err := tx.Join("files", func(*persist.Tx) (persist.Partner, error) { return partner{&joined}, nil })
		return err
	}
	for name, test := range map[string]struct {
		topic     string
		grouped   bool
		first     func(context.Context, *mailbox.Tx) error // what the handler does before it writes, if anything
		confirmed bool                                     // the number that the handler has read must then be confirmed
		swaps     int64
	}{
		"grouped":           {"count", true, nil, false, 2},
		"without a handler": {"later", false, nil, false, 2},
		"not grouped":       {"count", false, nil, true, 16},
		"with Confirm":      {"count", true, func(ctx context.Context, tx *mailbox.Tx) error { return tx.Confirm(ctx) }, true, 16},
		"with a partner":    {"count", true, join, true, 16},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCounter(t, test.grouped)
			c.before = func(ctx context.Context, tx *mailbox.Tx, n int) (err error) {
				if test.first != nil {
					err = test.first(ctx, tx)
				}
				if test.confirmed && c.readConfirmed() != n {
					t.Errorf("%s: the handler has read %d, which is not confirmed", name, n)
				}
				return err
			}
			_, replies := c.sendConcurrently(test.topic)
			for i, r := range replies {
				if r.Code != wire.OK || (test.topic == "count" && (len(r.Posts) != 1 || string(r.Posts[0].Body) != strconv.Itoa(i+1))) {
					t.Errorf("%s: sender %d gets %+v", name, i, r)
				}
			}
			if got := c.register.swaps.Load(); got != test.swaps {
				t.Errorf("%s: 16 messages have made %d swaps, want %d", name, got, test.swaps)
			}
			c.reopenStore()
			if test.topic == "count" && (c.readConfirmed() != 16 || c.runs.Load() != 16) {
				t.Errorf("%s: the store has %d after %d runs", name, c.readConfirmed(), c.runs.Load())
			}
		})
	}
	if joined.Load() != 16 {
		t.Errorf("%d partners have heard of their commit", joined.Load())
	}
}

// The first of 16 messages is written, but the register does not confirm it. The others have read its changes, and one is refused because of
// them. Every sender must be told that the outcome is unknown. After a restart, only the first message has been applied.
func TestFailedCommitReportsEachSendersOutcome(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCounter(t, true)
		c.before = func(_ context.Context, _ *mailbox.Tx, n int) error {
			if n == 15 {
				return &mailbox.Refusal{Text: "sold out"}
			}
			return nil
		}
		c.register.away.Store(true)
		clients, replies := c.sendConcurrently("count")
		c.register.away.Store(false)
		c.reopenStore()
		for i, r := range replies {
			if r.Code != wire.Unknown || len(r.Posts) > 0 || r.Last != 0 {
				t.Errorf("sender %d gets %+v, want an unknown outcome", i, r)
			}
			if later := clients[i].sendPoll(wire.Poll{Topic: "count"}); (later.Last == 1) != (i == 0) || len(later.Posts) != int(later.Last) {
				t.Errorf("sender %d asks what became of its message, and gets %+v", i, later)
			}
		}
		if n := c.readConfirmed(); n != 1 {
			t.Errorf("the store has %d, want only the message that was written", n)
		}
	})
}

// The table loses the commit of the first message. The others run again without its changes.
func TestLettersAfterAFailedCommitRunAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCounter(t, true)
		table := &losingTable{}
		var err error
		if c.store, err = persist.Create(t.Context(), persist.Options{Table: table, Name: "app", Key: c.key, Register: new(slowRegister)}); err != nil {
			t.Fatal(err)
		}
		c.openBox()
		table.loses.Store(true)
		var all sync.WaitGroup
		all.Go(func() {
			p := c.newSender()
			letter, _ := p.sealMessage(p.nextHeading("count"), wire.LetterInfo, p.encodeFront())
			if err := c.Deliver(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrUnavailable) {
				t.Errorf("the first message: %v", err)
			}
		})
		synctest.Wait()
		_, replies := c.sendConcurrently("count")
		all.Wait()
		given := map[string]bool{}
		for _, r := range replies {
			for _, post := range r.Posts {
				given[string(post.Body)] = true
			}
		}
		if len(given) != 16 || given["17"] || c.readConfirmed() != 16 || c.runs.Load() != 1+2*16 {
			t.Errorf("the senders get %v, and the store has %d after %d runs", given, c.readConfirmed(), c.runs.Load())
		}
	})
}

// losingTable loses one commit after some time.
type losingTable struct {
	persisttest.Table
	loses atomic.Bool
}

func (l *losingTable) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if l.loses.Swap(false) {
		time.Sleep(swapTime)
		return persisttest.ErrLost
	}
	return l.Table.Commit(ctx, store, c)
}

// BenchmarkSixteenSenders includes the senders' work. The files are in memory, and a swap takes swapTime.
func BenchmarkSixteenSenders(b *testing.B) {
	for _, grouped := range []bool{false, true} {
		b.Run(fmt.Sprint("grouped=", grouped), func(b *testing.B) {
			c := newCounter(b, grouped)
			var sent atomic.Int64
			var all sync.WaitGroup
			b.ResetTimer()
			for range 16 {
				p := c.newSender()
				all.Go(func() {
					for sent.Add(1) <= int64(b.N) {
						post := p.mustSend("count", "").Posts[0]
						p.had.Had, p.had.HadID = post.Number, post.ID
					}
				})
			}
			all.Wait()
			b.ReportMetric(float64(c.register.swaps.Load())/float64(b.N), "swaps/letter")
		})
	}
}
