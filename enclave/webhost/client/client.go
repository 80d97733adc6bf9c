package client

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave/attested"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/enclave/mailbox/wire"
	"github.com/claviger/claviger/internal/keyedlock"
	"github.com/claviger/claviger/policy"
)

// Config describes which app to trust and how to reach it. Host is required. So is either Recipient, or both Verifier and Constraint.
type Config struct {
	Host Host
	// Verifier verifies the app's evidence against the root of trust, and Constraint describes the code that the app must run. Pin
	// the constraint in a place that your users trust.
	Verifier   *attest.Verifier
	Constraint policy.Constraint
	// Collateral, if set, fetches collateral from a source of your own. Otherwise the client uses the collateral from the host.
	Collateral func(ctx context.Context, quote []byte) (*attest.Collateral, error)
	// Recipient is the app's public key, as signed by the key service. With it, the client requests no evidence, because the service
	// releases the private key only to code that the key's policy allows.
	Recipient *mail.Recipient
	// AskKey gets the newest Recipient from the key service. With it, the client follows rotations of the app's key. It calls AskKey
	// before a letter (a message to the app) if the last call was over a minute ago, and when the app reports a newer key. If it
	// fails, the client sends nothing. Open sets this field.
	AskKey func(ctx context.Context) (*mail.Recipient, error)

	// Sender is the client's identity. If it is nil, the client gets a new random identity, and needs no State.
	Sender *mail.Sender
	// State is the value that was last passed to Save, or nil for the first run.
	State []byte
	// Save stores the client's state. The client sends a letter, or marks a post (a message from the app) as done, only after
	// Save has succeeded. If Save is nil, the state is not stored.
	Save func(state []byte) error
	// Envelope is attached to each letter unencrypted, for example for routing. Intermediaries can read it, but cannot change it.
	Envelope []byte
	// Padding hides the size of letters; nil means mail.PowersOfTwo.
	Padding mail.Padding
	// Clock returns the current time; nil means time.Now.
	Clock func() time.Time
}

// evidenceMaxAge is the age at which the app's evidence is requested again, because the TCB status of its machine may change.
const evidenceMaxAge = time.Hour

const (
	keyMaxAge     = time.Minute      // how long a client relies on a key that can be rotated
	askKeyTimeout = 30 * time.Second // for one call of Config.AskKey; it outlasts a leader election
)

// Client connects one sender to an app. It is safe for concurrent use.
type Client struct {
	cfg Config

	pollLock      chan struct{}         // allows one poll for posts at a time
	recipientLock chan struct{}         // allows one update of recipient at a time
	topicLocks    keyedlock.Set[string] // each allows one letter at a time on its topic

	mu           sync.Mutex // guards the following fields
	state        *state
	inbox        []*Post                // posts that have arrived, and were not returned to a caller yet
	lastReceived uint64                 // the number up to which all posts have arrived
	activeCalls  map[mail.LetterID]bool // the letters whose answer a Call is waiting for
	numbering    int                    // incremented whenever the numbering of posts restarts
	postsChanged chan struct{}          // closed and replaced when posts are added to inbox

	recipient     *mail.Recipient // the app's public key
	proof         *attested.Proof // the verified evidence for recipient; nil with Config.Recipient
	recipientTime time.Time       // when the request for recipient began
}

// New checks the configuration, and returns a Client. It does not connect.
func New(cfg Config) (*Client, error) {
	switch {
	case cfg.Host == nil:
		return nil, fmt.Errorf("%w: Host is missing", ErrConfig)
	case cfg.Recipient == nil && (cfg.Verifier == nil || cfg.Constraint.IsZero()):
		return nil, fmt.Errorf("%w: set Verifier and Constraint, or Recipient", ErrConfig)
	case cfg.Recipient == nil && cfg.AskKey != nil:
		return nil, fmt.Errorf("%w: AskKey requires Recipient: set both", ErrConfig)
	case len(cfg.Envelope) > mail.MaxEnvelope:
		return nil, fmt.Errorf("%w: Envelope can have at most %d bytes", ErrConfig, mail.MaxEnvelope)
	case cfg.Sender == nil && len(cfg.State) > 0:
		return nil, fmt.Errorf("%w: State requires Sender", ErrConfig)
	}
	if cfg.Sender == nil {
		sender, err := mail.NewRandomSender()
		if err != nil {
			return nil, err
		}
		cfg.Sender = sender
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	if cfg.Save == nil {
		cfg.Save = func([]byte) error { return nil }
	}
	s, err := readState(cfg.State, cfg.Sender.Key())
	if err != nil {
		return nil, err
	}
	return &Client{
		cfg:           cfg,
		pollLock:      make(chan struct{}, 1),
		recipientLock: make(chan struct{}, 1),
		state:         s,
		lastReceived:  s.Post.Number,
		activeCalls:   map[mail.LetterID]bool{},
		postsChanged:  make(chan struct{}),
		recipient:     cfg.Recipient,
		recipientTime: cfg.Clock(),
	}, nil
}

// updateState applies change to the state, and saves the result. If saving fails, it undoes the change. The caller holds mu.
func (c *Client) updateState(change func(s *state)) error {
	before, err := c.state.marshal()
	if err != nil {
		return err
	}
	change(c.state)
	if err := c.saveIfChanged(before); err != nil {
		if old, readErr := readState(before, c.cfg.Sender.Key()); readErr == nil {
			c.state = old
		}
		return fmt.Errorf("client: saving the state: %w", err)
	}
	return nil
}

// saveIfChanged calls Config.Save, unless the state still has the given encoding. The caller holds mu.
func (c *Client) saveIfChanged(before []byte) error {
	raw, err := c.state.marshal()
	if err != nil {
		return err
	}
	if bytes.Equal(raw, before) {
		return nil
	}
	return c.cfg.Save(raw)
}

// Connect verifies the app's evidence, unless that was done recently, and returns the proof. The proof is nil for a Config with Recipient.
// Calling Connect is optional, because the other methods verify the evidence when they need to.
func (c *Client) Connect(ctx context.Context) (*attested.Proof, error) {
	_, err := c.currentRecipient(ctx, nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.proof, err
}

// currentRecipient returns the app's public key. It first refreshes that key if it is old, or if it is the key in rejected.
// The argument rejected is a key that the app cannot decrypt with, according to the host, or nil if there was no such report.
func (c *Client) currentRecipient(ctx context.Context, rejected *mail.Recipient) (*mail.Recipient, error) {
	if c.cfg.Recipient != nil && c.cfg.AskKey == nil {
		return c.cfg.Recipient, nil
	}
	select {
	case c.recipientLock <- struct{}{}:
		defer func() { <-c.recipientLock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	c.mu.Lock()
	cached := c.recipient
	isRecent := c.isRecent(c.recipientTime, c.cfg.AskKey != nil || (c.proof != nil && c.proof.KeyRotates))
	c.mu.Unlock()
	switch {
	case cached != nil && cached != rejected && isRecent:
		return cached, nil
	case c.cfg.AskKey != nil:
		return c.refreshKey(ctx)
	}
	return c.refreshEvidence(ctx)
}

// isRecent reports whether the client may still encrypt to a key that it requested at the given time.
func (c *Client) isRecent(requestedAt time.Time, rotates bool) bool {
	now := c.cfg.Clock()
	// The monotonic clock stops while the machine is suspended, so the wall clock counts too.
	age := max(now.Sub(requestedAt), now.Sub(requestedAt.Round(0)))
	if rotates {
		return age < keyMaxAge
	}
	return age < evidenceMaxAge
}

// refreshEvidence verifies new evidence of the app, and makes its key the current one. The caller holds recipientLock.
func (c *Client) refreshEvidence(ctx context.Context) (*mail.Recipient, error) {
	began := c.cfg.Clock()
	proof, err := c.attestApp(ctx)
	// If the collateral is outdated, try again, because another instance of the app may have the newest.
	for attempt := 1; errors.Is(err, ErrCollateral) && attempt < maxAttempts; attempt++ {
		proof, err = c.attestApp(ctx)
	}
	if err != nil {
		return nil, err
	}
	if proof.KeyRotates && !c.isRecent(began, proof.KeyRotates) {
		return nil, errors.New("client: the app's evidence took over a minute to arrive, so its key may have been rotated; try again")
	}
	suite, err := mail.ParseSuite(proof.KeyType)
	if err != nil {
		return nil, err
	}
	recipient, err := mail.ParseRecipientOf(suite, proof.PublicKey)
	if err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if evaluation, ok := tcbEvaluation(proof); ok {
		if err := c.updateState(func(s *state) { s.Evaluation = evaluation }); err != nil {
			return nil, err
		}
	}
	c.recipient = recipient
	c.proof = proof
	c.recipientTime = began
	return recipient, nil
}

// refreshKey requests the newest key from the key service. The host can cause an outage, so the last key is no fallback: a revoked
// build may know it.
func (c *Client) refreshKey(ctx context.Context) (*mail.Recipient, error) {
	ctx, cancel := context.WithTimeout(ctx, askKeyTimeout)
	defer cancel()
	began := c.cfg.Clock()
	recipient, err := c.cfg.AskKey(ctx)
	if err != nil {
		return nil, fmt.Errorf("client: the cluster has not confirmed the app's newest key: %w", err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.recipient = recipient
	c.recipientTime = began
	return recipient, nil
}

// tcbEvaluation returns Intel's TCB evaluation number of the collateral in a proof. Evidence from AMD or AWS has no such number.
func tcbEvaluation(proof *attested.Proof) (evaluation int, ok bool) {
	claims := proof.Verified.Claims()
	return claims.Collateral.TCBEvaluation, claims.SNP == nil && claims.Nitro == nil
}

// checkCollateralRecent returns ErrCollateral if a proof has older collateral than the host has shown before.
func (c *Client) checkCollateralRecent(proof *attested.Proof) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if evaluation, ok := tcbEvaluation(proof); ok && evaluation < c.state.Evaluation {
		return fmt.Errorf("%w: TCB evaluation %d, previously %d", ErrCollateral, evaluation, c.state.Evaluation)
	}
	return nil
}

// attestApp requests and verifies the app's evidence. The evidence must cover a new challenge, so that the host cannot replay older
// evidence.
func (c *Client) attestApp(ctx context.Context) (*attested.Proof, error) {
	expect := attested.Expect{
		Verifier:   c.cfg.Verifier,
		Constraint: c.cfg.Constraint,
		Challenge:  make([]byte, attested.ChallengeSize),
	}
	_, _ = rand.Read(expect.Challenge) // never fails

	var raw []byte
	err := c.withRetries(ctx, func() (err error) {
		raw, err = c.cfg.Host.Attestation(ctx, expect.Challenge)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("client: asking for evidence: %w", err)
	}

	if c.cfg.Collateral != nil {
		expect.Collateral = func(quote []byte) (*attest.Collateral, error) { return c.cfg.Collateral(ctx, quote) }
	}
	// Read the clock after all retries, because AWS's evidence is not valid before the time of its creation.
	expect.Now = c.cfg.Clock()
	proof, err := attested.Verify(raw, expect)
	if err != nil {
		return nil, err
	}
	return proof, c.checkCollateralRecent(proof)
}

const (
	maxAttempts    = 5
	initialBackoff = 250 * time.Millisecond
	maxRetryAfter  = 30 * time.Second // the longest delay that the host can request
)

// withRetries calls work, and retries it with exponential backoff after a temporary error.
func (c *Client) withRetries(ctx context.Context, work func() error) error {
	backoff := initialBackoff
	for attempt := 1; ; attempt++ {
		err := work()
		if err == nil || attempt == maxAttempts || !isTemporary(err) {
			return err
		}

		wait := backoff
		if p, ok := errors.AsType[*Problem](err); ok {
			wait = max(wait, min(p.RetryAfter, maxRetryAfter))
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return err
		}
		backoff *= 2
	}
}

// sendPoll sends a poll, which is safe to repeat any number of times, and returns the enclave's reply.
func (c *Client) sendPoll(ctx context.Context, p wire.Poll) (reply *wire.Reply, err error) {
	raw, err := wire.Marshal(&p)
	if err != nil {
		return nil, err
	}
	err = c.withRecipient(ctx, func(to *mail.Recipient) error {
		var letter bytes.Buffer
		w, err := c.cfg.Sender.Write(&letter, to, []byte(wire.PollInfo), mail.NewHeading(wire.PollTopic), c.cfg.Padding)
		if err != nil {
			return err
		}
		if _, err := w.Write(raw); err != nil {
			return err
		}
		if err := w.Close(); err != nil {
			return err
		}
		body, err := c.cfg.Host.Poll(ctx, &letter)
		if err != nil {
			return err
		}
		defer body.Close()
		reply, _, err = c.readAnswer(w.Answers(), body)
		return err
	})
	if err != nil {
		return reply, err
	}
	if reply.Code != wire.OK && reply.Code != wire.Forked { // Forked means that the enclave does not know the last post; callers handle that
		return reply, &Refused{reply.Code, reply.Detail}
	}
	return reply, nil
}

// withRecipient calls work with the app's public key. It calls work again if the app has changed its key, or after a temporary failure.
func (c *Client) withRecipient(ctx context.Context, work func(to *mail.Recipient) error) error {
	var rejected *mail.Recipient
	var lastErr error
	for range maxAttempts {
		to, err := c.currentRecipient(ctx, rejected)
		if err != nil {
			return err
		}
		if rejected != nil && bytes.Equal(rejected.Bytes(), to.Bytes()) {
			// The refresh has returned the rejected key again, so another attempt is pointless. Only the untrusted host has claimed that the
			// app cannot decrypt with that key.
			return c.explainRejectedKey(lastErr)
		}
		lastErr = c.withRetries(ctx, func() error { return work(to) })
		if p, ok := errors.AsType[*Problem](lastErr); !ok || p.Code != "cannot_open" {
			return lastErr
		}
		rejected = to
	}
	return lastErr
}

// explainRejectedKey adds a remedy to the error for a key from the key service that the app does not accept.
func (c *Client) explainRejectedKey(err error) error {
	switch {
	case c.cfg.AskKey != nil:
		return fmt.Errorf("%w; the message was encrypted to the policy's newest key: check the app name and the policy. An "+
			"app whose SDK predates key rotation has only version 1: update the app, or request that version", err)
	case c.cfg.Recipient != nil:
		return fmt.Errorf(
			"%w; if the policy's keys were retired, or this sender has used a newer version, ask the cluster for Config.Recipient again, or set Config.AskKey",
			err)
	}
	return err
}

// startLetter writes the part of a letter that precedes the contents, and returns the writer for the contents.
func (c *Client) startLetter(out io.Writer, to *mail.Recipient, h mail.Heading) (*mail.LetterWriter, error) {
	h.Envelope = c.cfg.Envelope
	w, err := c.cfg.Sender.Write(out, to, []byte(wire.LetterInfo), h, c.cfg.Padding)
	if err != nil {
		return nil, err
	}
	// Tell the app which post the client has processed last, so that it can delete the posts up to that one.
	c.mu.Lock()
	front := wire.Front{Had: c.state.Post.Number, HadID: wire.ID(c.state.Post.ID), At: c.cfg.Clock().Unix()}
	c.mu.Unlock()
	return w, wire.Write(w, &front)
}

// readAnswer decrypts the enclave's response. It returns the reply, and a reader for any data that the app streams after it.
func (c *Client) readAnswer(answers *mail.Answers, in io.Reader) (*wire.Reply, *mail.Answer, error) {
	a, err := answers.Open(in)
	if err != nil {
		return nil, nil, fmt.Errorf("client: the host returned something other than the enclave's response: %w", err)
	}
	reply, err := wire.ReadReply(a)
	if err != nil {
		return reply, a, err
	}
	if reply.OldKey {
		c.mu.Lock()
		c.recipientTime = time.Time{} // the app has a newer key, so refresh the key before the next letter
		c.mu.Unlock()
	}
	return reply, a, nil
}
