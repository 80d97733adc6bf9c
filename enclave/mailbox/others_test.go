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

// line is how one instance reaches the table.
type line struct {
	*persisttest.Table
	cut   atomic.Bool
	heads atomic.Int64 // questions for the newest state
	full  atomic.Int64 // commits that are refused, while reading works
}

var errCut = errors.New("the line is cut")

func (l *line) Head(ctx context.Context, store string, version uint64) (persist.Head, error) {
	if l.heads.Add(1); l.cut.Load() {
		return persist.Head{}, errCut
	}
	return l.Table.Head(ctx, store, version)
}

func (l *line) Pages(ctx context.Context, store string, ids []persist.PageID) ([][]byte, error) {
	if l.cut.Load() {
		return nil, errCut
	}
	return l.Table.Pages(ctx, store, ids)
}

func (l *line) Commit(ctx context.Context, store string, c *persist.Commit) error {
	if l.cut.Load() || l.full.Add(-1) >= 0 {
		return errCut
	}
	return l.Table.Commit(ctx, store, c)
}

// branch is an office that shares its store with others.
type branch struct {
	*office
	line *line
}

// newBranches opens n offices on one store without a register, so that they look at the table each time.
func newBranches(t testing.TB, n int, change func(*mailbox.Config)) (all []*branch) {
	t.Helper()
	first, table := newOffice(t, change), new(persisttest.Table)
	first.Box.Close()
	for range n {
		o := *first
		b := &branch{&o, &line{Table: table}}
		var err error
		if b.store, err = persist.OpenOrCreate(t.Context(), persist.Options{Table: b.line, Name: "app", Key: o.key, NoFreshnessUnsafe: true}); err != nil {
			t.Fatal(err)
		}
		b.open()
		all = append(all, b)
	}
	return all
}

// at has the person go to another branch.
func (p *person) at(b *branch) *person {
	p.o = b.office
	return p
}

// note writes letters down in the order in which they act.
func note(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
	key := append([]byte("text/"), l.Sender.Bytes()...)
	text, _, err := tx.Get(key)
	if err != nil {
		return err
	}
	return tx.Put(key, fmt.Appendf(text, "%s ", l.Body))
}

func (o *office) text(p *person) (text string) {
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

// TestLettersAtAnyInstance: a balancer gives each letter to any instance, and some to several at the same time. Each acts once, in the order of
// its sender.
func TestLettersAtAnyInstance(t *testing.T) {
	t.Parallel()
	branches := newBranches(t, 3, func(c *mailbox.Config) { c.Topics["notes"] = mailbox.Topic{Handle: note} })
	var writing sync.WaitGroup
	for range 4 {
		p := branches[0].person()
		writing.Go(func() {
			want := ""
			for i := range 12 {
				h, letters := p.next("notes"), 1+rand.IntN(2)
				raw := make([][]byte, letters)
				answers := make([]*mail.Answers, letters)
				for i := range letters {
					raw[i], answers[i] = p.seal(h, wire.LetterInfo, p.front()+fmt.Sprint(len(want)))
				}
				var taken atomic.Int64
				var arriving sync.WaitGroup
				for i := range letters {
					arriving.Go(func() {
						var out bytes.Buffer
						if err := branches[rand.IntN(3)].Deliver(t.Context(), bytes.NewReader(raw[i]), &out); err != nil {
							t.Error(err)
							return
						}
						switch reply := p.open(answers[i], out.Bytes()); reply.Code {
						case wire.OK:
							taken.Add(1)
						case wire.Duplicate:
						default:
							t.Errorf("letter %d: %+v", h.Sequence, reply)
						}
					})
				}
				arriving.Wait()
				if n := taken.Load(); n != 1 {
					t.Errorf("letter %d was taken %d times", i, n)
				}
				want += fmt.Sprintf("%d ", len(want))
				p.last = h
			}
			for i, b := range branches {
				if got := b.text(p); got != want {
					t.Errorf("at instance %d, letters have acted as %q, want %q", i, got, want)
				}
			}
		})
	}
	writing.Wait()
}

// TestNextAtSeveralInstances: workers of all instances share the letters that wait. No letter is in two hands, nor two of one sender.
func TestNextAtSeveralInstances(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		branches := newBranches(t, 2, nil)
		const senders, letters = 4, 6
		people := make([]*person, senders)
		for i := range people {
			people[i] = branches[0].person()
			for n := range letters {
				people[i].at(branches[n%2]).send("later", fmt.Sprint(n))
			}
		}
		var mu sync.Mutex
		inHand, left := map[mail.SenderKey]bool{}, senders*letters
		ctx, done := context.WithCancel(t.Context())
		defer done()
		var working sync.WaitGroup
		for i := range 6 {
			b := branches[i%2]
			working.Go(func() {
				for {
					l, err := b.Next(ctx)
					if err != nil {
						return
					}
					mu.Lock()
					if inHand[l.Sender] {
						t.Errorf("letter %s is handed out beside another one of its sender", l.Body)
					}
					inHand[l.Sender] = true
					mu.Unlock()
					time.Sleep(rand.N(20 * time.Second)) // longer than it takes to give up somebody who is silent
					mu.Lock()
					inHand[l.Sender] = false
					back := rand.IntN(4) == 0
					mu.Unlock()
					if back {
						l.GiveBack()
						continue
					}
					if err := l.Acknowledge(ctx, func(tx *mailbox.Tx) error { return note(ctx, tx, l) }); err != nil {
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
		for _, p := range people {
			if got := branches[1].text(p); got != "0 1 2 3 4 5 " {
				t.Errorf("letters have acted as %q", got)
			}
		}
		for _, b := range branches {
			b.Close()
		}
		if err := branches[0].store.View(t.Context(), func(tx *persist.Tx) error {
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

// TestInstanceIsGone: the letters of an instance that gives no sign of life go to another one. If it was only cut off, it cannot act on them.
func TestInstanceIsGone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		branches := newBranches(t, 2, nil)
		a, b := branches[0], branches[1]
		ada := a.person()
		ada.send("later", "1")
		ada.send("later", "2")
		lost := a.next()
		a.line.cut.Store(true)
		start := time.Now()
		l := b.next()
		if took := time.Since(start); string(l.Body) != "1" || took > 15*time.Second {
			t.Errorf("after %v: %q", took, l.Body)
		}
		a.line.cut.Store(false)
		act := func(tx *mailbox.Tx) error { return tx.Answer(lost, []byte("from who was cut off")) }
		if err := lost.Acknowledge(t.Context(), act); !errors.Is(err, mailbox.ErrDone) {
			t.Errorf("an instance acts on a letter that another one has: %v", err)
		}
		if err := l.Acknowledge(t.Context(), func(tx *mailbox.Tx) error { return tx.Answer(l, []byte("done")) }); err != nil {
			t.Error(err)
		}
		if l := a.next(); string(l.Body) != "2" {
			t.Errorf("%q", l.Body)
		}
		if reply := ada.poll(wire.Poll{}); bodies(reply.Posts) != "done" {
			t.Errorf("%+v", reply)
		}
		// Who ends in good order keeps nobody waiting.
		start = time.Now()
		a.Close()
		if l, took := b.next(), time.Since(start); string(l.Body) != "2" || took > time.Second {
			t.Errorf("after %v: %q", took, l.Body)
		}
	})
}

// TestGoneWhileBusy: letters of an instance that is gone do not wait until the others have nothing to do, nor until one of them waits for long.
func TestGoneWhileBusy(t *testing.T) {
	t.Parallel()
	for name, work := range map[string]func(b *branch) *mailbox.Letter{
		"busy with letters of strangers": func(b *branch) *mailbox.Letter {
			l := b.next()
			time.Sleep(3300 * time.Millisecond)
			return l
		},
		"asks now and then": func(b *branch) *mailbox.Letter {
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
				branches := newBranches(t, 2, nil)
				a, b := branches[0], branches[1]
				a.person().send("later", "ada's")
				a.next()
				a.line.cut.Store(true)
				for range 10 {
					if strings.HasPrefix(name, "busy") {
						b.person().send("later", "a stranger's")
						b.person().send("later", "a stranger's")
					}
					if l := work(b); l != nil && string(l.Body) == "ada's" {
						return
					} else if l != nil {
						if err := l.Acknowledge(t.Context(), nil); err != nil {
							t.Error(err)
						}
					}
				}
				t.Errorf("after 33 s nobody has the letter of an instance that is gone")
			})
		})
	}
}

// TestNextWhereNothingCanBeWritten: a database without room can be read. Next asks it once in a second, and gets the letter when there is room.
func TestNextWhereNothingCanBeWritten(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBranches(t, 1, nil)[0]
		b.person().send("later", "x")
		b.line.full.Store(5)
		start := time.Now()
		if l, took := b.next(), time.Since(start); string(l.Body) != "x" || took < 5*time.Second || took > 10*time.Second {
			t.Errorf("after %v: %q", took, l.Body)
		}
	})
}

// TestPollsHearOtherInstances: a post that another instance has made ends the wait soon. Until then, all who wait cost one look in a second.
func TestPollsHearOtherInstances(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		branches := newBranches(t, 2, nil)
		a, b := branches[0], branches[1]
		const clients, idle = 10, 30
		replies := make(chan time.Time, clients)
		people := make([]*person, clients)
		for i := range people {
			people[i] = a.person()
			go func() {
				if reply := people[i].poll(wire.Poll{Wait: 45}); bodies(reply.Posts) == "hello" {
					replies <- time.Now()
				}
			}()
		}
		synctest.Wait()
		before := a.line.heads.Load()
		time.Sleep(idle * time.Second)
		if looks := a.line.heads.Load() - before; looks > idle+1 {
			t.Errorf("%d looks at the store in %d s without a post", looks, idle)
		}
		for _, p := range people[1:] {
			posted := time.Now()
			if err := b.post(p, "hello"); err != nil {
				t.Fatal(err)
			}
			if took := (<-replies).Sub(posted); took > 2*time.Second {
				t.Errorf("a post of another instance arrives after %v", took)
			}
		}
		time.Sleep(mailbox.MaxWait)
		if len(replies) != 0 {
			t.Error("somebody has got a post for another one")
		}
		before = a.line.heads.Load()
		time.Sleep(time.Minute)
		if looks := a.line.heads.Load() - before; looks > 1 {
			t.Errorf("%d looks while nobody waits", looks)
		}
	})
}

// TestStoreIsOutOfReach: an instance that is cut off has no answer for a letter or a question, so that its client goes to another one.
func TestStoreIsOutOfReach(t *testing.T) {
	t.Parallel()
	refuse := func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
		if _, _, err := tx.Get(l.Body); err != nil {
			return errors.New("the app hides the reason")
		}
		return &mailbox.Refusal{Text: "no"}
	}
	var a *branch
	branches := newBranches(t, 2, func(c *mailbox.Config) {
		c.Topics["refused"] = mailbox.Topic{Handle: refuse}
		c.Topics["late"] = mailbox.Topic{Handle: func(ctx context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
			if a != nil {
				a.line.cut.Store(true)
			}
			return refuse(ctx, tx, l)
		}}
	})
	a = branches[0]
	for topic, want := range map[string]wire.Code{"echo": wire.OK, "later": wire.OK, "refused": wire.Refused, "late": wire.Refused} {
		p := a.person()
		h := p.next(topic)
		a.line.cut.Store(topic != "late")
		letter, _ := p.seal(h, wire.LetterInfo, p.front()+"x")
		var out bytes.Buffer
		if err := a.Deliver(t.Context(), bytes.NewReader(letter), &out); !errors.Is(err, mailbox.ErrUnavailable) || out.Len() > 0 {
			t.Errorf("%s: %v, and %d bytes of an answer", topic, err, out.Len())
		}
		letter, _ = p.seal(mail.NewHeading(wire.PollTopic), wire.PollInfo, "\xa1\x02\x50"+strings.Repeat("\x00", 16))
		if err := a.Poll(t.Context(), bytes.NewReader(letter), io.Discard); !errors.Is(err, mailbox.ErrUnavailable) {
			t.Errorf("%s: a question: %v", topic, err)
		}
		here := a
		a = nil
		if reply := p.at(branches[1]).deliver(h, "x"); reply.Code != want {
			t.Errorf("%s: at another instance: %+v", topic, reply)
		}
		here.line.cut.Store(false)
		if reply := p.at(here).deliver(h, "x"); want == wire.OK && reply.Code != wire.Duplicate || want == wire.Refused && reply.Code != wire.Void {
			t.Errorf("%s: again, when the store is back: %+v", topic, reply)
		}
		a = here
	}
}

// TestRefusedHereTakenThere: while one instance refuses a letter, another one takes it. Its sender is not told that nothing has happened.
func TestRefusedHereTakenThere(t *testing.T) {
	t.Parallel()
	first, taken := true, make(chan struct{})
	refusing := make(chan struct{})
	branches := newBranches(t, 2, func(c *mailbox.Config) {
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
	p := branches[0].person()
	h := p.next("moody")
	replies := make(chan *wire.Reply)
	go func() { replies <- p.deliver(h, "x") }()
	<-refusing
	q := *p
	if reply := q.at(branches[1]).deliver(h, "x"); reply.Code != wire.OK {
		t.Errorf("the second delivery: %+v", reply)
	}
	close(taken)
	if reply := <-replies; reply.Code != wire.Duplicate || reply.LastID != wire.ID(h.ID) || reply.LastVoid {
		t.Errorf("the first delivery: %+v", reply)
	}
}

// TestRefusalIsNotNoted: a letter is refused, and by then the store has no room to note that, or has forgotten that another instance took the letter.
// Its sender is not told that nothing has happened, nor that nothing will.
func TestRefusalIsNotNoted(t *testing.T) {
	t.Parallel()
	for name, forgotten := range map[string]bool{"no room": false, "forgotten": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			now, first := time.Unix(1_800_000_000, 0), true
			refusing, refuse := make(chan struct{}), make(chan struct{})
			branches := newBranches(t, 2, func(c *mailbox.Config) {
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
			p := branches[0].person()
			h := p.next("moody")
			replies := make(chan *wire.Reply)
			go func() { replies <- p.deliver(h, "x") }()
			<-refusing
			there := branches[1]
			if forgotten {
				q := *p
				if reply := q.at(there).deliver(h, "x"); reply.Code != wire.OK {
					t.Errorf("the second delivery: %+v", reply)
				}
				now = now.AddDate(0, 0, 9)
				there.now = now
			}
			there.person().send("moody", "a stranger's")
			close(refuse)
			if reply := <-replies; reply.Code != wire.Unknown {
				t.Errorf("the first delivery: %+v", reply)
			}
		})
	}
}

// TestOvertaken: when another instance commits first, what acts in the transaction runs again. A stream cannot be read again, and is not.
func TestOvertaken(t *testing.T) {
	t.Parallel()
	var b *branch
	runs, reads := 0, 0
	overtake := func(tx *mailbox.Tx, l *mailbox.Letter) error {
		if runs++; runs%2 == 1 {
			if err := b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("other"), []byte{byte(runs)}) }); err != nil {
				return err
			}
		}
		return errors.Join(note(t.Context(), tx, l), tx.Answer(l, fmt.Append(nil, "run ", runs)))
	}
	branches := newBranches(t, 2, func(c *mailbox.Config) {
		c.Topics["handled"] = mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error { return overtake(tx, l) }}
		c.Topics["streamed"] = mailbox.Topic{Stream: func(_ context.Context, l *mailbox.Letter, in io.Reader) (mailbox.Outcome, error) {
			reads++
			body, err := io.ReadAll(in)
			l.Body = body
			return mailbox.Outcome{Commit: func(tx *mailbox.Tx) error { return overtake(tx, l) }}, err
		}}
	})
	b = branches[1]
	p := branches[0].person()
	for i, topic := range []string{"handled", "streamed"} {
		if reply := p.send(topic, topic); runs != 2*(i+1) || bodies(reply.Posts) != fmt.Sprint("run ", runs) {
			t.Errorf("%s: %d runs, %+v", topic, runs, reply.Posts)
		}
	}
	if got := b.text(p); got != "handled streamed " || reads != 1 {
		t.Errorf("%q, after reading the stream %d times", got, reads)
	}
}

// TestRunAgainBeside: a run that was overtaken has changed something elsewhere, and the next one refuses the letter. Its sender is not told that
// nothing has happened.
func TestRunAgainBeside(t *testing.T) {
	t.Parallel()
	var b *branch
	changes := uint64(0)
	branches := newBranches(t, 2, func(c *mailbox.Config) {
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
	b = branches[1]
	for body, want := range map[string]wire.Code{"paid": wire.Unknown, "not paid": wire.Refused} {
		p := branches[0].person()
		if reply := p.deliver(p.next("last chair"), body); reply.Code != want || !reply.LastVoid {
			t.Errorf("%s: %+v", body, reply)
		}
		if err := b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Delete([]byte("sold")) }); err != nil {
			t.Fatal(err)
		}
	}
}

// TestOthersChangeBeside: what others have changed elsewhere, while the letter waited for its turn, is not from an earlier run.
func TestOthersChangeBeside(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var changes atomic.Uint64
		var b *branch
		branches := newBranches(t, 2, func(c *mailbox.Config) {
			c.Beside = changes.Load
			c.Topics["last chair"] = mailbox.Topic{Handle: func(_ context.Context, tx *mailbox.Tx, l *mailbox.Letter) error {
				if sold, err := tx.Has([]byte("sold")); err != nil || sold {
					return errors.Join(err, &mailbox.Refusal{Text: "sold out"})
				}
				return b.store.Update(t.Context(), func(tx *persist.Tx) error { return tx.Put([]byte("sold"), nil) })
			}}
		})
		a, replies := branches[0], make(chan *wire.Reply, 1)
		b = branches[1]
		p := a.person()
		if err := a.store.Update(t.Context(), func(*persist.Tx) error {
			go func() { replies <- p.deliver(p.next("last chair"), "x") }()
			synctest.Wait()
			changes.Add(1)
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if reply := <-replies; reply.Code != wire.Refused {
			t.Errorf("%+v", reply)
		}
	})
}

// TestNextBehindALongTransaction: an instance that had to wait for its store before it got a letter still gives signs of life, and keeps the letter.
func TestNextBehindALongTransaction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		branches := newBranches(t, 2, nil)
		a, b := branches[0], branches[1]
		a.person().send("later", "x")
		go func() {
			if err := a.store.Update(t.Context(), func(*persist.Tx) error { time.Sleep(3500 * time.Millisecond); return nil }); err != nil {
				t.Error(err)
			}
		}()
		synctest.Wait()
		l := a.next()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := b.Next(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("another instance gets the letter, too: %v", err)
		}
		if err := l.Acknowledge(t.Context(), nil); err != nil {
			t.Error(err)
		}
	})
}
