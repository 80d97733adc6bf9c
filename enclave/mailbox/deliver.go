package mailbox

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Deliver takes a letter from any transport and writes a sealed answer for its sender, refusals included. An error means that
// there is none: the letter did not open, or reading or writing failed. What the letter asked for may have happened then; its
// sender finds out by sending it again.
func (b *Box) Deliver(ctx context.Context, in io.Reader, out io.Writer) error {
	if b.closed() {
		return ErrClosed
	}
	sealed := &bounded{in: in, left: sealedSize(b.cfg.Limits.Letter)}
	letter, err := b.open(ctx, sealed, wire.LetterInfo)
	if err != nil {
		return err
	}
	l := &arrival{Letter: letter.Letter, use: letter.use}
	if b.cfg.Topics[l.Topic].Stream != nil {
		sealed.left += sealedSize(b.cfg.Limits.Stream)
	}
	tx, stream, err := b.take(ctx, l)
	if closer, ok := stream.(io.Closer); ok {
		defer closer.Close()
	}
	if errors.Is(err, errRead) || errors.Is(err, errOlderKey) || (err != nil && ctx.Err() != nil) { // the sender gets no sealed answer
		return err
	}
	if err != nil {
		reply, err := b.refuse(ctx, l, err)
		if err != nil {
			return err
		}
		if l.use != nil && !l.use.known {
			_ = l.use.check(ctx) // a refusal makes its sender known too; it stands even if the record cannot be written
		}
		return b.answer(letter, reply, nil, out)
	}
	reply := &wire.Reply{Last: l.Sequence, LastID: wire.ID(l.ID), Posts: tx.answersTo(l.Sender)}
	return b.answer(letter, reply, stream, out)
}

// arrival is a letter that is being delivered.
type arrival struct {
	*mail.Letter
	use    *keyUse
	front  wire.Front
	acted  bool   // one of the app's functions has run
	beside uint64 // what Config.Beside said before that
	twice  bool   // it ran again, after a run that has changed something beside the transaction
}

// sealedSize is how many bytes a letter with so many may have on its way: padding at most doubles it, and small ones may all be
// padded to a common size.
func sealedSize(contents int64) int64 { return 2*contents + 1<<20 }

// errOutdated answers what a later client may have said.
var errOutdated = &Refusal{Text: "this mailbox does not support the client's protocol: ask the app's operator to update it"}

var errRead = errors.New("mailbox: the message was not received intact")

// readError marks what nobody can answer: the letter did not arrive whole and genuine.
func readError(err error) error {
	if errors.Is(err, mail.ErrTooLarge) {
		return err
	}
	return fmt.Errorf("%w: %w", errRead, err)
}

// appError is one of the app's functions. Whatever it wraps, it says nothing about the letter's place.
type appError struct{ error }

func (e appError) Unwrap() error { return e.error }

// run runs one of the app's functions for a letter.
func (b *Box) run(l *arrival, function func() error) error {
	if !l.acted {
		l.acted, l.beside = true, b.cfg.Beside()
	}
	return guarded(function)
}

// take reads a letter and acts on it. The stream is the app's answer to one that was streamed.
func (b *Box) take(ctx context.Context, l *arrival) (tx *Tx, stream io.Reader, err error) {
	// What would be refused anyway is not read.
	if err := b.cfg.Store.View(ctx, func(tx *persist.Tx) error { return b.order.Check(tx, l.Letter) }); err != nil {
		return nil, nil, err
	}
	front, err := wire.ReadFront(l)
	if errors.Is(err, wire.ErrMessage) {
		return nil, nil, errOutdated
	}
	if err != nil {
		return nil, nil, readError(err)
	}
	l.front = *front
	topic := b.cfg.Topics[l.Topic]
	if topic.Stream != nil {
		return b.takeStream(ctx, l, topic)
	}
	body, free, err := b.contents(l)
	defer free()
	if err != nil {
		return nil, nil, readError(err)
	}
	letter := &Letter{Heading: l.Heading, Sender: l.Sender, Body: body, Received: b.cfg.Clock()}
	tx, err = b.accept(ctx, l, topic.Grouped || topic.Handle == nil, func(tx *Tx) error {
		if topic.Handle == nil {
			return tx.enqueue(letter)
		}
		return b.run(l, func() error { return topic.Handle(ctx, tx, letter) })
	})
	return tx, nil, err
}

// contents reads a letter into memory that it takes as the letter arrives, from what there is for all.
func (b *Box) contents(l io.Reader) (body []byte, free func(), err error) {
	limits, taken := &b.cfg.Limits, int64(0)
	free = func() { b.arriving.Add(-taken) }
	body = make([]byte, 0, 4<<10)
	for {
		if len(body) == cap(body) {
			more := int64(cap(body))
			taken += more
			if b.arriving.Add(more) > limits.Arriving {
				return nil, free, ErrBusy
			}
			body = append(make([]byte, 0, 2*cap(body)), body...)
		}
		n, err := l.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		if int64(len(body)) > limits.Letter {
			return nil, free, fmt.Errorf("%w: more than %d bytes", mail.ErrTooLarge, limits.Letter)
		}
		if err == io.EOF {
			return body, free, nil
		}
		if err != nil {
			return nil, free, err
		}
	}
}

func (b *Box) takeStream(ctx context.Context, l *arrival, topic Topic) (*Tx, io.Reader, error) {
	in := &bounded{in: l, left: b.cfg.Limits.Stream}
	var outcome Outcome
	err := b.run(l, func() (err error) {
		outcome, err = topic.Stream(ctx, &Letter{Heading: l.Heading, Sender: l.Sender, Received: b.cfg.Clock()}, in)
		return err
	})
	if err != nil {
		err = appError{err}
	} else {
		_, err = io.Copy(io.Discard, in) // what the app did not read has to be genuine too
	}
	if in.err != nil { // whatever the app made of it
		err = readError(in.err)
	}
	if err != nil {
		return nil, outcome.Answer, err
	}
	tx, err := b.accept(ctx, l, topic.Grouped || outcome.Commit == nil, func(tx *Tx) error {
		if outcome.Commit == nil {
			return nil
		}
		return b.run(l, func() error { return outcome.Commit(tx) })
	})
	return tx, outcome.Answer, err
}

// bounded reads a letter up to a limit, and remembers why it could not be read.
type bounded struct {
	in   io.Reader
	left int64
	err  error
}

func (r *bounded) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.in.Read(p)
	if r.left -= int64(n); r.left < 0 {
		err = mail.ErrTooLarge
	}
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// accept runs the transaction that takes a letter.
func (b *Box) accept(ctx context.Context, l *arrival, grouped bool, act func(tx *Tx) error) (*Tx, error) {
	runs, before := 0, uint64(0)
	return b.update(ctx, grouped, func(tx *Tx) error {
		if runs++; runs == 1 {
			before = b.cfg.Beside() // now, since others have changed more while it waited for its turn
		} else if b.cfg.Beside() != before {
			l.twice = true
		}
		if err := l.use.commit(tx); err != nil {
			return err
		}
		if err := tx.enter(l.Sender, l.Topic, l.front.At); err != nil {
			return err
		}
		if err := b.order.Accept(tx, l.Letter); err != nil {
			return err
		}
		if err := tx.acknowledge(l.Sender, l.front.Had, l.front.HadID); err != nil {
			return err
		}
		err := act(tx)
		if read := tx.Err(); read != nil { // what the app makes of that is not its own error
			return read
		}
		if err != nil {
			return appError{err}
		}
		return nil
	})
}

// refuse says why a letter is not taken. One that could have been taken loses its place: else the host could deliver it again
// when the app would take it, and its sender believes that nothing has happened. An error means that the sender can have no answer now.
func (b *Box) refuse(ctx context.Context, l *arrival, why error) (*wire.Reply, error) {
	reply := new(wire.Reply)
	reply.Code, reply.Detail = codeOf(why)
	stays := l.acted && b.cfg.Beside() != l.beside
	if (reply.Code == wire.Failed || reply.Code == wire.Unknown) && b.silent(why) && !stays {
		return nil, b.unavailable(ctx, why)
	}
	switch reply.Code {
	case wire.Refused, wire.Full, wire.TooLarge, wire.Failed:
		switch taken, err := b.void(ctx, l.Sender, l.Heading, l.front.At); {
		case taken: // from another delivery, at the same time
			reply.Code, reply.Detail = wire.Duplicate, mail.ErrDuplicate.Error()
		case err == nil:
		case errors.Is(err, ErrFull), errors.Is(err, errForgotten):
			if l.acted && reply.Code != wire.Full { // it may act later, or have acted at another instance
				reply.Code, reply.Detail = wire.Unknown, "the app refused the message, but could not record the refusal; ask for the message's status"
			}
		case b.silent(err) && !stays:
			return nil, b.unavailable(ctx, err)
		default:
			reply.Code, reply.Detail = wire.Unknown, "the store failed; ask for the message's status"
			b.cfg.Logger.ErrorContext(ctx, "the refusal of a message could not be recorded", "topic", l.Topic, "error", err)
		}
	}
	switch reply.Code {
	case wire.Refused, wire.Full, wire.TooLarge, wire.Failed:
		if l.twice || (stays && reply.Code != wire.Refused) { // a Refusal is the app's word, but it does not know of its earlier runs
			reply.Code, reply.Detail = wire.Unknown, "the app failed, and its changes to files or other stores up to that point remain; it will not process this message again"
		}
	}
	if reply.Code == wire.Failed || reply.Code == wire.Unknown {
		b.cfg.Logger.ErrorContext(ctx, "a message could not be handled", "topic", l.Topic, "error", forHost(why))
	}
	err := b.cfg.Store.View(ctx, func(tx *persist.Tx) error { return b.tell(tx, reply, l.Sender, l.Topic) })
	if err != nil && b.silent(err) && !stays {
		return nil, b.unavailable(ctx, err)
	}
	return reply, nil // else the code says enough
}

// void makes sure that a letter will never be taken, or reports that it was. With errForgotten it will not be either, and nobody knows whether it was.
func (b *Box) void(ctx context.Context, from mail.SenderKey, h mail.Heading, at int64) (taken bool, err error) {
	_, err = b.update(ctx, true, func(tx *Tx) error {
		if err := tx.enter(from, h.Topic, at); err != nil {
			return err
		}
		return b.order.Void(tx, from, h)
	})
	if _, placed := errors.AsType[*mail.OrderError](err); placed {
		return errors.Is(err, mail.ErrDuplicate), nil
	}
	return false, err
}

// tell says in a reply what the mailbox remembers of a sender on a topic.
func (b *Box) tell(tx *persist.Tx, reply *wire.Reply, from mail.SenderKey, topic string) error {
	last, err := b.order.Last(tx, from, topic)
	if err != nil {
		return err
	}
	var t totals
	_, err = get(tx, b.key([]byte("total")), &t)
	reply.Last, reply.LastID, reply.LastVoid, reply.Forgotten = last.Sequence, wire.ID(last.ID), last.Void, t.Since*daySeconds
	reply.Idle = max(0, b.cfg.Limits.idleDays()*daySeconds-clockSlack)
	return err
}

// answersTo returns what was posted to the sender in the transaction, as far as it fits: it need not ask for that.
func (tx *Tx) answersTo(sender mail.SenderKey) (posts []wire.Post) {
	size := 0
	for _, p := range tx.posted {
		if p.to != sender {
			continue
		}
		if size += len(p.post.Body); (len(posts) > 0 && size > maxBatch) || len(posts) == wire.MaxPosts/2 {
			break
		}
		posts = append(posts, p.post)
	}
	return posts
}

func (b *Box) answer(l opened, reply *wire.Reply, stream io.Reader, out io.Writer) error {
	reply.OldKey = l.oldKey
	w, err := l.ReturnAddress().Write(out, nil, 1, b.cfg.Padding)
	if err != nil {
		return err
	}
	if err := wire.Write(w, reply); err != nil {
		return err
	}
	if stream != nil {
		if err := guarded(func() error { _, err := io.Copy(w, stream); return err }); err != nil {
			return fmt.Errorf("mailbox: writing a response: %w", err) // without Close its receiver sees that it is cut off
		}
	}
	return w.Close()
}
