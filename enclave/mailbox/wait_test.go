package mailbox_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// The tests that wait run in the fake time of testing/synctest.

func TestPollsWaitForPosts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newOffice(t, nil)
		ada, bob := o.person(), o.person()
		start, replies := time.Now(), make(chan *wire.Reply, 1)
		go func() { replies <- ada.poll(wire.Poll{Wait: 30}) }()
		synctest.Wait()
		time.Sleep(10 * time.Second)
		if err := o.post(bob, "not for ada"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if len(replies) != 0 {
			t.Fatal("a post for somebody else ends the wait")
		}
		if err := o.post(ada, "hello"); err != nil {
			t.Fatal(err)
		}
		if reply := <-replies; bodies(reply.Posts) != "hello" || time.Since(start) != 10*time.Second {
			t.Errorf("after %v: %+v", time.Since(start), reply)
		}
		start = time.Now()
		if reply := o.person().poll(wire.Poll{Wait: 3600}); len(reply.Posts) != 0 || time.Since(start) != mailbox.MaxWait {
			t.Errorf("nothing came for %v: %+v", time.Since(start), reply)
		}
		start = time.Now()
		go func() { replies <- o.person().poll(wire.Poll{Wait: 30}) }()
		synctest.Wait()
		o.Close()
		<-replies
		if time.Since(start) != 0 {
			t.Errorf("Close left a poll waiting for %v", time.Since(start))
		}
	})
}

func TestNextWaitsForLetters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		o := newOffice(t, nil)
		letters := make(chan string, 2)
		for range 2 {
			go func() {
				if l, err := o.Next(t.Context()); err == nil {
					letters <- string(l.Body)
				}
			}()
		}
		synctest.Wait()
		o.person().send("later", "a")
		o.person().send("later", "b")
		if a, b := <-letters, <-letters; a+b != "ab" && a+b != "ba" {
			t.Errorf("%q and %q", a, b)
		}
	})
}

// film is an app that takes and sends what is larger than its memory.
type film struct {
	taken  int64
	closed bool
}

func (f *film) stream(_ context.Context, l *mailbox.Letter, contents io.Reader) (mailbox.Outcome, error) {
	first := make([]byte, 4)
	if _, err := io.ReadFull(contents, first); err != nil {
		return mailbox.Outcome{}, err
	}
	switch string(first) {
	case "skip":
		return mailbox.Outcome{}, nil
	case "deny":
		return mailbox.Outcome{}, &mailbox.Refusal{Text: "no films today"}
	}
	n, err := io.Copy(io.Discard, contents)
	if err != nil {
		return mailbox.Outcome{}, nil // an app that forgets errors
	}
	return mailbox.Outcome{
		Commit: func(tx *mailbox.Tx) error { f.taken = n + 4; return tx.Post(l.Sender, l.Topic, []byte("thanks")) },
		Answer: f,
	}, nil
}

func (f *film) Read([]byte) (int, error) { return 0, io.EOF }
func (f *film) Close() error             { f.closed = true; return nil }

func TestStreams(t *testing.T) {
	t.Parallel()
	f := new(film)
	o := newOffice(t, func(c *mailbox.Config) {
		c.Topics["film"] = mailbox.Topic{Stream: f.stream}
		c.Limits.Stream = 3 << 20
	})
	ada := o.person()
	long := strings.Repeat("film", 512<<10)
	if reply := ada.send("film", long); f.taken != int64(len(long)) || bodies(reply.Posts) != "thanks" || !f.closed {
		t.Errorf("%d bytes taken: %+v", f.taken, reply)
	}
	ada.last = ada.last.Next()
	if reply := ada.deliver(ada.last, "deny"+long); reply.Code != wire.Refused || reply.Last != 2 || !reply.LastVoid {
		t.Errorf("refused: %+v", reply)
	}
	ada.last = ada.last.Next()
	if reply := ada.deliver(ada.last, strings.Repeat("x", 3<<20+1)); reply.Code != wire.TooLarge {
		t.Errorf("too large: %+v", reply)
	}
	h := ada.last.Next()
	for _, begin := range []string{"film", "skip"} {
		letter, _ := ada.seal(h, wire.LetterInfo, ada.front()+begin+long)
		cut := letter[:4+32+20*(64<<10+16)]
		if err := o.Deliver(t.Context(), bytes.NewReader(cut), io.Discard); !errors.Is(err, mail.ErrCut) {
			t.Errorf("%s: a stream that was cut off: %v", begin, err)
		}
	}
	ada.send("film", "skip"+long)
}
