package client

import (
	"bytes"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// A response is done if its number is at most the state's mark, or is listed separately.
func TestIsDone(t *testing.T) {
	t.Parallel()
	s := &state{Post: postMark{Number: 3}, Done: []postMark{{Number: 5}}}
	for number, want := range map[uint64]bool{0: true, 3: true, 4: false, 5: true, 6: false} {
		if got := s.isDone(number); got != want {
			t.Errorf("isDone(%d) = %t, want %t", number, got, want)
		}
	}
}

// The client accepts that a mailbox has forgotten it only if, by its own clock, it was idle for the period that the mailbox
// states. A mailbox of the first software release states no period, so that check does not apply.
func TestMayHaveForgotten(t *testing.T) {
	t.Parallel()
	const day = 24 * 60 * 60
	c := &Client{cfg: Config{Clock: func() time.Time { return time.Unix(100*day, 0) }}}
	for _, tc := range []struct {
		name        string
		reply       wire.Reply
		from, since int64 // when the mailbox's record was created, and when the client last knew that it existed
		want        bool
	}{
		{"silent for long", wire.Reply{Forgotten: 93 * day, Idle: 7 * day}, 92 * day, 92 * day, true},
		{"silent for as long as the mailbox remembers", wire.Reply{Forgotten: 94 * day, Idle: 7 * day}, 93 * day, 93 * day, true},
		{"there lately", wire.Reply{Forgotten: 1000 * day, Idle: 7 * day}, 99 * day, 99 * day, false},
		{"an old post that came lately", wire.Reply{Forgotten: 93 * day, Idle: 7 * day}, 92 * day, 99 * day, false},
		{"nothing was forgotten", wire.Reply{Idle: 7 * day}, 1 * day, 1 * day, false},
		{"the first release", wire.Reply{Forgotten: 100 * day}, 99 * day, 99 * day, true},
		{"the first release, which remembers", wire.Reply{Forgotten: 99 * day}, 99 * day, 99 * day, false},
	} {
		if got := c.mayHaveForgotten(&tc.reply, tc.from, tc.since); got != tc.want {
			t.Errorf("%s: mayHaveForgotten = %t, want %t", tc.name, got, tc.want)
		}
	}
}

// FuzzState checks that each state that parses has a stable encoding.
func FuzzState(f *testing.F) {
	sender, err := mail.NewRandomSender()
	if err != nil {
		f.Fatal(err)
	}
	first, err := readState(nil, sender.Key())
	if err != nil {
		f.Fatal(err)
	}
	first.Topics["a topic"] = letterRecord{Sequence: 2, ID: id{1}, Previous: id{2}, Open: true}
	first.Done = []postMark{{3, id{3}, 5, 6}}
	raw, err := first.marshal()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(raw)
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := readState(raw, sender.Key())
		if err != nil {
			return
		}
		s.markDone(postMark{s.Post.Number + 1, id{}, 0, 0})
		once, err := s.marshal()
		if err != nil {
			t.Fatal(err)
		}
		again, err := readState(once, sender.Key())
		if err != nil {
			t.Fatalf("%s: %v", once, err)
		}
		if twice, err := again.marshal(); err != nil || !bytes.Equal(once, twice) {
			t.Fatalf("the state changed in a round trip from\n%s\nto\n%s\nerror: %v", once, twice, err)
		}
	})
}
