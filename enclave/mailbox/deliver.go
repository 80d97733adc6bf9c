package mailbox

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// Deliver reads an encrypted message from any transport, processes it, and writes an encrypted reply for its sender. A
// refusal is also reported in the reply.
//
// An error means that there is no reply, for example because the message could not be decrypted, or because reading or
// writing failed. The message may nevertheless have taken effect. Its sender finds out by sending it again.
func (b *Box) Deliver(ctx context.Context, in io.Reader, out io.Writer) error {
	if b.isClosed() {
		return ErrClosed
	}
	sealed := &limitedReader{in: in, remaining: sealedSize(b.cfg.Limits.Letter)}
	letter, err := b.openLetter(ctx, sealed, wire.LetterInfo)
	if err != nil {
		return err
	}
	d := &delivery{Letter: letter.Letter, keyUse: letter.keyUse, arrived: persist.Now()}
	if b.cfg.Topics[d.Topic].Stream != nil {
		sealed.remaining += sealedSize(b.cfg.Limits.Stream)
	}

	tx, stream, err := b.processLetter(ctx, d)
	if closer, ok := stream.(io.Closer); ok {
		defer closer.Close()
	}
	if err == nil {
		reply := &wire.Reply{Last: d.Sequence, LastID: wire.ID(d.ID), Posts: tx.postsTo(d.Sender)}
		return b.writeReply(letter, reply, stream, out)
	}
	if errors.Is(err, errRead) || errors.Is(err, errOlderKey) || ctx.Err() != nil {
		return err // the sender gets no encrypted reply
	}

	reply, err := b.refuseLetter(ctx, d, err)
	if err != nil {
		return err
	}
	if d.keyUse != nil && !d.keyUse.known {
		// Recording the refusal has made the sender known, so record its key version too. The refusal stands even if that fails.
		_ = d.keyUse.checkAndRecord(ctx)
	}
	return b.writeReply(letter, reply, nil, out)
}

// delivery is the state of one message while Deliver processes it.
type delivery struct {
	*mail.Letter
	arrived           persist.Instant
	keyUse            *keyUse    // which key version the message uses; nil unless several are live
	front             wire.Front // the header before the message's contents
	appRan            bool       // one of the app's functions has been called
	sideEffectsBefore uint64     // the counter of side effects, Config.Beside, before the first such call
	// rerunAfterSideEffects is set if the transaction ran again after an earlier run had made changes outside of it.
	rerunAfterSideEffects bool
}

// sealedSize returns the largest encrypted size that is allowed for contents of the given size. Padding at most doubles a
// message, and the extra 1 MiB lets a client pad all small messages to one size.
func sealedSize(contents int64) int64 { return 2*contents + 1<<20 }

// errUnsupportedProtocol refuses a request that cannot be decoded, which may come from a newer client.
var errUnsupportedProtocol = &Refusal{Text: "this mailbox does not support the client's protocol: ask the app's operator to update it"}

var errRead = errors.New("mailbox: the message was not received intact")

// readError wraps err in errRead, which means that the message was incomplete or not authentic, and gets no reply. A message
// that is only too large does get a reply, so mail.ErrTooLarge is returned unchanged.
func readError(err error) error {
	if errors.Is(err, mail.ErrTooLarge) {
		return err
	}
	return fmt.Errorf("%w: %w", errRead, err)
}

// appError wraps an error that one of the app's functions has returned. The wrapper keeps such an error from being mistaken for
// one about this message's position in its sequence, even if it matches an error of package mail.
type appError struct{ error }

func (e appError) Unwrap() error { return e.error }

// runAppFunc calls one of the app's functions for a message, and turns a panic into an error.
func (b *Box) runAppFunc(d *delivery, function func() error) error {
	if !d.appRan {
		d.appRan = true
		d.sideEffectsBefore = b.cfg.Beside()
	}
	return callRecovering(function)
}

// processLetter reads a message's contents and accepts it. For a streamed message, stream is the app's Outcome.Answer.
func (b *Box) processLetter(ctx context.Context, d *delivery) (tx *Tx, stream io.Reader, err error) {
	topic := b.cfg.Topics[d.Topic]
	grouped := topic.Grouped || topic.Handle == nil // the transaction may share its commit with others

	// Do not read the contents of a message that would be refused anyway. This also keeps an outdated copy from running a function
	// that may have external effects. Otherwise the commit detects such a copy, which saves a register read.
	checkCtx := ctx
	if grouped && topic.Stream == nil {
		checkCtx = register.Deferred(ctx)
	}
	if err := b.cfg.Store.View(checkCtx, func(tx *persist.Tx) error { return b.order.Check(tx, d.Letter) }); err != nil {
		return nil, nil, err
	}
	front, err := wire.ReadFront(d)
	if errors.Is(err, wire.ErrMessage) {
		return nil, nil, errUnsupportedProtocol
	}
	if err != nil {
		return nil, nil, readError(err)
	}
	d.front = *front

	if topic.Stream != nil {
		return b.processStream(ctx, d, topic)
	}
	body, free, err := b.readBody(d)
	defer free()
	if err != nil {
		return nil, nil, readError(err)
	}
	letter := &Letter{Heading: d.Heading, Sender: d.Sender, Body: body, Received: b.cfg.Clock()}
	tx, err = b.acceptLetter(ctx, d, grouped, func(tx *Tx) error {
		if topic.Handle == nil {
			return tx.enqueue(letter)
		}
		return b.runAppFunc(d, func() error { return topic.Handle(ctx, tx, letter) })
	})
	return tx, nil, err
}

// readBody reads a message's contents into memory. As the buffer grows, it is charged to Limits.Arriving, which all messages
// share. The caller must call free to release the charge, even after an error.
func (b *Box) readBody(in io.Reader) (body []byte, free func(), err error) {
	limits := &b.cfg.Limits
	var charged int64
	free = func() { b.arrivingBytes.Add(-charged) }
	body = make([]byte, 0, 4<<10)
	for {
		if len(body) == cap(body) {
			more := int64(cap(body)) // the buffer doubles
			charged += more
			if b.arrivingBytes.Add(more) > limits.Arriving {
				return nil, free, ErrBusy
			}
			body = append(make([]byte, 0, 2*cap(body)), body...)
		}
		n, err := in.Read(body[len(body):cap(body)])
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

// processStream passes a message's contents to topic.Stream, and then accepts the message. It returns the app's
// Outcome.Answer even with an error, so that the caller can close it.
func (b *Box) processStream(ctx context.Context, d *delivery, topic Topic) (*Tx, io.Reader, error) {
	in := &limitedReader{in: d, remaining: b.cfg.Limits.Stream}
	var outcome Outcome
	err := b.runAppFunc(d, func() (err error) {
		outcome, err = topic.Stream(ctx, &Letter{Heading: d.Heading, Sender: d.Sender, Received: b.cfg.Clock()}, in)
		return err
	})
	if err != nil {
		err = appError{err}
	} else {
		_, err = io.Copy(io.Discard, in) // the part that the app did not read must be authenticated too
	}
	if in.err != nil { // a read error counts, whatever the app has returned
		err = readError(in.err)
	}
	if err != nil {
		return nil, outcome.Answer, err
	}

	grouped := topic.Grouped || outcome.Commit == nil
	tx, err := b.acceptLetter(ctx, d, grouped, func(tx *Tx) error {
		if outcome.Commit == nil {
			return nil
		}
		return b.runAppFunc(d, func() error { return outcome.Commit(tx) })
	})
	return tx, outcome.Answer, err
}

// limitedReader fails with mail.ErrTooLarge once its remaining bytes are exceeded. It remembers the first error other than
// io.EOF.
type limitedReader struct {
	in        io.Reader
	remaining int64
	err       error
}

func (r *limitedReader) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.in.Read(p)
	r.remaining -= int64(n)
	if r.remaining < 0 {
		err = mail.ErrTooLarge
	}
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// acceptLetter runs the transaction that accepts a message. That transaction advances the sender's sequence, deletes the posts
// (outgoing messages) that the sender has acknowledged, and calls act.
func (b *Box) acceptLetter(ctx context.Context, d *delivery, grouped bool, act func(tx *Tx) error) (*Tx, error) {
	runs := 0
	var sideEffectsAtFirstRun uint64
	return b.update(ctx, grouped, func(tx *Tx) error {
		runs++
		if runs == 1 {
			// Read the counter only now, because other messages may have raised it while this one waited for the store.
			sideEffectsAtFirstRun = b.cfg.Beside()
		} else if b.cfg.Beside() != sideEffectsAtFirstRun {
			d.rerunAfterSideEffects = true
		}

		if err := d.keyUse.checkInTx(tx); err != nil {
			return err
		}
		if err := tx.admitSender(d.Sender, d.Topic, d.front.At); err != nil {
			return err
		}
		if err := b.order.Accept(tx, d.Letter); err != nil {
			return err
		}
		if err := tx.acknowledgePosts(d.Sender, d.front.Had, d.front.HadID); err != nil {
			return err
		}

		err := act(tx)
		if storeErr := tx.Err(); storeErr != nil {
			return storeErr // a failure of the store is not the app's error, even if the app has returned it
		}
		if err != nil {
			return appError{err}
		}
		return nil
	})
}

// If the message could still be accepted later, refuseLetter voids it, which uses up its sequence number. If it were not
// voided, the host could deliver it again at a time when the app would accept it, while its sender believes that it had no
// effect.
func (b *Box) refuseLetter(ctx context.Context, d *delivery, cause error) (*wire.Reply, error) {
	reply := new(wire.Reply)
	reply.Code, reply.Detail = codeOf(cause)

	// During an outage, the sender should try another instance. But that must not repeat changes that the app
	// has already made outside the transaction.
	hasSideEffects := d.appRan && b.cfg.Beside() != d.sideEffectsBefore
	tryElsewhere := func(err error) bool { return b.isStoreOutage(err) && !hasSideEffects }
	if isFailure(reply.Code) && tryElsewhere(cause) {
		return nil, b.reportUnavailable(ctx, cause)
	}

	if mustVoid(reply.Code) {
		accepted, err := b.voidLetter(ctx, d.Sender, d.Heading, d.front.At)
		switch {
		case accepted: // by a concurrent delivery of the same message
			reply.Code = wire.Duplicate
			reply.Detail = mail.ErrDuplicate.Error()
		case err == nil:
			// The refusal is recorded.
		case errors.Is(err, ErrFull), errors.Is(err, errForgotten):
			// The refusal is not recorded. The message may still take effect later, or may have done so at another instance.
			if d.appRan && reply.Code != wire.Full {
				reply.Code = wire.Unknown
				reply.Detail = "the app refused the message, but could not record the refusal; ask for the message's status"
			}
		case tryElsewhere(err):
			return nil, b.reportUnavailable(ctx, err)
		default:
			reply.Code = wire.Unknown
			reply.Detail = "the store failed; ask for the message's status"
			b.cfg.Logger.ErrorContext(ctx, "the refusal of a message could not be recorded", "topic", d.Topic, "error", err)
		}
	}

	// A Refusal is the app's promise that nothing has happened, but that promise does not cover earlier runs of the transaction.
	effectsMayRemain := d.rerunAfterSideEffects || (hasSideEffects && reply.Code != wire.Refused)
	if mustVoid(reply.Code) && effectsMayRemain {
		reply.Code = wire.Unknown
		reply.Detail = "the app failed, and its changes to files or other stores up to that point remain; it will not process this message again"
	}
	if isFailure(reply.Code) {
		b.cfg.Logger.ErrorContext(ctx, "a message could not be handled", "topic", d.Topic, "error", redactForLog(cause))
	}

	// This also confirms the state on which the refusal rests. Without that, only a failure may be reported.
	fill := func(tx *persist.Tx) error { return b.fillSenderState(tx, reply, d.Sender, d.Topic) }
	err := b.cfg.Store.View(persist.Since(ctx, d.arrived), fill)
	if err != nil && (tryElsewhere(err) || !isFailure(reply.Code)) {
		return nil, b.reportUnavailable(ctx, err)
	}
	return reply, nil
}

// isFailure reports whether code stands for a failure of the app or of the store, as opposed to a deliberate refusal.
func isFailure(code wire.Code) bool { return code == wire.Failed || code == wire.Unknown }

// mustVoid reports whether code tells the sender that a message had no effect, although a later delivery could succeed.
func mustVoid(code wire.Code) bool {
	switch code {
	case wire.Refused, wire.Full, wire.TooLarge, wire.Failed:
		return true
	}
	return false
}

// voidLetter ensures that a message will never be accepted. If it is too late for that, accepted is true. The error errForgotten
// means that the message will not be accepted in future, but that the Box no longer knows whether it was accepted in the past.
func (b *Box) voidLetter(ctx context.Context, from mail.SenderKey, h mail.Heading, at int64) (accepted bool, err error) {
	_, err = b.update(ctx, groupCommit, func(tx *Tx) error {
		if err := tx.admitSender(from, h.Topic, at); err != nil {
			return err
		}
		return b.order.Void(tx, from, h)
	})
	if _, outOfOrder := errors.AsType[*mail.OrderError](err); outOfOrder {
		return errors.Is(err, mail.ErrDuplicate), nil
	}
	return false, err
}

// fillSenderState adds to reply the sender's last message on the topic, and how far back the Box remembers senders.
func (b *Box) fillSenderState(tx *persist.Tx, reply *wire.Reply, from mail.SenderKey, topic string) error {
	last, err := b.order.Last(tx, from, topic)
	if err != nil {
		return err
	}
	var t totals
	_, err = getRecord(tx, b.key([]byte("total")), &t)
	reply.Last = last.Sequence
	reply.LastID = wire.ID(last.ID)
	reply.LastVoid = last.Void
	reply.Forgotten = t.Since * daySeconds
	reply.Idle = max(0, b.cfg.Limits.idleDays()*daySeconds-clockSlack)
	return err
}

// postsTo returns the posts that the transaction has added for sender, as many as fit into a reply. That saves the sender a poll.
func (tx *Tx) postsTo(sender mail.SenderKey) (posts []wire.Post) {
	size := 0
	for _, p := range tx.posted {
		if p.to != sender {
			continue
		}
		size += len(p.post.Body)
		tooLarge := len(posts) > 0 && size > maxReplyPostBytes
		if tooLarge || len(posts) == maxReplyPosts {
			break
		}
		posts = append(posts, p.post)
	}
	return posts
}

// writeReply encrypts reply for the sender of l, and writes it to out. If stream is not nil, its contents follow the reply.
func (b *Box) writeReply(l openedLetter, reply *wire.Reply, stream io.Reader, out io.Writer) error {
	reply.OldKey = l.oldKey
	const firstAnswer = 1 // the answers to a message are numbered
	w, err := l.ReturnAddress().Write(out, nil, firstAnswer, b.cfg.Padding)
	if err != nil {
		return err
	}
	if err := wire.Write(w, reply); err != nil {
		return err
	}
	if stream != nil {
		// The stream is the app's reader, so it may panic.
		err := callRecovering(func() error {
			_, err := io.Copy(w, stream)
			return err
		})
		if err != nil {
			return fmt.Errorf("mailbox: writing a response: %w", err) // w stays unclosed, so the receiver detects the truncation
		}
	}
	return w.Close()
}
