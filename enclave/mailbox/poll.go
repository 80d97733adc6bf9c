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

// MaxWait is the longest time that a client's poll waits for a post, which is an outgoing message from the app.
const MaxWait = 50 * time.Second

// Poll answers a client's request for its posts, which are the app's outgoing messages to it. It deletes the posts that the client
// has acknowledged. If there are no new posts, it waits for one if the client has asked for that.
func (b *Box) Poll(ctx context.Context, in io.Reader, out io.Writer) error {
	if b.isClosed() {
		return ErrClosed
	}
	l, err := b.openLetter(ctx, &limitedReader{in: in, remaining: sealedSize(b.cfg.Limits.Letter)}, wire.PollInfo)
	if err != nil {
		return err
	}
	raw, err := l.Body(wire.MaxPoll)
	if err != nil {
		return err
	}
	var p wire.Poll
	if err := wire.Unmarshal(raw, &p); err != nil || len(p.Topic) > mail.MaxTopic {
		return b.writeReply(l, &wire.Reply{Code: wire.Refused, Detail: errUnsupportedProtocol.Text}, nil, out)
	}

	reply, err := b.handlePoll(ctx, l.Sender, &p)
	if err != nil {
		if ctx.Err() != nil || errors.Is(err, ErrClosed) {
			return err
		}
		if b.isStoreOutage(err) {
			return b.reportUnavailable(ctx, err)
		}
		b.cfg.Logger.ErrorContext(ctx, "a poll request failed", "error", err)
		reply = new(wire.Reply)
		reply.Code, reply.Detail = codeOf(err)
	}
	if l.oldKey { // the sender may have used a newer key while this poll waited
		if err := l.keyUse.checkAndRecord(ctx); err != nil {
			return err
		}
	}
	return b.writeReply(l, reply, nil, out)
}

// handlePoll makes sure that a message which the client has abandoned is never accepted, and then waits for posts.
func (b *Box) handlePoll(ctx context.Context, sender mail.SenderKey, p *wire.Poll) (*wire.Reply, error) {
	if p.GiveUp != nil {
		h := mail.Heading{
			Topic:    p.Topic,
			Sequence: p.GiveUp.Sequence,
			ID:       mail.LetterID(p.GiveUp.ID),
			Previous: mail.LetterID(p.GiveUp.Previous),
		}
		// After errForgotten, Reply.Forgotten tells the client that the message is too old for the Box to know.
		_, err := b.voidLetter(ctx, sender, h, p.GiveUp.At)
		if err != nil && !errors.Is(err, errForgotten) {
			return nil, err
		}
	}
	return b.waitForPosts(ctx, sender, p)
}

// waitForPosts returns the reply to a poll as soon as there is news for the client, or when the wait has ended.
func (b *Box) waitForPosts(ctx context.Context, sender mail.SenderKey, p *wire.Poll) (*wire.Reply, error) {
	key := b.outboxKey(sender)
	waitSeconds := min(p.Wait, uint64(MaxWait/time.Second))
	timer := time.NewTimer(time.Duration(waitSeconds) * time.Second)
	defer timer.Stop()

	mayWait := p.Wait > 0
	for {
		notified, stop := b.postWaiters.subscribe(string(key))
		reply, last, err := b.readPosts(ctx, sender, key, p)
		if err != nil || !mayWait || hasNews(reply, p) {
			stop()
			return reply, err
		}
		if b.isShared() {
			b.postWaiters.setLastPost(string(key), last)
			b.peers.ensureRunning()
		}
		select {
		case <-notified:
		case <-timer.C:
			mayWait = false
		case <-b.lifetime.Done():
			mayWait = false
		case <-ctx.Done():
			err = ctx.Err()
		}
		stop()
		if err != nil {
			return nil, err
		}
	}
}

// hasNews reports whether reply has something new for the client: an error code, posts, or the loss of posts that it has not seen.
func hasNews(reply *wire.Reply, p *wire.Poll) bool {
	return reply.Code != wire.OK || len(reply.Posts) > 0 || reply.Dropped > max(p.After, p.Seen)
}

// readPosts builds the reply to a poll from the outbox under key, and also returns the number of that outbox's last post. It then
// deletes the posts that the client has acknowledged.
func (b *Box) readPosts(ctx context.Context, sender mail.SenderKey, key []byte, p *wire.Poll) (reply *wire.Reply, last uint64, err error) {
	needsUpdate := false
	err = b.cfg.Store.View(ctx, func(tx *persist.Tx) error {
		reply = new(wire.Reply)
		if err := b.fillSenderState(tx, reply, sender, p.Topic); err != nil {
			return err
		}
		var ob outbox
		if _, err := getRecord(tx, key, &ob); err != nil {
			return err
		}
		last = ob.Last
		err := checkLastPost(tx, key, &ob, p.After, p.AfterID)
		if errors.Is(err, errStoreRolledBack) {
			reply.Code, reply.Detail = codeOf(err)
			reply.Dropped = ob.Floor
			reply.DroppedID = ob.FloorID
			return nil
		}
		if err != nil {
			return err
		}

		lastUseDay, _, err := b.lastUse(tx, key)
		if err != nil {
			return err
		}
		acknowledgesPosts := p.After > ob.Floor
		// A poll counts as activity, which keeps the outbox from being evicted.
		needsUpdate = acknowledgesPosts || (ob.Last > 0 && lastUseDay < b.currentDay())

		reply.Posts, err = b.postsAfter(tx, key, &ob, max(p.After, p.Seen))
		reply.Dropped = ob.Floor
		reply.DroppedID = ob.FloorID
		return err
	})
	if err != nil || !needsUpdate {
		return reply, last, err
	}

	_, err = b.update(ctx, groupCommit, func(tx *Tx) error {
		if err := tx.acknowledgePosts(sender, p.After, p.AfterID); err != nil {
			return err
		}
		return tx.recordUse(key, tx.box.currentDay())
	})
	return reply, last, err
}

// acknowledgePosts deletes the posts that a client has processed. lastNumber and lastID identify the last of them.
func (tx *Tx) acknowledgePosts(from mail.SenderKey, lastNumber uint64, lastID wire.ID) error {
	if lastNumber == 0 {
		return nil
	}
	key := tx.box.outboxKey(from)
	var ob outbox
	if _, err := getRecord(tx.Tx, key, &ob); err != nil {
		return err
	}
	if err := checkLastPost(tx.Tx, key, &ob, lastNumber, lastID); err != nil {
		return err
	}
	if err := tx.recordUse(key, tx.box.currentDay()); err != nil || lastNumber <= ob.Floor { // up to Floor, the posts are already deleted
		return err
	}
	return tx.deletePosts(key, &ob, lastNumber)
}

// errStoreRolledBack means that the client has a post that this mailbox has no record of sending. So the store was rolled back.
var errStoreRolledBack = errors.New("mailbox: the client has received a message that this mailbox has no record of: its store was rolled back")

// checkLastPost returns errStoreRolledBack unless the client's last post, which lastNumber and lastID identify, is the one that
// the mailbox sent under that number. The posts up to ob.Floor have been deleted. Below that number the IDs are no longer
// known, so any ID passes.
func checkLastPost(tx *persist.Tx, key []byte, ob *outbox, lastNumber uint64, lastID wire.ID) error {
	var known wire.ID
	switch {
	case lastNumber == 0 || lastNumber < ob.Floor:
		return nil
	case lastNumber > ob.Last:
		return errStoreRolledBack
	case lastNumber == ob.Floor:
		known = ob.FloorID
	default:
		var stored storedPost
		// The post's key is the outbox's key and the post's number. Limiting the capacity makes append copy key.
		if _, err := getRecord(tx, append(key[:len(key):len(key)], encodeUint64(lastNumber)...), &stored); err != nil {
			return err
		}
		known = stored.ID
	}
	if known != lastID {
		return errStoreRolledBack
	}
	return nil
}
