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

// Send delivers a letter (a message to the app), and returns its id once the enclave confirms that it has accepted it. Use Next to receive
// the posts (messages from the app) that answer it. After ErrUnknown, call Taken to find out whether the letter was accepted. After a
// *Refused that does not match ErrUnknown, the letter has had no effect.
func (c *Client) Send(ctx context.Context, topic string, body []byte) (mail.LetterID, error) {
	const notACall = false
	return c.send(ctx, topic, notACall, c.deliverBytes(body))
}

// Call sends a letter, and waits for the app's answer to it. If the app never answers, Call waits until ctx ends. An answer that arrives
// after Call has returned is dropped.
func (c *Client) Call(ctx context.Context, topic string, body []byte) ([]byte, error) {
	const isCall = true
	id, err := c.send(ctx, topic, isCall, c.deliverBytes(body))
	if err != nil {
		return nil, err
	}
	defer c.endCall(id)
	post, err := c.awaitPost(ctx, func(p *Post) bool { return p.Answers == id })
	if err != nil {
		return nil, err
	}
	return post.Body, post.Done()
}

// A delivery sends a letter with the given heading, and returns the enclave's reply.
type delivery func(ctx context.Context, h mail.Heading) (*wire.Reply, error)

// deliverBytes returns the delivery for contents that are in memory.
func (c *Client) deliverBytes(body []byte) delivery {
	return func(ctx context.Context, h mail.Heading) (reply *wire.Reply, err error) {
		err = c.withRecipient(ctx, func(to *mail.Recipient) error {
			var letter bytes.Buffer
			w, err := c.startLetter(&letter, to, h)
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

// Stream delivers contents of any size, and returns the app's streamed response. The caller reads it until io.EOF, which proves that it is
// complete, and then closes it. An app that streams no response sends its answer as a post, if it has one.
//
// A failed delivery is retried only if contents is an io.Seeker. If the app has accepted the letter but its first response was lost, reading
// fails with ErrAnswerLost.
func (c *Client) Stream(ctx context.Context, topic string, contents io.Reader) (io.ReadCloser, error) {
	var response *answerStream
	rewind := newRewinder(contents)
	firstAttempt := true
	deliver := func(ctx context.Context, h mail.Heading) (reply *wire.Reply, err error) {
		err = c.withRecipient(ctx, func(to *mail.Recipient) error {
			if !firstAttempt {
				if err := rewind(); err != nil {
					return err
				}
			}
			firstAttempt = false
			if response != nil { // left over from an earlier delivery that the app has refused
				response.Close()
			}
			reply, response, err = c.upload(ctx, to, h, contents)
			return err
		})
		return reply, err
	}

	const notACall = false
	if _, err := c.send(ctx, topic, notACall, deliver); err != nil {
		if response != nil {
			response.Close()
		}
		return nil, err
	}
	return response, nil
}

// errNotRepeatable stops the retries of a delivery, because its contents cannot be read again.
var errNotRepeatable = errors.New("client: the contents cannot be sent again")

// newRewinder notes the position that contents has now, and returns a function that seeks back to that position.
func newRewinder(contents io.Reader) func() error {
	seeker, canSeek := contents.(io.Seeker)
	var start int64
	var err error
	if canSeek {
		start, err = seeker.Seek(0, io.SeekCurrent)
	}
	return func() error {
		if !canSeek || err != nil {
			return fmt.Errorf("%w: they do not implement io.Seeker", errNotRepeatable)
		}
		if _, err := seeker.Seek(start, io.SeekStart); err != nil {
			return fmt.Errorf("%w: %w", errNotRepeatable, err)
		}
		return nil
	}
}

// answerStream is the app's streamed response. Closing it closes the host's response body.
type answerStream struct {
	io.Reader
	body io.Closer
}

func (s *answerStream) Close() error { return s.body.Close() }

// lostAnswer stands in for the response to a letter that an earlier delivery attempt had already delivered.
type lostAnswer struct{}

func (lostAnswer) Read([]byte) (int, error) { return 0, ErrAnswerLost }

// upload encrypts contents while it sends them, and returns the enclave's reply and the response that follows it.
func (c *Client) upload(ctx context.Context, to *mail.Recipient, h mail.Heading, contents io.Reader) (*wire.Reply, *answerStream, error) {
	letterReader, letterWriter := io.Pipe()
	keysReady := make(chan *mail.Answers, 1)
	writerDone := make(chan struct{})
	go func() {
		defer close(writerDone)
		letterWriter.CloseWithError(c.writeLetter(letterWriter, to, h, contents, keysReady))
	}()
	// The host may respond before the letter has ended. Stop the writer, because the caller may use contents again once upload returns.
	defer func() {
		letterReader.Close()
		<-writerDone
	}()

	body, err := c.cfg.Host.Deliver(ctx, letterReader)
	if err != nil {
		return nil, nil, err
	}
	response := bufio.NewReader(body)
	// Wait for the first byte of the response, because Deliver may return before the letter has even begun.
	if _, err := response.Peek(1); err != nil {
		body.Close()
		return nil, nil, fmt.Errorf("client: no response from the host: %w", err)
	}

	var answerKeys *mail.Answers
	select {
	case answerKeys = <-keysReady:
	default:
		// The letter has not begun, so the response cannot be from the enclave. answerKeys stays nil, so readAnswer rejects it.
	}
	reply, rest, err := c.readAnswer(answerKeys, response)
	if err != nil {
		body.Close()
		return nil, nil, err
	}
	if reply.Code != wire.OK { // the app streams its response only to the delivery attempt that it accepts
		return reply, &answerStream{lostAnswer{}, body}, nil
	}
	return reply, &answerStream{rest, body}, nil
}

// writeLetter writes an encrypted letter with the given contents. Before it reads the contents, it sends the keys that decrypt the
// response to keysReady.
func (c *Client) writeLetter(out io.Writer, to *mail.Recipient, h mail.Heading, contents io.Reader, keysReady chan<- *mail.Answers) error {
	w, err := c.startLetter(out, to, h)
	if err != nil {
		return err
	}
	keysReady <- w.Answers()
	if _, err := io.Copy(w, contents); err != nil {
		return fmt.Errorf("%w: %w", errNotRepeatable, err)
	}
	return w.Close()
}

// send delivers the next letter on a topic. If isCall is set, the letter's answer is reserved for Call. If the enclave has forgotten
// this sender after a long idle time, send restarts the numbering and tries again.
func (c *Client) send(ctx context.Context, topic string, isCall bool, deliver delivery) (none mail.LetterID, _ error) {
	unlock, err := c.topicLocks.Lock(ctx, topic)
	if err != nil {
		return none, err
	}
	defer unlock()
	for {
		// Get the key before the letter is recorded, so that a failure is not ErrUnknown.
		if _, err := c.currentRecipient(ctx, nil); err != nil {
			return none, err
		}
		last, err := c.resolveLastLetter(ctx, topic)
		if err != nil {
			return none, err
		}
		letter, retry, err := c.sendOnce(ctx, topic, last, isCall, deliver)
		if err == nil && !retry {
			return letter, nil
		}
		c.endCall(letter)
		if err != nil {
			return none, err
		}
	}
}

// sendOnce creates the letter that follows last, delivers it, and records the outcome. If retry is true, the client has reset its
// state, and the letter must be sent again.
func (c *Client) sendOnce(
	ctx context.Context, topic string, last letterRecord, isCall bool, deliver delivery,
) (_ mail.LetterID, retry bool, _ error) {
	h := mail.NewHeading(topic)
	if last.Sequence > 0 {
		previous := mail.Heading{Topic: topic, Sequence: last.Sequence, ID: mail.LetterID(last.ID)}
		h = previous.Next()
	}
	next := letterRecord{Sequence: h.Sequence, ID: id(h.ID), Previous: id(h.Previous), Open: true, At: c.cfg.Clock().Unix()}
	if err := c.recordOutgoing(topic, next, isCall); err != nil {
		return h.ID, false, err
	}

	reply, err := deliver(ctx, h)
	if err != nil {
		return h.ID, false, fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	if reply.Code == wire.Gap || reply.Code == wire.Forked { // the enclave does not know the client's last letter or post
		if reset, err := c.resetIfForgotten(topic, last, reply); reset || err != nil {
			return h.ID, reset, err
		}
	}
	return h.ID, false, c.recordOutcome(topic, next, reply)
}

// recordOutgoing saves the record of a letter before the letter is sent.
func (c *Client) recordOutgoing(topic string, next letterRecord, isCall bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if isCall {
		c.activeCalls[mail.LetterID(next.ID)] = true
	}
	return c.updateState(func(s *state) {
		s.Topics[topic] = next
		if isCall {
			s.addCall(next.ID)
		}
	})
}

// recordOutcome saves whether the enclave has accepted a letter. It returns nil if so, and otherwise the reason.
func (c *Client) recordOutcome(topic string, sent letterRecord, reply *wire.Reply) error {
	recorded := reply.Last == sent.Sequence && id(reply.LastID) == sent.ID // the enclave's last letter on the topic is this one

	// Prepare the record for a known outcome. It is saved only in the cases below that call saveLastLetter.
	sent.Open = false
	sent.Void = reply.LastVoid

	switch {
	case reply.Code == wire.Unknown:
		return fmt.Errorf("%w: %s", ErrUnknown, reply.Detail)
	case reply.Code == wire.Gap || reply.Code == wire.Forked:
		return sequenceError(topic, sent, reply)
	case !recorded && (reply.Code == wire.OK || reply.Code == wire.Duplicate):
		// The enclave knows a different letter as the last one.
		return sequenceError(topic, sent, reply)
	case !recorded:
		// The app has not recorded its refusal, so the host can still deliver the letter later. The next letter cancels it.
		return fmt.Errorf("%w: %w", ErrUnknown, &Refused{reply.Code, reply.Detail})
	case !reply.LastVoid: // a void letter is one that was refused or cancelled
		// The letter was accepted, even if reply.Code is a refusal. The host may have delivered the letter a second time, to another
		// build, and may be showing that build's refusal.
		c.receivePosts(reply.Posts)
		return c.saveLastLetter(topic, sent)
	}

	// The enclave has refused the letter for good.
	refusedID := sent.ID
	if err := c.saveLastLetter(topic, sent, refusedID); err != nil {
		return err
	}
	return &Refused{reply.Code, reply.Detail}
}

// resetIfForgotten handles a reply in which the enclave does not know the client's last letter, or its last post. If the enclave may have
// expired that record because the sender was idle, the client forgets it too, and the result is true.
func (c *Client) resetIfForgotten(topic string, last letterRecord, reply *wire.Reply) (reset bool, _ error) {
	if reply.Last == last.Sequence && id(reply.LastID) == last.ID {
		return c.resetPostsIfForgotten(reply) // the letters agree, so the mismatch is about the posts
	}
	// Expiry explains the mismatch only if the enclave has no letter on the topic, while the client has one that is old enough.
	if reply.Last > 0 || last.Sequence == 0 || !c.mayHaveForgotten(reply, last.At, last.At) {
		return false, nil
	}
	return true, c.saveLastLetter(topic, letterRecord{})
}

// mayHaveForgotten reports whether the enclave may have expired a record that was created at the Unix time createdAt. The enclave's
// clock is set by its host. So this client's own clock must also show a long enough idle time since confirmedAt, which is when the
// client last knew that the enclave had the record. For a letter, callers pass the time at which it was written as both.
func (c *Client) mayHaveForgotten(reply *wire.Reply, createdAt, confirmedAt int64) bool {
	return createdAt < reply.Forgotten && confirmedAt <= c.cfg.Clock().Unix()-reply.Idle
}

// resetPostsIfForgotten restarts the numbering of posts if the enclave may have expired its record of them, and reports whether it did.
func (c *Client) resetPostsIfForgotten(reply *wire.Reply) (bool, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if post := c.state.Post; post.Number == 0 || !c.mayHaveForgotten(reply, post.At, post.Had) {
		return false, nil
	}
	c.inbox = nil
	c.lastReceived = 0
	c.numbering++
	return true, c.restartPostsAt(postMark{})
}

// saveLastLetter saves the record of the last letter on a topic. The zero record removes the topic. It also stops expecting answers to
// any refused letters that the caller names.
func (c *Client) saveLastLetter(topic string, last letterRecord, refused ...id) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.updateState(func(s *state) {
		for _, letter := range refused {
			s.removeCall(letter)
		}
		if last == (letterRecord{}) {
			delete(s.Topics, topic)
		} else {
			s.Topics[topic] = last
		}
	})
}

// noPosts is the value of wire.Poll.Seen that requests no posts.
const noPosts = math.MaxUint64

// resolveLastLetter returns the record of the last letter on a topic. If it is unknown whether that letter was accepted, it asks the enclave.
// The request also cancels the letter, so that the enclave cannot accept it later.
func (c *Client) resolveLastLetter(ctx context.Context, topic string) (letterRecord, error) {
	c.mu.Lock()
	last := c.state.Topics[topic]
	c.mu.Unlock()
	if !last.Open { // the outcome is already known
		return last, nil
	}

	giveUp := &wire.Letter{Sequence: last.Sequence, ID: wire.ID(last.ID), Previous: wire.ID(last.Previous), At: last.At}
	if c.isFutureDated(last) { // the enclave would refuse a request with that date
		giveUp.At = c.cfg.Clock().Unix()
	}
	reply, err := c.sendPoll(ctx, wire.Poll{Topic: topic, GiveUp: giveUp, Seen: noPosts})
	if err != nil {
		return last, err
	}

	// The enclave may have expired its record of the topic. Normally the client's own idle time must confirm that. The exception is a
	// topic's first letter that dates from the period that the enclave has forgotten: the enclave never accepts such a letter, and there
	// is no earlier, confirmed letter that a rollback could hide.
	expiredFirstLetter := last.Sequence == 1 && last.At < reply.Forgotten
	if reply.Last == 0 && (c.mayHaveForgotten(reply, last.At, last.At) || expiredFirstLetter) {
		return letterRecord{}, c.saveLastLetter(topic, letterRecord{})
	}
	if reply.Last != last.Sequence || id(reply.LastID) != last.ID {
		return last, sequenceError(topic, last, reply)
	}
	last.Open = false
	last.Void = reply.LastVoid
	return last, c.saveLastLetter(topic, last)
}

// isFutureDated reports whether a letter is dated more than a day from now. That happens if the clock was wrong, and has been corrected.
func (c *Client) isFutureDated(letter letterRecord) bool {
	const secondsPerDay = 24 * 60 * 60
	return letter.At > c.cfg.Clock().Unix()+secondsPerDay
}

// sequenceError returns the error for an enclave that disagrees about the last letter: ErrStale if the enclave is ahead of the client, and
// otherwise ErrRolledBack.
func sequenceError(topic string, local letterRecord, reply *wire.Reply) error {
	cause := ErrRolledBack
	if reply.Last > local.Sequence {
		cause = ErrStale
	}
	return fmt.Errorf("%w: message %d was sent on %q, but the last one that the enclave knows is %d: %s",
		cause, local.Sequence, topic, reply.Last, reply.Detail)
}

// Taken reports whether the enclave has accepted the last letter on a topic. That is unknown after ErrUnknown, and may be unknown after a
// restart. If the result is false, the letter will never be accepted, so it is safe to send the same contents again. If the enclave cannot
// guarantee that, the error matches ErrUnknown.
func (c *Client) Taken(ctx context.Context, topic string) (bool, error) {
	unlock, err := c.topicLocks.Lock(ctx, topic)
	if err != nil {
		return false, err
	}
	defer unlock()
	c.mu.Lock()
	before := c.state.Topics[topic]
	c.mu.Unlock()

	last, err := c.resolveLastLetter(ctx, topic)
	if _, refused := errors.AsType[*Refused](err); refused {
		// The enclave has refused the query, which says nothing about the letter.
		return false, fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	if err != nil {
		return false, err
	}
	if last.Sequence < before.Sequence { // resolveLastLetter has removed the record of the topic
		return false, fmt.Errorf("%w: the enclave's record of this sender has since expired", ErrUnknown)
	}
	if last.Sequence == 1 && last.Void && c.isFutureDated(last) {
		return false, fmt.Errorf("%w: it is dated in the future, and the enclave's record of this sender may expire before then", ErrUnknown)
	}
	return last.Sequence > 0 && !last.Void, nil
}

// Topics returns the sorted names of the topics on which this client has a record of a letter.
func (c *Client) Topics() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.state.Topics))
}

// Recall adopts the enclave's record of this sender for a topic of which the client has no record, for example after it has lost its state. It
// does nothing for a topic that the client knows. Whatever the client still remembers stays, and must continue to match the enclave's records.
func (c *Client) Recall(ctx context.Context, topic string) error {
	c.mu.Lock()
	_, known := c.state.Topics[topic]
	stateIsEmpty := len(c.state.Topics) == 0 && c.state.Post.Number == 0 && len(c.state.Done) == 0
	c.mu.Unlock()
	switch {
	case known:
		return nil
	case stateIsEmpty:
		return c.Resume(ctx, topic)
	}
	return c.resumeTopic(ctx, topic)
}

// Resume adopts the enclave's records of the given topics and of the posts, so that the client can continue after ErrRolledBack or ErrStale.
// It does not bring back what was lost, so find out the cause first.
func (c *Client) Resume(ctx context.Context, topics ...string) error {
	for _, topic := range topics {
		if err := c.resumeTopic(ctx, topic); err != nil {
			return err
		}
	}
	// Only a poll for posts reports which posts the enclave has dropped. A state from an old backup may still expect those posts.
	reply, err := c.sendPoll(ctx, wire.Poll{})
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inbox = nil
	c.lastReceived = reply.Dropped
	c.numbering++
	return c.restartPostsAt(c.droppedMark(reply))
}

// resumeTopic replaces the client's record of the last letter on a topic with the enclave's.
func (c *Client) resumeTopic(ctx context.Context, topic string) error {
	unlock, err := c.topicLocks.Lock(ctx, topic)
	if err != nil {
		return err
	}
	defer unlock()
	reply, err := c.sendPoll(ctx, wire.Poll{Topic: topic, Seen: noPosts})
	if err != nil {
		return err
	}
	last := letterRecord{Sequence: reply.Last, ID: id(reply.LastID), Void: reply.LastVoid, At: c.cfg.Clock().Unix()}
	return c.saveLastLetter(topic, last)
}
