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
	"github.com/claviger/claviger/policy"
)

// Config says which app to trust and how to reach it. Host is required, and either Verifier and Constraint or Recipient.
type Config struct {
	Host Host
	// Verifier knows the root of trust, and Constraint the app's code: pin it where your users trust it.
	Verifier   *attest.Verifier
	Constraint policy.Constraint
	// Collateral, if set, fetches collateral from a source of your own; else the one that the host shows is used.
	Collateral func(ctx context.Context, quote []byte) (*attest.Collateral, error)
	// Recipient is the app's key if it comes from the key service, signed. No evidence is asked for then: the service gives the
	// key to nobody but the code that its policy names.
	Recipient *mail.Recipient
	// AskKey gets the newest Recipient from the key service. With it, the client follows rotations of the app's key: it asks before a letter if it
	// has not for a minute, and when the app has a newer key. While the service does not answer, letters go to the last key. Open sets it.
	AskKey func(ctx context.Context) (*mail.Recipient, error)

	// Sender is who writes; nil is a new one, whom the app has never seen. It needs no State then.
	Sender *mail.Sender
	// State is what Save was last given, nil at first.
	State []byte
	// Save keeps the state. Letters are sent and posts are done only after it has succeeded. Nil keeps nothing.
	Save func(state []byte) error
	// Envelope is what everybody on the way can read of each letter, and nobody can change, such as for routing.
	Envelope []byte
	// Padding hides the size of letters; nil means mail.PowersOfTwo.
	Padding mail.Padding
	// Clock is the local clock if it is nil.
	Clock func() time.Time
}

// renewAfter is the age at which the app's evidence is asked for anew, since what is known of its machine may change.
const renewAfter = time.Hour

const (
	keyTime    = time.Minute     // how long a client relies on a key from Config.AskKey
	askKeyTime = 5 * time.Second // for that function
)

// Client is one sender's way to an app. It is safe for concurrent use.
type Client struct {
	cfg Config

	mu      sync.Mutex
	state   *state                 // guarded by mu
	topics  map[string]*topicLock  // one letter at a time on each; guarded by mu
	posts   []*Post                // that have arrived and were not given to anybody; guarded by mu
	seen    uint64                 // the last post that has arrived, with all before it; guarded by mu
	calls   map[mail.LetterID]bool // letters whose answer a Call waits for; guarded by mu
	count   int                    // how often the numbers of posts have begun anew; guarded by mu
	changed chan struct{}          // closed when posts have come; guarded by mu
	polling chan struct{}          // one at a time

	proving  chan struct{}   // one at a time
	to       *mail.Recipient // guarded by mu
	proof    *attested.Proof // guarded by mu
	provedAt time.Time       // guarded by mu
}

// New checks the configuration. It does not connect.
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
		var err error
		if cfg.Sender, err = mail.NewRandomSender(); err != nil {
			return nil, err
		}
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
		cfg: cfg, state: s, topics: map[string]*topicLock{}, calls: map[mail.LetterID]bool{}, changed: make(chan struct{}),
		polling: make(chan struct{}, 1), proving: make(chan struct{}, 1), to: cfg.Recipient, provedAt: cfg.Clock(), seen: s.Post.Number,
	}, nil
}

// save keeps what change does to the state, or changes nothing. The caller holds mu.
func (c *Client) save(change func(s *state)) error {
	before, err := c.state.marshal()
	if err != nil {
		return err
	}
	change(c.state)
	raw, err := c.state.marshal()
	if err == nil && !bytes.Equal(raw, before) {
		err = c.cfg.Save(raw)
	}
	if err != nil {
		if old, bad := readState(before, c.cfg.Sender.Key()); bad == nil {
			c.state = old
		}
		return fmt.Errorf("client: saving the state: %w", err)
	}
	return nil
}

// Connect verifies the app's evidence, unless that was done lately, and returns what it proves: nil for a Config with Recipient.
// All other methods do so by themselves.
func (c *Client) Connect(ctx context.Context) (*attested.Proof, error) {
	_, err := c.recipient(ctx, nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.proof, err
}

// recipient returns the key to seal to. If it is the one that did not do, the evidence or the key service is asked again.
func (c *Client) recipient(ctx context.Context, wrong *mail.Recipient) (*mail.Recipient, error) {
	if c.cfg.Recipient != nil && c.cfg.AskKey == nil {
		return c.cfg.Recipient, nil
	}
	select {
	case c.proving <- struct{}{}:
		defer func() { <-c.proving }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c.mu.Lock()
	to, age := c.to, c.cfg.Clock().Sub(c.provedAt)
	c.mu.Unlock()
	if c.cfg.AskKey != nil && (to == wrong || age >= keyTime) {
		return c.askKey(ctx, to == wrong)
	}
	if to != nil && to != wrong && age < renewAfter {
		return to, nil
	}
	proof, err := c.prove(ctx)
	for n := 1; errors.Is(err, ErrCollateral) && n < attempts; n++ { // another instance of the app may have the newest
		proof, err = c.prove(ctx)
	}
	if err != nil {
		return nil, err
	}
	suite, err := mail.ParseSuite(proof.KeyType)
	if err != nil {
		return nil, err
	}
	if to, err = mail.ParseRecipientOf(suite, proof.PublicKey); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if claims := proof.Verified.Claims(); claims.SNP == nil && claims.Nitro == nil {
		if err := c.save(func(s *state) { s.Evaluation = claims.Collateral.TCBEvaluation }); err != nil {
			return nil, err
		}
	}
	c.to, c.proof, c.provedAt = to, proof, c.cfg.Clock()
	return to, nil
}

// askKey asks the key service. Without an answer the last key stays, unless that has failed.
func (c *Client) askKey(ctx context.Context, failed bool) (*mail.Recipient, error) {
	limited, cancel := context.WithTimeout(ctx, askKeyTime)
	defer cancel()
	to, err := c.cfg.AskKey(limited)
	if err != nil && (failed || ctx.Err() != nil) {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.provedAt = c.cfg.Clock(); err == nil {
		c.to = to
	}
	return c.to, nil
}

// recent refuses older collateral than the host has shown before. Intel's numbers do not concern AMD's or AWS's machines.
func (c *Client) recent(proof *attested.Proof) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	claims := proof.Verified.Claims()
	if now, before := claims.Collateral.TCBEvaluation, c.state.Evaluation; claims.SNP == nil && claims.Nitro == nil && now < before {
		return fmt.Errorf("%w: TCB evaluation %d, previously %d", ErrCollateral, now, before)
	}
	return nil
}

// prove asks for evidence that covers a new challenge, so that no older evidence does.
func (c *Client) prove(ctx context.Context) (*attested.Proof, error) {
	e := attested.Expect{Verifier: c.cfg.Verifier, Constraint: c.cfg.Constraint, Challenge: make([]byte, attested.ChallengeSize)}
	_, _ = rand.Read(e.Challenge) // never fails
	var raw []byte
	err := c.again(ctx, func() (err error) {
		raw, err = c.cfg.Host.Attestation(ctx, e.Challenge)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("client: asking for evidence: %w", err)
	}
	if c.cfg.Collateral != nil {
		e.Collateral = func(quote []byte) (*attest.Collateral, error) { return c.cfg.Collateral(ctx, quote) }
	}
	e.Now = c.cfg.Clock() // after all retries, because AWS's evidence is refused before its beginning
	proof, err := attested.Verify(raw, e)
	if err == nil {
		err = c.recent(proof)
	}
	return proof, err
}

const attempts = 5

// again repeats what fails for reasons that may pass.
func (c *Client) again(ctx context.Context, work func() error) error {
	for pause, n := 250*time.Millisecond, 1; ; pause, n = 2*pause, n+1 {
		err := work()
		if err == nil || n == attempts || !passing(err) {
			return err
		}
		wait := pause
		if p, ok := errors.AsType[*Problem](err); ok {
			wait = max(wait, min(p.RetryAfter, 30*time.Second))
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return err
		}
	}
}

// ask sends a letter about something that may be asked any number of times, and returns the enclave's answer.
func (c *Client) ask(ctx context.Context, p wire.Poll) (reply *wire.Reply, err error) {
	raw, err := wire.Marshal(&p)
	if err != nil {
		return nil, err
	}
	err = c.sealed(ctx, func(to *mail.Recipient) error {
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
	if err == nil && reply.Code != wire.OK && reply.Code != wire.Forked {
		err = &Refused{reply.Code, reply.Detail}
	}
	return reply, err
}

// sealed runs work with the app's key, again if the app has another key now or the host fails for reasons that may pass.
func (c *Client) sealed(ctx context.Context, work func(to *mail.Recipient) error) error {
	var wrong *mail.Recipient
	var last error
	for range attempts {
		to, err := c.recipient(ctx, wrong)
		if err != nil {
			return err
		}
		if wrong != nil && bytes.Equal(wrong.Bytes(), to.Bytes()) {
			return c.explainKey(last) // only the host has said that the letter does not open
		}
		last = c.again(ctx, func() error { return work(to) })
		if p, ok := errors.AsType[*Problem](last); !ok || p.Code != "cannot_open" {
			return last
		}
		wrong = to
	}
	return last
}

// explainKey says what to do about a key from the key service that the app does not take.
func (c *Client) explainKey(err error) error {
	switch {
	case c.cfg.AskKey != nil:
		return fmt.Errorf("%w; the message was encrypted to the policy's newest key: check the app name and the policy. An "+
			"app whose SDK predates key rotation has only version 1: update the app, or request that version", err)
	case c.cfg.Recipient != nil:
		return fmt.Errorf("%w; if the policy's keys were retired, or this sender has used a newer version, ask the cluster for Config.Recipient again, or set Config.AskKey", err)
	}
	return err
}

// begin writes a letter up to its contents.
func (c *Client) begin(out io.Writer, to *mail.Recipient, h mail.Heading) (*mail.LetterWriter, error) {
	h.Envelope = c.cfg.Envelope
	w, err := c.cfg.Sender.Write(out, to, []byte(wire.LetterInfo), h, c.cfg.Padding)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	front := wire.Front{Had: c.state.Post.Number, HadID: wire.ID(c.state.Post.ID), At: c.cfg.Clock().Unix()}
	c.mu.Unlock()
	return w, wire.Write(w, &front)
}

// readAnswer reads what the enclave says, and returns what it may have streamed behind that.
func (c *Client) readAnswer(answers *mail.Answers, in io.Reader) (*wire.Reply, *mail.Answer, error) {
	a, err := answers.Open(in)
	if err != nil {
		return nil, nil, fmt.Errorf("client: the host returned something other than the enclave's response: %w", err)
	}
	reply, err := wire.ReadReply(a)
	if err == nil && reply.OldKey {
		c.mu.Lock()
		c.provedAt = time.Time{} // the next letter asks for the key first
		c.mu.Unlock()
	}
	return reply, a, err
}
