package mailbox_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

func (o *testApp) postTo(to *testSender, body string) error {
	return o.Update(o.t.Context(), func(tx *mailbox.Tx) error { return tx.Post(to.Key(), "news", []byte(body)) })
}

func TestPostsAreKeptUntilTheyAreFetched(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	ada, bob := o.newSender(), o.newSender()
	for _, body := range []string{"1", "2", strings.Repeat("x", 1<<20), "4"} {
		if err := o.postTo(ada, body); err != nil {
			t.Fatal(err)
		}
	}
	if reply := bob.sendPoll(wire.Poll{}); len(reply.Posts) != 0 {
		t.Errorf("bob gets ada's posts: %+v", reply)
	}
	reply := ada.sendPoll(wire.Poll{})
	if joinBodies(reply.Posts) != "1 2" {
		t.Fatalf("a batch: %d posts", len(reply.Posts))
	}
	if again := ada.sendPoll(wire.Poll{}); joinBodies(again.Posts) != "1 2" {
		t.Errorf("an answer that was lost: %d posts", len(again.Posts))
	}
	two := reply.Posts[1]
	reply = ada.sendPoll(wire.Poll{After: 2, AfterID: two.ID})
	if len(reply.Posts) != 1 || len(reply.Posts[0].Body) != 1<<20 {
		t.Errorf("a large post: %d posts", len(reply.Posts))
	}
	if reply = ada.sendPoll(wire.Poll{After: 3, AfterID: reply.Posts[0].ID}); joinBodies(reply.Posts) != "4" || reply.Posts[0].Number != 4 {
		t.Errorf("the last one: %+v", reply)
	}
	// A client with an older position is told which responses were dropped.
	if reply = ada.sendPoll(wire.Poll{After: 2, AfterID: two.ID}); reply.Dropped != 3 || joinBodies(reply.Posts) != "4" {
		t.Errorf("after what is gone: %+v", reply)
	}
	if n := o.countKeys(); n != 6 { // totals, an outbox and its day, a post with its contents and its expiry
		t.Errorf("%d keys are left for one post", n)
	}
}

// countKeys counts the mailbox's keys in the store.
func (o *testApp) countKeys() (n int) {
	o.t.Helper()
	if err := o.store.View(o.t.Context(), func(tx *persist.Tx) error {
		for range tx.Keys([]byte("mailbox/")) {
			n++
		}
		return nil
	}); err != nil {
		o.t.Fatal(err)
	}
	return n
}

func TestPostsExpireAndAreBounded(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, func(c *mailbox.Config) {
		c.Limits = mailbox.Limits{Posts: 3, PostBytes: 10_000, AllPostBytes: 15_000, Keep: time.Hour}
	})
	ada, bob := o.newSender(), o.newSender()
	for _, body := range []string{"1", "2", "3"} {
		if err := o.postTo(ada, body); err != nil {
			t.Fatal(err)
		}
	}
	if err := o.postTo(ada, "4"); !errors.Is(err, mailbox.ErrFull) {
		t.Errorf("a fourth post: %v", err)
	}
	if err := o.postTo(bob, strings.Repeat("x", 10_001)); !errors.Is(err, mailbox.ErrFull) {
		t.Errorf("a large post: %v", err)
	}
	if err := o.postTo(bob, strings.Repeat("x", 10_000)); err != nil {
		t.Error(err)
	}
	if err := o.postTo(o.newSender(), strings.Repeat("x", 5000)); !errors.Is(err, mailbox.ErrFull) {
		t.Errorf("more than all may have: %v", err)
	}
	o.now = o.now.Add(time.Hour)
	if reply := ada.sendPoll(wire.Poll{}); len(reply.Posts) != 0 || reply.Dropped != 3 {
		t.Errorf("posts that have expired: %+v", reply)
	}
	if err := o.postTo(ada, "4"); err != nil {
		t.Errorf("a post after others have expired: %v", err)
	}
	reply := ada.sendPoll(wire.Poll{})
	if joinBodies(reply.Posts) != "4" || reply.Dropped != 3 || reply.Posts[0].Number != 4 {
		t.Errorf("poll = %+v, want only response 4, and 3 dropped", reply)
	}
	// The host sets the clock back: the next post expires before the one in front of it.
	o.now = o.now.Add(-30 * time.Minute)
	if err := o.postTo(ada, "5"); err != nil {
		t.Fatal(err)
	}
	o.now = o.now.Add(time.Hour)
	if err := o.postTo(ada, "6"); err != nil {
		t.Fatal(err)
	}
	if reply := ada.sendPoll(wire.Poll{}); joinBodies(reply.Posts) != "6" || reply.Dropped != 5 {
		t.Errorf("after the clock went back: %+v", reply)
	}
}

// Post needs a recipient, and a topic of at most mail.MaxTopic bytes.
func TestInvalidPostsAreRefused(t *testing.T) {
	t.Parallel()
	o := newTestApp(t, nil)
	ada := o.newSender()
	for _, c := range []struct {
		to    mail.SenderKey
		topic string
		good  bool
	}{
		{ada.Key(), strings.Repeat("t", mail.MaxTopic), true}, {ada.Key(), strings.Repeat("t", mail.MaxTopic+1), false}, {mail.SenderKey{}, "news", false},
	} {
		err := o.Update(t.Context(), func(tx *mailbox.Tx) error { return tx.Post(c.to, c.topic, nil) })
		if (c.good && err != nil) || (!c.good && !errors.Is(err, mailbox.ErrConfig)) {
			t.Errorf("a topic of %d bytes: %v", len(c.topic), err)
		}
	}
}

func TestMissingPostDiffersFromUnreadablePost(t *testing.T) {
	t.Parallel()
	for want, damage := range map[string]func(tx *persist.Tx, key []byte) error{
		"outgoing message 1 is missing": (*persist.Tx).Delete,
		"reading outgoing message 1":    func(tx *persist.Tx, key []byte) error { return tx.Put(key, []byte{0xff}) },
	} {
		o := newTestApp(t, nil)
		ada := o.newSender()
		if err := o.postTo(ada, ""); err != nil {
			t.Fatal(err)
		}
		err := o.store.Update(t.Context(), func(tx *persist.Tx) error {
			var record []byte // the last key, because the post has no contents
			for key := range tx.Keys([]byte("mailbox/post/")) {
				record = key
			}
			return damage(tx, record)
		})
		if err != nil {
			t.Fatal(err)
		}

		o.now = o.now.AddDate(0, 1, 0) // the next post deletes the expired one
		err = o.postTo(ada, "")
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "%!") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
