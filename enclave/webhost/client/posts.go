package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// Post is what the app has sent.
type Post struct {
	// Number counts the app's posts to this sender from 1.
	Number uint64
	Topic  string
	// Answers is the letter that the post answers; zero for none.
	Answers mail.LetterID
	// Posted is when, by the enclave's clock.
	Posted time.Time
	Body   []byte

	id     id
	had    int64 // mark.Had
	client *Client
	count  int // Client.count
}

// Done says that the post was acted on. Without it the post comes again after a restart, and the app keeps it.
func (p *Post) Done() error {
	c := p.client
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.count != c.count { // the numbers have begun anew since
		return nil
	}
	return c.save(func(s *state) { p.done(s) })
}

func (p *Post) done(s *state) {
	s.hungUp(id(p.Answers))
	s.done(mark{p.Number, p.id, p.Posted.Unix(), p.had})
}

// pollTime is how long the enclave is asked to wait for a post. Proxies often end what is silent for a minute.
const pollTime = 40 * time.Second

// Next waits for the next post that nobody has got from this Client, in their order. Call its method Done once you have acted on
// it. After ErrMissed it goes on with what there is.
func (c *Client) Next(ctx context.Context) (*Post, error) {
	return c.await(ctx, func(*Post) bool { return true })
}

// await waits for the first post that is wanted.
func (c *Client) await(ctx context.Context, wanted func(*Post) bool) (*Post, error) {
	for {
		c.mu.Lock()
		changed := c.changed
		if i := slices.IndexFunc(c.posts, wanted); i >= 0 {
			p := c.posts[i]
			c.posts = slices.Delete(c.posts, i, i+1)
			c.mu.Unlock()
			return p, nil
		}
		c.mu.Unlock()
		select {
		case <-changed:
		case c.polling <- struct{}{}:
			err := c.poll(ctx, changed)
			<-c.polling
			if err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// poll asks for posts, unless some have come since changed was current.
func (c *Client) poll(ctx context.Context, changed <-chan struct{}) error {
	select {
	case <-changed:
		return nil
	default:
	}
	c.mu.Lock()
	q := wire.Poll{After: c.state.Post.Number, AfterID: wire.ID(c.state.Post.ID), Seen: c.seen, Wait: uint64(pollTime / time.Second)}
	c.mu.Unlock()
	reply, err := c.ask(ctx, q)
	if err != nil {
		return err
	}
	if reply.Code == wire.Forked {
		if again, err := c.forgotPosts(reply); again || err != nil {
			return err
		}
		return fmt.Errorf("%w: it has no record of its message %d", ErrRolledBack, q.After)
	}
	if err := c.missed(reply); err != nil {
		return err
	}
	c.arrived(reply.Posts)
	return nil
}

// missed goes on behind posts that are gone, and says so once.
func (c *Client) missed(reply *wire.Reply) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if reply.Dropped <= c.seen {
		return nil
	}
	from := c.seen + 1
	if err := c.save(func(s *state) { s.Post, s.Done = c.dropped(reply), nil }); err != nil {
		return err
	}
	c.seen = reply.Dropped
	return fmt.Errorf("%w: %d to %d", ErrMissed, from, reply.Dropped)
}

// dropped is the newest post that is gone. When it was posted is not known.
func (c *Client) dropped(reply *wire.Reply) mark {
	return mark{Number: reply.Dropped, ID: id(reply.DroppedID), Had: c.cfg.Clock().Unix()}
}

// arrived takes posts that follow on those before. Others come with the next poll. Nobody waits for the answer to a Call that has
// ended, so that is done.
func (c *Client) arrived(posts []wire.Post) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var late []*Post
	before := len(c.posts)
	for _, p := range posts {
		if p.Number != c.seen+1 {
			continue
		}
		if c.seen++; c.state.has(p.Number) {
			continue
		}
		post := &Post{
			Number: p.Number, Topic: p.Topic, Answers: mail.LetterID(p.Answers), Posted: time.Unix(p.Posted, 0), Body: p.Body,
			id: id(p.ID), had: c.cfg.Clock().Unix(), client: c, count: c.count,
		}
		if slices.Contains(c.state.Calls, id(p.Answers)) && !c.calls[post.Answers] {
			late = append(late, post)
			continue
		}
		c.posts = append(c.posts, post)
	}
	if len(c.posts) > before {
		close(c.changed)
		c.changed = make(chan struct{})
	}
	c.drop(late)
}

// drop marks posts that nobody wants as done. The caller holds mu. If that cannot be saved they come again after a restart.
func (c *Client) drop(posts []*Post) {
	if len(posts) == 0 {
		return
	}
	_ = c.save(func(s *state) {
		for _, p := range posts {
			p.done(s)
		}
	})
}

// hangUp ends the wait for the answer to a letter.
func (c *Client) hangUp(letter mail.LetterID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.calls, letter)
	var late []*Post
	c.posts = slices.DeleteFunc(c.posts, func(p *Post) bool {
		if p.Answers != letter {
			return false
		}
		late = append(late, p)
		return true
	})
	c.drop(late)
}
