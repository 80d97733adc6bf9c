package mail

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"pgregory.net/rapid"
)

// table is an in-memory Table. An app would use a transaction of enclave/persist.
type table map[string][]byte

func (t table) Get(key []byte) ([]byte, bool, error) { v, ok := t[string(key)]; return v, ok, nil }
func (t table) Put(key, value []byte) error          { t[string(key)] = bytes.Clone(value); return nil }

// TestOrder checks the error for each way in which a host can reorder, replay or drop genuine messages.
func TestOrder(t *testing.T) {
	t.Parallel()
	id, ada, bob := identityOf(t, X25519), newTestSender(t), newTestSender(t)
	o, state := Order{Prefix: []byte("p/"), Topics: []string{"a", "b"}, Senders: func(k SenderKey) bool { return k == ada.Key() || k == bob.Key() }}, table{}
	first := NewHeading("a")
	second := first.Next()
	twin := first.Next()
	third := second.Next()
	for _, step := range []struct {
		name string
		from *Sender
		h    Heading
		want error
	}{
		{"reordered", ada, second, ErrGap}, {"first", ada, first, nil}, {"replayed", ada, first, ErrDuplicate}, {"dropped before it", ada, third, ErrGap},
		{"another sender has an order of its own", bob, second, ErrGap}, {"another topic too", ada, Heading{Topic: "b", Sequence: 2, ID: LetterID{1}, Previous: first.ID}, ErrGap},
		{"second", ada, second, nil}, {"another second", ada, twin, ErrForked}, {"after another second", ada, twin.Next(), ErrForked},
		{"an old one", ada, first, ErrDuplicate}, {"no topic", ada, NewHeading("c"), ErrTopic}, {"another sender", newTestSender(t), first, ErrSender},
		{"bob's first", bob, NewHeading("a"), nil}, {"third", ada, third, nil},
	} {
		letter, _ := letterOf(t, step.from, id, step.h, "")
		l, _, err := openLetter(id, letter)
		if err != nil {
			t.Fatal(err)
		}
		before := fmt.Sprint(state)
		if err := o.Accept(state, l); !errors.Is(err, step.want) {
			t.Errorf("%s: %v, want %v", step.name, err, step.want)
		}
		if step.want != nil && fmt.Sprint(state) != before {
			t.Errorf("%s: a refused message has changed the state", step.name)
		}
	}
	lost := third.Next()
	if err := o.Void(state, ada.Key(), lost); err != nil {
		t.Fatal(err)
	}
	if err := o.Void(state, ada.Key(), lost); !errors.Is(err, ErrVoid) {
		t.Errorf("given up twice: %v", err)
	}
	if last, err := o.Last(state, ada.Key(), "a"); err != nil || last != (Taken{4, lost.ID, true}) {
		t.Errorf("Last = %+v, %v; want the voided message 4", last, err)
	}
	for key := range state {
		state[key] = state[key][1:]
	}
	if _, err := o.Last(state, ada.Key(), "a"); !errors.Is(err, ErrFormat) {
		t.Errorf("a damaged state: %v", err)
	}
	if err := o.Accept(state, new(Letter)); !errors.Is(err, ErrSender) {
		t.Errorf("a message that was not opened: %v", err)
	}
}

// For any sequence of deliveries, each message is accepted at most once, and in order.
func TestOrderOfAnyDeliveries(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		headings := []Heading{NewHeading("a")}
		for range 9 {
			headings = append(headings, headings[len(headings)-1].Next())
		}
		o, state, taken := Order{}, table{}, 0
		for range rapid.IntRange(0, 60).Draw(t, "deliveries") {
			i := rapid.IntRange(0, 9).Draw(t, "letter")
			err := o.Accept(state, &Letter{Heading: headings[i], Sender: SenderKey{"x"}})
			if (err == nil) != (i == taken) {
				t.Fatalf("message %d after %d: %v", i+1, taken, err)
			}
			if err == nil {
				taken++
			}
		}
	})
}

func FuzzOpenLetter(f *testing.F) {
	id, from := identityOf(f, X25519), newTestSender(f)
	letter, _ := letterOf(f, from, id, NewHeading("seed"), "seed")
	f.Add(letter)
	long, _ := letterOf(f, from, id, NewHeading("seed"), string(make([]byte, 100_000)))
	f.Add(long[:len(long)-1]) // the heading opens, but the body does not
	f.Add([]byte{letterVersion, byte(X25519), 0, 0})
	f.Fuzz(func(t *testing.T, raw []byte) {
		l, body, err := openLetter(id, raw)
		if (l == nil) != (err != nil) || (err != nil && body != nil) {
			t.Fatalf("openLetter = %v, %q, %v; want either a message or an error", l, body, err)
		}
		if err == nil && !bytes.Equal(raw, letter) {
			t.Fatal("a second encoding of one message opens")
		}
	})
}

func valueOrPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func FuzzStoredAddresses(f *testing.F) {
	id, from := identityOf(f, X25519), newTestSender(f)
	letter, answers := letterOf(f, from, id, NewHeading("seed"), "")
	l, _, err := openLetter(id, letter)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(l.ReturnAddress().Bytes())
	f.Add(valueOrPanic(answers.Bytes()))
	f.Fuzz(func(t *testing.T, raw []byte) {
		if r, err := ParseReturnAddress(raw); err == nil && !bytes.Equal(r.Bytes(), raw) {
			t.Fatal("a return address has two encodings")
		}
		if a, err := ParseAnswers(raw); err == nil && !bytes.Equal(valueOrPanic(a.Bytes()), raw) {
			t.Fatal("an opener has two encodings")
		}
	})
}
