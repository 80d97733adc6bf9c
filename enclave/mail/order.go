package mail

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/framing"
)

// Errors with which an [Order] refuses a letter, which is a message with an authenticated sender and a sequence number. Match
// them with errors.Is. An Order can also return ErrSender.
var (
	// ErrDuplicate means that a letter with this sequence number has already been accepted.
	ErrDuplicate = errors.New("mail: the message was already accepted")
	// ErrGap means that earlier letters are missing. They were lost or withheld, or the receiver accepted them and its
	// state was then rolled back.
	ErrGap = errors.New("mail: earlier messages are missing")
	// ErrForked means that sender and receiver know different letters under this sequence number or the previous one.
	// Either the sender or the receiver was rolled back, or two instances of the sender are running.
	ErrForked = errors.New("mail: sender and receiver have different message histories")
	// ErrVoid means that the receiver has already refused the letter, or its sender has abandoned it. It will never be
	// accepted.
	ErrVoid = errors.New("mail: the message was already refused or abandoned")
	// ErrTopic means that the receiver accepts no letters on this topic.
	ErrTopic = errors.New("mail: no such topic")
)

// OrderError reports an authentic letter or answer that is not the next one in its sequence.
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

// Table stores the state of an Order. *persist.Tx implements it, so the state can be updated in the transaction that acts on
// the letter.
type Table interface {
	Get(key []byte) (value []byte, ok bool, err error)
	Put(key, value []byte) error
}

// Order ensures that the letters of each sender on each topic are accepted at most once, and in sequence. It keeps all its
// state in a Table.
type Order struct {
	// Prefix is the beginning of the Order's keys in the table. 32 more bytes follow it.
	Prefix []byte
	// Topics lists the topics on which letters are accepted. Nil allows all topics.
	Topics []string
	// Senders reports whether a sender's letters are accepted. Nil allows all senders.
	Senders func(SenderKey) bool
}

// Taken identifies the last letter of a sender on a topic that has used up its sequence number. The zero value means that
// there is none.
type Taken struct {
	Sequence uint64
	ID       LetterID
	// Void is true if the letter was refused or abandoned, so that it used up its number without being accepted.
	Void bool
}

// Accept records that a letter has been accepted. Call it only after reading the letter's contents to their end. If the
// letter is not the next one, Accept returns the reason and changes nothing.
func (o *Order) Accept(t Table, l *Letter) error {
	if err := o.Check(t, l); err != nil {
		return err
	}
	return o.storeLast(t, l.Sender, l.Topic, Taken{Sequence: l.Sequence, ID: l.ID})
}

// Check returns the error that Accept would return now, but changes nothing. It lets the receiver refuse a letter without
// reading its contents.
func (o *Order) Check(t Table, l *Letter) error {
	if l == nil || l.Sender == (SenderKey{}) {
		return fmt.Errorf("%w: the message was not decrypted", ErrSender)
	}
	return o.checkNext(t, l.Sender, &l.Heading)
}

// Void uses up a letter's sequence number without accepting the letter, so that it is refused whenever it arrives. Call it
// when the receiver has refused the letter and the sender must be able to rely on that, or when the sender has abandoned it.
// If the letter is not the next one, Void returns the same error as Accept.
func (o *Order) Void(t Table, from SenderKey, h Heading) error {
	if err := h.validate(); err != nil {
		return err
	}
	if err := o.checkNext(t, from, &h); err != nil {
		return err
	}
	return o.storeLast(t, from, h.Topic, Taken{Sequence: h.Sequence, ID: h.ID, Void: true})
}

// checkNext returns nil if the topic and the sender are allowed, and h is the heading of the sender's next letter.
func (o *Order) checkNext(t Table, from SenderKey, h *Heading) error {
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
	var reason error
	switch {
	case h.Sequence == last.Sequence && h.ID != last.ID:
		reason = ErrForked
	case h.Sequence == last.Sequence && last.Void:
		reason = ErrVoid
	case h.Sequence <= last.Sequence:
		reason = ErrDuplicate
	case h.Sequence != last.Sequence+1:
		reason = ErrGap
	case h.Previous != last.ID:
		reason = ErrForked
	default:
		return nil
	}
	return &OrderError{Sender: from, Topic: h.Topic, Got: h.Sequence, Want: last.Sequence + 1, Err: reason}
}

// Last returns the last letter of a sender on a topic that was accepted or voided.
func (o *Order) Last(t Table, from SenderKey, topic string) (last Taken, err error) {
	state, ok, err := t.Get(o.Key(from, topic))
	if err != nil || !ok {
		return last, err
	}
	// The state is the void flag (1 byte, 0 or 1), the sequence number (8 bytes) and the ID.
	if len(state) != 1+8+len(last.ID) || state[0] > 1 {
		return last, fmt.Errorf("%w: the stored ordering state of topic %q is invalid", ErrFormat, topic)
	}
	return Taken{Sequence: binary.BigEndian.Uint64(state[1:]), ID: LetterID(state[9:]), Void: state[0] == 1}, nil
}

// storeLast stores the state that Last reads: the void flag (1 byte), the sequence number (8) and the ID (16).
func (o *Order) storeLast(t Table, from SenderKey, topic string, last Taken) error {
	state := []byte{0}
	if last.Void {
		state[0] = 1
	}
	state = binary.BigEndian.AppendUint64(state, last.Sequence)
	return t.Put(o.Key(from, topic), append(state, last.ID[:]...))
}

// Key returns the table key that holds the state of a sender on a topic. Deleting that key erases which letters were
// accepted, so the caller must then prevent their replay by other means.
func (o *Order) Key(from SenderKey, topic string) []byte {
	h := sha256.Sum256(framing.Fields("claviger/mail/order/v2", []byte(from.raw), []byte(topic)))
	return append(slices.Clone(o.Prefix), h[:]...)
}
