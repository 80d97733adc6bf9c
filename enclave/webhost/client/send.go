package client

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
)

// Send delivers a letter and returns its id once the enclave says that it has taken it. What the app posts in answer comes with
// Next. After ErrUnknown, Taken tells; after any other *Refused nothing has happened.
func (c *Client) Send(ctx context.Context, topic string, body []byte) (mail.LetterID, error) {
	return c.send(ctx, topic, false, c.whole(body))
}

// Call sends a letter and waits for the app's answer to it, until ctx ends if the app has none. An answer that comes later is
// dropped.
func (c *Client) Call(ctx context.Context, topic string, body []byte) ([]byte, error) {
	id, err := c.send(ctx, topic, true, c.whole(body))
	if err != nil {
		return nil, err
	}
	defer c.hangUp(id)
	post, err := c.await(ctx, func(p *Post) bool { return p.Answers == id })
	if err != nil {
		return nil, err
	}
	return post.Body, post.Done()
}

// delivery carries a letter with this heading, and returns what the enclave says.
type delivery func(ctx context.Context, h mail.Heading) (*wire.Reply, error)

// whole delivers contents that are in memory.
func (c *Client) whole(body []byte) delivery {
	return func(ctx context.Context, h mail.Heading) (reply *wire.Reply, err error) {
		err = c.sealed(ctx, func(to *mail.Recipient) error {
			var letter bytes.Buffer
			w, err := c.begin(&letter, to, h)
			if err != nil {
				return err
			}
			if _, err := w.Write(body); err != nil {
				return err
			}
			if err := w.Close(); err != nil {
				return err
			}
			answer, err := c.cfg.Host.Deliver(ctx, &letter)
			if err != nil {
				return err
			}
			defer answer.Close()
			reply, _, err = c.readAnswer(w.Answers(), answer)
			return err
		})
		return reply, err
	}
}

// Stream delivers contents of any size, and returns what the app streams back. The caller reads that to io.EOF, which says that
// nothing is missing, and closes it. An app that streams nothing back posts its answer, if it has one.
//
// Contents that are an io.Seeker are sent again when that helps; others only once. If the app has taken the letter and its first answer
// got lost, reading fails with ErrAnswerLost.
func (c *Client) Stream(ctx context.Context, topic string, contents io.Reader) (io.ReadCloser, error) {
	var back *stream
	again, first := rewind(contents), true
	_, err := c.send(ctx, topic, false, func(ctx context.Context, h mail.Heading) (reply *wire.Reply, err error) {
		err = c.sealed(ctx, func(to *mail.Recipient) error {
			if !first {
				if err := again(); err != nil {
					return err
				}
			}
			first = false
			if back != nil { // of a delivery that the app has refused
				back.Close()
			}
			reply, back, err = c.upload(ctx, to, h, contents)
			return err
		})
		return reply, err
	})
	if err != nil {
		if back != nil {
			back.Close()
		}
		return nil, err
	}
	return back, nil
}

// errContents ends attempts, because the contents cannot be read again.
var errContents = errors.New("client: the contents cannot be sent again")

// rewind returns what puts contents back to where they are now.
func rewind(contents io.Reader) func() error {
	seeker, ok := contents.(io.Seeker)
	start, err := int64(0), error(nil)
	if ok {
		start, err = seeker.Seek(0, io.SeekCurrent)
	}
	return func() error {
		if !ok || err != nil {
			return fmt.Errorf("%w: they do not implement io.Seeker", errContents)
		}
		if _, err := seeker.Seek(start, io.SeekStart); err != nil {
			return fmt.Errorf("%w: %w", errContents, err)
		}
		return nil
	}
}

// stream is an answer that is being read.
type stream struct {
	io.Reader
	body io.Closer
}

func (s *stream) Close() error { return s.body.Close() }

// lost is the stream of a letter that an earlier delivery has brought.
type lost struct{}

func (lost) Read([]byte) (int, error) { return 0, ErrAnswerLost }

// upload seals contents while they are sent.
func (c *Client) upload(ctx context.Context, to *mail.Recipient, h mail.Heading, contents io.Reader) (*wire.Reply, *stream, error) {
	in, out := io.Pipe()
	answers, sealed := make(chan *mail.Answers, 1), make(chan struct{})
	go func() {
		defer close(sealed)
		out.CloseWithError(c.pour(out, to, h, contents, answers))
	}()
	// The host may answer before the letter has ended. Contents belong to the caller again once this returns.
	defer func() { in.Close(); <-sealed }()
	body, err := c.cfg.Host.Deliver(ctx, in)
	if err != nil {
		return nil, nil, err
	}
	answer := bufio.NewReader(body)
	if _, err := answer.Peek(1); err != nil { // Deliver may return before the letter has begun
		body.Close()
		return nil, nil, fmt.Errorf("client: no response from the host: %w", err)
	}
	var opener *mail.Answers
	select {
	case opener = <-answers:
	default: // who could read the letter cannot have answered yet
	}
	reply, rest, err := c.readAnswer(opener, answer)
	if err != nil {
		body.Close()
		return nil, nil, err
	}
	if reply.Code != wire.OK { // an app streams back only to the delivery that it takes
		return reply, &stream{lost{}, body}, nil
	}
	return reply, &stream{rest, body}, nil
}

// pour writes a letter, and says what opens its answers before its contents are read.
func (c *Client) pour(out io.Writer, to *mail.Recipient, h mail.Heading, contents io.Reader, answers chan<- *mail.Answers) error {
	w, err := c.begin(out, to, h)
	if err != nil {
		return err
	}
	answers <- w.Answers()
	if _, err := io.Copy(w, contents); err != nil {
		return fmt.Errorf("%w: %w", errContents, err)
	}
	return w.Close()
}

// send has a letter delivered. Where the enclave has forgotten this sender after a long silence, it begins anew.
func (c *Client) send(ctx context.Context, topic string, call bool, deliver delivery) (none mail.LetterID, _ error) {
	leave, err := c.enter(ctx, topic)
	if err != nil {
		return none, err
	}
	defer leave()
	for {
		last, err := c.settle(ctx, topic)
		if err != nil {
			return none, err
		}
		letter, again, err := c.attempt(ctx, topic, last, call, deliver)
		if err == nil && !again {
			return letter, nil
		}
		c.hangUp(letter)
		if err != nil {
			return none, err
		}
	}
}

// attempt numbers a letter, has it delivered and acts on what the enclave says.
func (c *Client) attempt(ctx context.Context, topic string, last place, call bool, deliver delivery) (_ mail.LetterID, again bool, _ error) {
	h := mail.NewHeading(topic)
	if last.Sequence > 0 {
		h = mail.Heading{Topic: topic, Sequence: last.Sequence, ID: mail.LetterID(last.ID)}.Next()
	}
	next := place{Sequence: h.Sequence, ID: id(h.ID), Previous: id(h.Previous), Open: true, At: c.cfg.Clock().Unix()}
	if err := c.write(topic, next, call); err != nil {
		return h.ID, false, err
	}
	reply, err := deliver(ctx, h)
	if err != nil {
		return h.ID, false, fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	if reply.Code == wire.Gap || reply.Code == wire.Forked {
		if again, err := c.forgotten(topic, last, reply); again || err != nil {
			return h.ID, again, err
		}
	}
	return h.ID, false, c.conclude(topic, next, reply)
}

// write keeps the place of a letter before it leaves.
func (c *Client) write(topic string, next place, call bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if call {
		c.calls[mail.LetterID(next.ID)] = true
	}
	return c.save(func(s *state) {
		s.Topics[topic] = next
		if call {
			s.called(next.ID)
		}
	})
}

// conclude keeps what became of a letter, and returns why it was not taken.
func (c *Client) conclude(topic string, next place, reply *wire.Reply) error {
	placed := reply.Last == next.Sequence && id(reply.LastID) == next.ID
	next.Open, next.Void = false, reply.LastVoid
	switch code := reply.Code; {
	case code == wire.Unknown:
		return fmt.Errorf("%w: %s", ErrUnknown, reply.Detail)
	case code == wire.Gap, code == wire.Forked, !placed && (code == wire.OK || code == wire.Duplicate): // or a duplicate of another letter
		return misplaced(topic, next, reply)
	case !placed: // the app has not noted its refusal, so its host can deliver the letter later. The next one gives it up
		return fmt.Errorf("%w: %w", ErrUnknown, &Refused{reply.Code, reply.Detail})
	case !reply.LastVoid: // whatever the code: the host may show the refusal of a second delivery, by another build
		c.arrived(reply.Posts)
		return c.put(topic, next)
	}
	if err := c.put(topic, next, next.ID); err != nil {
		return err
	}
	return &Refused{reply.Code, reply.Detail}
}

// forgotten reports whether the enclave does not know the last letter, or the last post, because both are older than what it
// remembers. Then the client forgets it too.
func (c *Client) forgotten(topic string, last place, reply *wire.Reply) (bool, error) {
	if reply.Last == last.Sequence && id(reply.LastID) == last.ID {
		return c.forgotPosts(reply)
	}
	if reply.Last > 0 || last.Sequence == 0 || !c.mayForget(reply, last.At, last.At) {
		return false, nil
	}
	return true, c.put(topic, place{})
}

// mayForget reports whether the enclave may have forgotten what is from a time. It goes by a clock that its host sets, so this
// client has to have been silent for long enough by its own clock, too: since is when it last heard of the enclave's memory.
func (c *Client) mayForget(reply *wire.Reply, from, since int64) bool {
	return from < reply.Forgotten && since <= c.cfg.Clock().Unix()-reply.Idle
}

func (c *Client) forgotPosts(reply *wire.Reply) (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if post := c.state.Post; post.Number == 0 || !c.mayForget(reply, post.At, post.Had) {
		return false, nil
	}
	c.posts, c.seen, c.count = nil, 0, c.count+1
	return true, c.save(func(s *state) { s.Post, s.Done = mark{}, nil })
}

// enter lets one letter at a time go out on a topic.
func (c *Client) enter(ctx context.Context, topic string) (leave func(), err error) {
	c.mu.Lock()
	turn := c.topics[topic]
	if turn == nil {
		turn = &topicLock{held: make(chan struct{}, 1)}
		c.topics[topic] = turn
	}
	turn.users++
	c.mu.Unlock()
	forget := func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if turn.users--; turn.users == 0 {
			delete(c.topics, topic)
		}
	}
	select {
	case turn.held <- struct{}{}:
		return func() { <-turn.held; forget() }, nil
	case <-ctx.Done():
		forget()
		return nil, ctx.Err()
	}
}

// topicLock exists only while a goroutine holds it or waits for it.
type topicLock struct {
	held  chan struct{}
	users int // guarded by Client.mu
}

// put keeps the last letter on a topic. There will be no answer to those that were refused.
func (c *Client) put(topic string, p place, refused ...id) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.save(func(s *state) {
		for _, letter := range refused {
			s.hungUp(letter)
		}
		if s.Topics[topic] = p; p == (place{}) {
			delete(s.Topics, topic)
		}
	})
}

// noPosts asks for none.
const noPosts = math.MaxUint64

// settle returns the last letter on a topic. Where it is not known whether it was taken, it asks the enclave, which will not take
// it any more if it has not.
func (c *Client) settle(ctx context.Context, topic string) (place, error) {
	c.mu.Lock()
	last := c.state.Topics[topic]
	c.mu.Unlock()
	if !last.Open {
		return last, nil
	}
	open := &wire.Letter{Sequence: last.Sequence, ID: wire.ID(last.ID), Previous: wire.ID(last.Previous), At: last.At}
	if c.ahead(last) { // the enclave takes nothing of that day
		open.At = c.cfg.Clock().Unix()
	}
	reply, err := c.ask(ctx, wire.Poll{Topic: topic, GiveUp: open, Seen: noPosts})
	if err != nil {
		return last, err
	}
	// A first letter of a day that the enclave has forgotten is never taken, and nothing was confirmed that a rollback could hide.
	if reply.Last == 0 && (c.mayForget(reply, last.At, last.At) || (last.Sequence == 1 && last.At < reply.Forgotten)) {
		return place{}, c.put(topic, place{})
	}
	if reply.Last != last.Sequence || id(reply.LastID) != last.ID {
		return last, misplaced(topic, last, reply)
	}
	last.Open, last.Void = false, reply.LastVoid
	return last, c.put(topic, last)
}

// ahead reports whether a letter is dated more than a day from now: the clock was wrong, and has been set right.
func (c *Client) ahead(letter place) bool { return letter.At > c.cfg.Clock().Unix()+24*60*60 }

// misplaced says whose memory is older.
func misplaced(topic string, here place, reply *wire.Reply) error {
	why := ErrRolledBack
	if reply.Last > here.Sequence {
		why = ErrStale
	}
	return fmt.Errorf("%w: message %d was sent on %q, but the last one that the enclave knows is %d: %s", why, here.Sequence, topic, reply.Last, reply.Detail)
}

// Taken reports whether the enclave has taken the last letter on a topic, which is unknown after ErrUnknown and may be after a
// restart. A letter that was not taken never will be, so that it is safe to send the same again. Where the enclave cannot promise that, the
// error matches ErrUnknown.
func (c *Client) Taken(ctx context.Context, topic string) (bool, error) {
	leave, err := c.enter(ctx, topic)
	if err != nil {
		return false, err
	}
	defer leave()
	c.mu.Lock()
	before := c.state.Topics[topic]
	c.mu.Unlock()
	last, err := c.settle(ctx, topic)
	switch _, refused := errors.AsType[*Refused](err); {
	case refused: // the question, and not the letter
		err = fmt.Errorf("%w: %w", ErrUnknown, err)
	case err != nil:
	case last.Sequence < before.Sequence:
		err = fmt.Errorf("%w: the enclave's record of this sender has since expired", ErrUnknown)
	case last.Sequence == 1 && last.Void && c.ahead(last):
		err = fmt.Errorf("%w: it is dated in the future, and the enclave's record of this sender may expire before then", ErrUnknown)
	}
	return err == nil && last.Sequence > 0 && !last.Void, err
}

// Topics returns the topics on which this client remembers a letter, in order.
func (c *Client) Topics() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.state.Topics))
}

// Recall takes over what the enclave remembers of this sender on a topic of which this client remembers nothing, as after a loss of its
// state. What it does remember has to fit later on, too. On other topics it does nothing.
func (c *Client) Recall(ctx context.Context, topic string) error {
	c.mu.Lock()
	_, known := c.state.Topics[topic]
	blank := len(c.state.Topics) == 0 && c.state.Post.Number == 0 && len(c.state.Done) == 0
	c.mu.Unlock()
	switch {
	case known:
		return nil
	case blank:
		return c.Resume(ctx, topic)
	}
	return c.resume(ctx, topic)
}

// Resume goes on with what the enclave remembers, after ErrRolledBack or ErrStale, on these topics and with posts. What was lost
// stays lost: find out why first.
func (c *Client) Resume(ctx context.Context, topics ...string) error {
	for _, topic := range topics {
		if err := c.resume(ctx, topic); err != nil {
			return err
		}
	}
	reply, err := c.ask(ctx, wire.Poll{}) // only a question for posts tells which ones have expired, as in an old backup
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.posts, c.seen, c.count = nil, reply.Dropped, c.count+1
	return c.save(func(s *state) { s.Post, s.Done = c.dropped(reply), nil })
}

func (c *Client) resume(ctx context.Context, topic string) error {
	leave, err := c.enter(ctx, topic)
	if err != nil {
		return err
	}
	defer leave()
	reply, err := c.ask(ctx, wire.Poll{Topic: topic, Seen: noPosts})
	if err != nil {
		return err
	}
	return c.put(topic, place{Sequence: reply.Last, ID: id(reply.LastID), Void: reply.LastVoid, At: c.cfg.Clock().Unix()})
}
