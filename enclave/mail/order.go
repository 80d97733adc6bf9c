package mail

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/framing"
)

// What an Order refuses; match with errors.Is. Beside them there is ErrSender.
var (
	// ErrDuplicate: a letter with this number has been accepted.
	ErrDuplicate = errors.New("mail: the message was already accepted")
	// ErrGap: letters before this one are missing: lost, held back, or accepted by a receiver whose state was put back.
	ErrGap = errors.New("mail: earlier messages are missing")
	// ErrForked: sender and receiver remember different letters with the number before, or with this one. One of them was put
	// back to an older state, or the sender runs twice.
	ErrForked = errors.New("mail: sender and receiver have different message histories")
	// ErrVoid: the letter was refused, or given up by its sender. It is not taken any more.
	ErrVoid = errors.New("mail: the message was already refused or abandoned")
	// ErrTopic: the receiver takes no letters on this topic.
	ErrTopic = errors.New("mail: no such topic")
)

// OrderError is the refusal of a genuine letter, or answer, that is not the next one.
type OrderError struct {
	Sender SenderKey // zero for an answer
	Topic  string    // empty for an answer
	Got    uint64
	Want   uint64
	Err    error // ErrDuplicate, ErrVoid, ErrGap or ErrForked
}

// Error implements error.
func (e *OrderError) Error() string {
	if e.Topic == "" {
		return fmt.Sprintf("%v: received response %d, expected %d", e.Err, e.Got, e.Want)
	}
	return fmt.Sprintf("%v: received message %d on %q, expected %d", e.Err, e.Got, e.Topic, e.Want)
}

// Unwrap returns the kind of refusal.
func (e *OrderError) Unwrap() error { return e.Err }

// Table is where an Order keeps its state. A *persist.Tx is one: the order is then part of the transaction that acts on the
// letter.
type Table interface {
	Get(key []byte) (value []byte, ok bool, err error)
	Put(key, value []byte) error
}

// Order makes sure that letters are taken once and one after another, for each sender and topic. Its state is all in a Table.
type Order struct {
	// Prefix begins the keys in the table, which have 32 bytes more.
	Prefix []byte
	// Topics are those that letters are taken on; nil means all.
	Topics []string
	// Senders says whose letters are taken; nil means everybody's.
	Senders func(SenderKey) bool
}

// Taken is the last letter of a sender on a topic whose place is taken. The zero Taken is none.
type Taken struct {
	Sequence uint64
	ID       LetterID
	// Void says that the letter has its place and nothing else: it was refused, or given up.
	Void bool
}

// Accept takes a letter whose contents were read to the end, or returns why it is not the next one. Then nothing has changed.
func (o *Order) Accept(t Table, l *Letter) error {
	if err := o.Check(t, l); err != nil {
		return err
	}
	return o.put(t, l.Sender, l.Topic, Taken{l.Sequence, l.ID, false})
}

// Check says whether Accept would take a letter now, and changes nothing. It spares reading the contents of one that is refused.
func (o *Order) Check(t Table, l *Letter) error {
	if l == nil || l.Sender == (SenderKey{}) {
		return fmt.Errorf("%w: the message was not decrypted", ErrSender)
	}
	return o.next(t, l.Sender, &l.Heading)
}

// Void gives the place of a letter away, so that it is refused whenever it comes: when its receiver has refused it, and its
// sender must be able to rely on that, or when its sender does not want it any more. A letter that has its place is an error as
// from Accept.
func (o *Order) Void(t Table, from SenderKey, h Heading) error {
	if err := h.check(); err != nil {
		return err
	}
	if err := o.next(t, from, &h); err != nil {
		return err
	}
	return o.put(t, from, h.Topic, Taken{h.Sequence, h.ID, true})
}

// next returns why a letter is not the next one.
func (o *Order) next(t Table, from SenderKey, h *Heading) error {
	if o.Topics != nil && !slices.Contains(o.Topics, h.Topic) {
		return fmt.Errorf("%w: %q", ErrTopic, h.Topic)
	}
	if o.Senders != nil && !o.Senders(from) {
		return fmt.Errorf("%w: this receiver does not accept messages from %v", ErrSender, from)
	}
	last, err := o.Last(t, from, h.Topic)
	if err != nil {
		return err
	}
	var why error
	switch {
	case h.Sequence == last.Sequence && h.ID != last.ID:
		why = ErrForked
	case h.Sequence == last.Sequence && last.Void:
		why = ErrVoid
	case h.Sequence <= last.Sequence:
		why = ErrDuplicate
	case h.Sequence != last.Sequence+1:
		why = ErrGap
	case h.Previous != last.ID:
		why = ErrForked
	default:
		return nil
	}
	return &OrderError{Sender: from, Topic: h.Topic, Got: h.Sequence, Want: last.Sequence + 1, Err: why}
}

// Last returns the last letter of a sender on a topic whose place is taken.
func (o *Order) Last(t Table, from SenderKey, topic string) (last Taken, err error) {
	state, ok, err := t.Get(o.Key(from, topic))
	if err != nil || !ok {
		return last, err
	}
	if len(state) != 1+8+len(last.ID) || state[0] > 1 {
		return last, fmt.Errorf("%w: the stored ordering state of topic %q is invalid", ErrFormat, topic)
	}
	return Taken{binary.BigEndian.Uint64(state[1:]), LetterID(state[9:]), state[0] == 1}, nil
}

func (o *Order) put(t Table, from SenderKey, topic string, last Taken) error {
	state := []byte{0}
	if last.Void {
		state[0] = 1
	}
	state = binary.BigEndian.AppendUint64(state, last.Sequence)
	return t.Put(o.Key(from, topic), append(state, last.ID[:]...))
}

// Key returns the key in the table under which the state of a sender on a topic is. Who deletes it forgets which letters were
// taken, and has to refuse them by other means.
func (o *Order) Key(from SenderKey, topic string) []byte {
	h := sha256.Sum256(framing.Fields("claviger/mail/order/v2", []byte(from.raw), []byte(topic)))
	return append(slices.Clone(o.Prefix), h[:]...)
}
