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
		o := newTestApp(t, nil)
		ada, bob := o.newSender(), o.newSender()
		start, replies := time.Now(), make(chan *wire.Reply, 1)
		go func() { replies <- ada.sendPoll(wire.Poll{Wait: 30}) }()
		synctest.Wait()
		time.Sleep(10 * time.Second)
		if err := o.postTo(bob, "not for ada"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if len(replies) != 0 {
			t.Fatal("a response for another client ended the wait")
		}
		if err := o.postTo(ada, "hello"); err != nil {
			t.Fatal(err)
		}
		if reply := <-replies; joinBodies(reply.Posts) != "hello" || time.Since(start) != 10*time.Second {
			t.Errorf("after %v: %+v", time.Since(start), reply)
		}
		start = time.Now()
		if reply := o.newSender().sendPoll(wire.Poll{Wait: 3600}); len(reply.Posts) != 0 || time.Since(start) != mailbox.MaxWait {
			t.Errorf("nothing came for %v: %+v", time.Since(start), reply)
		}
		start = time.Now()
		go func() { replies <- o.newSender().sendPoll(wire.Poll{Wait: 30}) }()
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
		o := newTestApp(t, nil)
		letters := make(chan string, 2)
		for range 2 {
			go func() {
				if l, err := o.Next(t.Context()); err == nil {
					letters <- string(l.Body)
				}
			}()
		}
		synctest.Wait()
		o.newSender().mustSend("later", "a")
		o.newSender().mustSend("later", "b")
		if a, b := <-letters, <-letters; a+b != "ab" && a+b != "ba" {
			t.Errorf("%q and %q", a, b)
		}
	})
}

// streamingApp handles messages as streams. If the body begins with "skip", it accepts without reading on, and with "deny" it refuses.
// Otherwise it counts the bytes.
type streamingApp struct {
	taken  int64
	closed bool
}

func (f *streamingApp) handleStream(_ context.Context, l *mailbox.Letter, contents io.Reader) (mailbox.Outcome, error) {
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
		return mailbox.Outcome{}, nil // the handler ignores the error, so the mailbox must notice it
	}
	return mailbox.Outcome{
		Commit: func(tx *mailbox.Tx) error { f.taken = n + 4; return tx.Post(l.Sender, l.Topic, []byte("thanks")) },
		Answer: f,
	}, nil
}

func (f *streamingApp) Read([]byte) (int, error) { return 0, io.EOF }
func (f *streamingApp) Close() error             { f.closed = true; return nil }

func TestStreams(t *testing.T) {
	t.Parallel()
	f := new(streamingApp)
	o := newTestApp(t, func(c *mailbox.Config) {
		c.Topics["film"] = mailbox.Topic{Stream: f.handleStream}
		c.Limits.Stream = 3 << 20
	})
	ada := o.newSender()
	long := strings.Repeat("film", 512<<10)
	if reply := ada.mustSend("film", long); f.taken != int64(len(long)) || joinBodies(reply.Posts) != "thanks" || !f.closed {
		t.Errorf("%d bytes taken: %+v", f.taken, reply)
	}
	ada.last = ada.last.Next()
	if reply := ada.deliverMessage(ada.last, "deny"+long); reply.Code != wire.Refused || reply.Last != 2 || !reply.LastVoid {
		t.Errorf("refused: %+v", reply)
	}
	ada.last = ada.last.Next()
	if reply := ada.deliverMessage(ada.last, strings.Repeat("x", 3<<20+1)); reply.Code != wire.TooLarge {
		t.Errorf("too large: %+v", reply)
	}
	h := ada.last.Next()
	for _, begin := range []string{"film", "skip"} {
		letter, _ := ada.sealMessage(h, wire.LetterInfo, ada.encodeFront()+begin+long)
		cut := letter[:4+32+20*(64<<10+16)] // the header, the encapsulated key, and 20 whole chunks
		if err := o.Deliver(t.Context(), bytes.NewReader(cut), io.Discard); !errors.Is(err, mail.ErrCut) {
			t.Errorf("%s: a stream that was cut off: %v", begin, err)
		}
	}
	ada.mustSend("film", "skip"+long)
}
