package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// Post is a message from the app to this client.
type Post struct {
	// Number counts the app's posts to this sender from 1.
	Number uint64
	Topic  string
	// Answers is the id of the letter (the client's message) that the post answers, or zero.
	Answers mail.LetterID
	// Posted is when the app created the post, by the enclave's clock.
	Posted time.Time
	Body   []byte

	id         id
	receivedAt int64 // Unix time, by this client's clock
	client     *Client
	numbering  int // the value of Client.numbering when the post arrived
}

// Done records that the caller has processed the post. Until then the app keeps the post, and it is delivered again after a restart.
func (p *Post) Done() error {
	c := p.client
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.numbering != c.numbering { // the numbering has restarted since, so the post's number is obsolete
		return nil
	}
	return c.updateState(func(s *state) { p.markDone(s) })
}

func (p *Post) markDone(s *state) {
	s.removeCall(id(p.Answers))
	s.markDone(postMark{Number: p.Number, ID: p.id, At: p.Posted.Unix(), Had: p.receivedAt})
}

// pollWait is how long the enclave is asked to wait for a post. Proxies often close a connection that is idle for a minute.
const pollWait = 40 * time.Second

// Next returns the next post that this Client has not returned yet, in order, and waits for one if necessary. Call the post's method Done
// once you have processed it. After ErrMissed, the next call continues with the posts that remain.
func (c *Client) Next(ctx context.Context) (*Post, error) {
	return c.awaitPost(ctx, func(*Post) bool { return true })
}

// awaitPost removes the first wanted post from the inbox, and returns it. While there is none, one of the waiting callers polls the app.
func (c *Client) awaitPost(ctx context.Context, wanted func(*Post) bool) (*Post, error) {
	for {
		c.mu.Lock()
		changed := c.postsChanged
		if i := slices.IndexFunc(c.inbox, wanted); i >= 0 {
			p := c.inbox[i]
			c.inbox = slices.Delete(c.inbox, i, i+1)
			c.mu.Unlock()
			return p, nil
		}
		c.mu.Unlock()

		select {
		case <-changed:
		case c.pollLock <- struct{}{}:
			err := c.pollPosts(ctx, changed)
			<-c.pollLock
			if err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// pollPosts asks the app for new posts. It does nothing if changed is closed, which means that some posts have arrived since the
// caller looked at the inbox.
func (c *Client) pollPosts(ctx context.Context, changed <-chan struct{}) error {
	select {
	case <-changed:
		return nil
	default:
	}

	c.mu.Lock()
	poll := wire.Poll{
		After:   c.state.Post.Number,
		AfterID: wire.ID(c.state.Post.ID),
		Seen:    c.lastReceived,
		Wait:    uint64(pollWait / time.Second),
	}
	c.mu.Unlock()
	reply, err := c.sendPoll(ctx, poll)
	if err != nil {
		return err
	}

	if reply.Code == wire.Forked {
		// The enclave does not know the last post that this client has processed.
		if reset, err := c.resetPostsIfForgotten(reply); reset || err != nil {
			return err
		}
		return fmt.Errorf("%w: it has no record of its message %d", ErrRolledBack, poll.After)
	}
	if err := c.skipDroppedPosts(reply); err != nil {
		return err
	}
	c.receivePosts(reply.Posts)
	return nil
}

// skipDroppedPosts advances the client past posts that the app no longer has. It returns ErrMissed once for each such gap.
func (c *Client) skipDroppedPosts(reply *wire.Reply) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if reply.Dropped <= c.lastReceived {
		return nil
	}
	from := c.lastReceived + 1
	if err := c.restartPostsAt(c.droppedMark(reply)); err != nil {
		return err
	}
	c.lastReceived = reply.Dropped
	return fmt.Errorf("%w: %d to %d", ErrMissed, from, reply.Dropped)
}

// restartPostsAt saves that the given post and all earlier ones count as processed, and no later ones. The caller holds mu.
func (c *Client) restartPostsAt(last postMark) error {
	return c.updateState(func(s *state) {
		s.Post = last
		s.Done = nil
	})
}

// droppedMark returns the mark of the newest post that the app no longer has. The time at which it was posted is unknown.
func (c *Client) droppedMark(reply *wire.Reply) postMark {
	return postMark{Number: reply.Dropped, ID: id(reply.DroppedID), Had: c.cfg.Clock().Unix()}
}

// receivePosts adds posts to the inbox if they continue the sequence. It ignores the others, which the next poll fetches again. The answer to
// a Call that has already ended is marked as done instead, because no caller is waiting for it.
func (c *Client) receivePosts(posts []wire.Post) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var unwanted []*Post
	inboxSizeBefore := len(c.inbox)
	for _, p := range posts {
		if p.Number != c.lastReceived+1 {
			continue
		}
		c.lastReceived++
		if c.state.isDone(p.Number) {
			continue
		}
		post := &Post{
			Number:     p.Number,
			Topic:      p.Topic,
			Answers:    mail.LetterID(p.Answers),
			Posted:     time.Unix(p.Posted, 0),
			Body:       p.Body,
			id:         id(p.ID),
			receivedAt: c.cfg.Clock().Unix(),
			client:     c,
			numbering:  c.numbering,
		}
		answersEndedCall := slices.Contains(c.state.Calls, id(p.Answers)) && !c.activeCalls[post.Answers]
		if answersEndedCall {
			unwanted = append(unwanted, post)
			continue
		}
		c.inbox = append(c.inbox, post)
	}
	if len(c.inbox) > inboxSizeBefore {
		close(c.postsChanged)
		c.postsChanged = make(chan struct{})
	}
	c.discardPosts(unwanted)
}

// discardPosts marks unwanted posts as done. If saving that fails, they are delivered again after a restart. The caller holds mu.
func (c *Client) discardPosts(posts []*Post) {
	if len(posts) == 0 {
		return
	}
	_ = c.updateState(func(s *state) {
		for _, p := range posts {
			p.markDone(s)
		}
	})
}

// endCall stops waiting for the answer to a letter, and discards any answers to it that are in the inbox.
func (c *Client) endCall(letter mail.LetterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.activeCalls, letter)
	var unwanted []*Post
	c.inbox = slices.DeleteFunc(c.inbox, func(p *Post) bool {
		if p.Answers != letter {
			return false
		}
		unwanted = append(unwanted, p)
		return true
	})
	c.discardPosts(unwanted)
}
