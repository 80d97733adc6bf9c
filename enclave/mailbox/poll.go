package mailbox

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// MaxWait is the longest that a poll waits for a post.
const MaxWait = 50 * time.Second

// Poll answers a client that asks for its posts, and deletes those that it has. It waits for a post if the client says so.
func (b *Box) Poll(ctx context.Context, in io.Reader, out io.Writer) error {
	if b.closed() {
		return ErrClosed
	}
	l, err := b.open(ctx, &bounded{in: in, left: sealedSize(b.cfg.Limits.Letter)}, wire.PollInfo)
	if err != nil {
		return err
	}
	raw, err := l.Body(wire.MaxPoll)
	if err != nil {
		return err
	}
	var p wire.Poll
	if err := wire.Unmarshal(raw, &p); err != nil || len(p.Topic) > mail.MaxTopic {
		return b.answer(l, &wire.Reply{Code: wire.Refused, Detail: errOutdated.Text}, nil, out)
	}
	if p.GiveUp != nil {
		h := mail.Heading{Topic: p.Topic, Sequence: p.GiveUp.Sequence, ID: mail.LetterID(p.GiveUp.ID), Previous: mail.LetterID(p.GiveUp.Previous)}
		if _, err = b.void(ctx, l.Sender, h, p.GiveUp.At); errors.Is(err, errForgotten) {
			err = nil // the reply says what was forgotten
		}
	}
	var reply *wire.Reply
	if err == nil {
		reply, err = b.poll(ctx, l.Sender, &p)
	}
	if err != nil {
		if ctx.Err() != nil || errors.Is(err, ErrClosed) {
			return err
		}
		if b.silent(err) {
			return b.unavailable(ctx, err)
		}
		b.cfg.Logger.ErrorContext(ctx, "a poll request failed", "error", err)
		reply = new(wire.Reply)
		reply.Code, reply.Detail = codeOf(err)
	}
	if l.oldKey { // the sender may have used a newer key while this poll waited
		if err := l.use.check(ctx); err != nil {
			return err
		}
	}
	return b.answer(l, reply, nil, out)
}

func (b *Box) poll(ctx context.Context, sender mail.SenderKey, p *wire.Poll) (*wire.Reply, error) {
	key := b.outboxKey(sender)
	timer := time.NewTimer(min(time.Duration(min(p.Wait, uint64(MaxWait/time.Second)))*time.Second, MaxWait))
	defer timer.Stop()
	for waited := false; ; {
		rung, stop := b.posts.listen(string(key))
		reply, last, err := b.look(ctx, sender, key, p)
		if err != nil || waited || p.Wait == 0 || reply.Code != wire.OK || len(reply.Posts) > 0 || reply.Dropped > max(p.After, p.Seen) {
			stop()
			return reply, err
		}
		if b.shares() {
			b.posts.await(string(key), last)
			b.others.attend()
		}
		select {
		case <-rung:
		case <-timer.C:
			waited = true
		case <-b.life.Done():
			waited = true
		case <-ctx.Done():
			err = ctx.Err()
		}
		stop()
		if err != nil {
			return nil, err
		}
	}
}

// look reads what there is for a client, with the number of its last post, and deletes what it has.
func (b *Box) look(ctx context.Context, sender mail.SenderKey, key []byte, p *wire.Poll) (reply *wire.Reply, last uint64, err error) {
	used := false
	err = b.cfg.Store.View(ctx, func(tx *persist.Tx) error {
		reply = new(wire.Reply)
		if err := b.tell(tx, reply, sender, p.Topic); err != nil {
			return err
		}
		var box outbox
		if _, err := get(tx, key, &box); err != nil {
			return err
		}
		last = box.Last
		if err := check(tx, key, &box, p.After, p.AfterID); err != nil {
			if errors.Is(err, errBehind) {
				reply.Code, reply.Detail = codeOf(err)
				reply.Dropped, reply.DroppedID = box.Floor, box.FloorID
				return nil
			}
			return err
		}
		day, _, err := b.lastUse(tx, key)
		if err != nil {
			return err
		}
		used = p.After > box.Floor || (box.Last > 0 && day < b.today()) // who asks is not silent
		reply.Posts, err = b.postsAfter(tx, key, &box, max(p.After, p.Seen))
		reply.Dropped, reply.DroppedID = box.Floor, box.FloorID
		return err
	})
	if err == nil && used {
		_, err = b.update(ctx, true, func(tx *Tx) error {
			if err := tx.acknowledge(sender, p.After, p.AfterID); err != nil {
				return err
			}
			return tx.remember(key, tx.box.today())
		})
	}
	return reply, last, err
}

// acknowledge deletes the posts that a client has acted on.
func (tx *Tx) acknowledge(from mail.SenderKey, had uint64, id wire.ID) error {
	if had == 0 {
		return nil
	}
	key, box := tx.box.outboxKey(from), outbox{}
	if _, err := get(tx.Tx, key, &box); err != nil {
		return err
	}
	if err := check(tx.Tx, key, &box, had, id); err != nil {
		return err
	}
	if err := tx.remember(key, tx.box.today()); err != nil || had <= box.Floor {
		return err
	}
	return tx.drop(key, &box, had)
}

// errBehind: the client has posts that this mailbox does not know to have sent. Its store was put back to an older copy.
var errBehind = errors.New("mailbox: the client has received a message that this mailbox has no record of: its store was rolled back")

// check compares the last post that the client has with the one that was sent under that number. Which one it was is forgotten
// below the floor.
func check(tx *persist.Tx, key []byte, box *outbox, had uint64, id wire.ID) error {
	var known wire.ID
	switch {
	case had == 0 || had < box.Floor:
		return nil
	case had > box.Last:
		return errBehind
	case had == box.Floor:
		known = box.FloorID
	default:
		var stored storedPost
		if _, err := get(tx, append(key[:len(key):len(key)], number(had)...), &stored); err != nil {
			return err
		}
		known = stored.ID
	}
	if known != id {
		return errBehind
	}
	return nil
}
