package client

import (
	"bytes"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// TestIsDone: a client acts on no post twice, and on every post once.
func TestIsDone(t *testing.T) {
	t.Parallel()
	s := &state{Post: postMark{Number: 3}, Done: []postMark{{Number: 5}}}
	for number, want := range map[uint64]bool{0: true, 3: true, 4: false, 5: true, 6: false} {
		if got := s.isDone(number); got != want {
			t.Errorf("post %d was acted on: %t", number, got)
		}
	}
}

// TestMayHaveForgotten: a mailbox that says for how long it forgets nobody is believed as far as this clock agrees, and one of the first
// release, which does not say it, as ever.
func TestMayHaveForgotten(t *testing.T) {
	t.Parallel()
	const day = 24 * 60 * 60
	c := &Client{cfg: Config{Clock: func() time.Time { return time.Unix(100*day, 0) }}}
	for _, tc := range []struct {
		name        string
		reply       wire.Reply
		from, since int64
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
			t.Errorf("%s: %t", tc.name, got)
		}
	}
}

// FuzzState reads states that somebody has edited: what is taken is written again as it is understood.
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
			t.Fatalf("%s\n%s\n%v", once, twice, err)
		}
	})
}
