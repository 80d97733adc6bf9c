package node

import (
	"context"
	"crypto/ecdsa"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/raftstore"
)

// bundleAge is how long a fetched collateral bundle of our own platform is sent
// along without asking again. Verifiers prefer a newer set where they have one.
const bundleAge = time.Minute

const (
	fetchLimit     = 30 * time.Second // of one question to the source about our own platform
	sourcePatience = 2 * time.Second  // with a source that is slow, where there is something else to go by
)

// boot is the identity of this boot: a P-256 key in memory, never stored.
type boot struct {
	key *ecdsa.PrivateKey
	id  raftstore.ServerID
}

func newBoot() (*boot, error) {
	key, err := ratls.NewKey()
	if err != nil {
		return nil, fmt.Errorf("node: boot key: %w", err)
	}
	spki, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		return nil, fmt.Errorf("node: boot key: %w", err)
	}
	return &boot{key: key, id: sha256.Sum256(spki)}, nil
}

// errOwnEvidence says that this node cannot prove itself to anybody.
var errOwnEvidence = errors.New("node: no evidence of our own")

// errOwnCollateral is one reason for that.
var errOwnCollateral = errors.New("collateral of our own platform")

// prover makes this node's evidence. The attachment is the membership statement
// once there is one.
type prover struct {
	boot     *ratls.Boot // shown to members and clients; roots change hands over evidence for the channel
	quotes   *quotes
	cfg      *Config
	verifier *attest.Verifier
	grace    func() time.Duration // of the node policy in force, see evidence.Judge.Grace
	log      *slog.Logger
	fetches  singleflight.Group

	mu         sync.Mutex // never held during I/O
	attachment []byte
	older      []byte // the same for apps that know the first operators only
	bundle     *attest.Collateral
	raw        []byte // bundle, encoded
	fetched    time.Time
	from       time.Time // the same by the Clock
	until      time.Time // when the first part of bundle runs out; zero before there is one that fits a quote of ours
	warned     time.Time // that this is soon
}

func newProver(cfg *Config, q *quotes, v *attest.Verifier, log *slog.Logger) *prover {
	p := &prover{cfg: cfg, quotes: q, verifier: v, log: log, grace: func() time.Duration { return 0 }}
	p.boot = &ratls.Boot{Attest: p.quote(forBoot), Complete: p.complete, Clock: cfg.Clock}
	return p
}

func (p *prover) attach(statement, older []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.attachment, p.older = statement, older
}

// proveToOlder is for apps of earlier builds, who get a quote for each connection.
func (p *prover) proveToOlder(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	ev, err := p.proveTo(forStrangers)(ctx, reportData)
	p.mu.Lock()
	defer p.mu.Unlock()
	ev.Attachment = p.older
	return ev, err
}

// prove quotes reportData and adds the collateral bundle.
func (p *prover) prove(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	return p.proveTo(forRoots)(ctx, reportData)
}

// proveTo is prove in the turn of r.
func (p *prover) proveTo(r rank) func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	quote := p.quote(r)
	return func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
		ev, err := quote(ctx, reportData)
		if err != nil {
			return ratls.Evidence{}, err
		}
		return p.complete(ctx, ev)
	}
}

// quote makes evidence that lacks what complete adds.
func (p *prover) quote(r rank) func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	return func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
		quote, err := p.quotes.make(ctx, r, reportData)
		if err != nil {
			return ratls.Evidence{}, fmt.Errorf("%w: quote: %w", errOwnEvidence, err)
		}
		return ratls.Evidence{Quote: quote}, nil
	}
}

// complete adds what goes along with a quote at this moment.
func (p *prover) complete(ctx context.Context, ev ratls.Evidence) (ratls.Evidence, error) {
	bundle, err := p.collateral(ctx, ev.Quote)
	if err != nil {
		return ratls.Evidence{}, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return ratls.Evidence{Quote: ev.Quote, Collateral: bundle, Attachment: p.attachment}, nil
}

// proveAlone is prove without an attachment: a joiner is nobody yet.
func (p *prover) proveAlone(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	ev, err := p.prove(ctx, reportData)
	ev.Attachment = nil
	return ev, err
}

// collateral is what goes along with a quote of ours. One fetch serves all who
// wait, each for as long as its own context allows: a source that hangs must
// not hold up raft. When it fails, or is slow, the bundle of before does as
// long as it is in force.
func (p *prover) collateral(ctx context.Context, quote []byte) ([]byte, error) {
	p.mu.Lock()
	old, raw, age := p.bundle, p.raw, time.Since(p.fetched)
	ended := !p.until.IsZero() && p.from.Before(p.until) && !p.now().Before(p.until) // since then, perhaps by a jump of the clock
	p.mu.Unlock()
	if old != nil && age < bundleAge && !ended {
		return raw, nil
	}
	done := p.fetches.DoChan("", func() (any, error) {
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchLimit)
		defer cancel()
		return p.fetch(limited, quote)
	})
	limit := fetchLimit
	if old != nil {
		limit = sourcePatience
	}
	patience, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var err error
	select {
	case r := <-done:
		if r.Err == nil {
			return r.Val.([]byte), nil
		}
		err = r.Err
	case <-patience.Done():
		err = patience.Err()
	}
	if old != nil && ctx.Err() == nil && p.inForce(old, quote) {
		p.log.Warn("collateral of our own platform could not be renewed; the bundle in hand serves", "reason", err)
		return raw, nil
	}
	return nil, fmt.Errorf("%w: %w: %w", errOwnEvidence, errOwnCollateral, err)
}

func (p *prover) fetch(ctx context.Context, quote []byte) ([]byte, error) {
	c, err := p.cfg.Collateral(ctx, quote)
	if err != nil {
		return nil, err
	}
	raw, err := c.Marshal()
	if err != nil {
		return nil, err
	}
	until := p.runsOut(c, quote)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bundle, p.raw, p.fetched, p.from, p.until = c, raw, time.Now(), p.now(), until
	if left := until.Sub(p.now()); !until.IsZero() && left < collateralSoon && time.Since(p.warned) > 24*time.Hour {
		p.warned = time.Now()
		p.log.Warn("COLLATERAL RUNS OUT: from then on this node gives nobody keys. Its source has nothing newer; see 'claviger collateral show'", "until", until)
	}
	return raw, nil
}

// collateralSoon is when people must look: Intel issues collateral for 30 days, and does so all the time.
const collateralSoon = 7 * 24 * time.Hour

func (p *prover) now() time.Time {
	if p.cfg.Clock == nil {
		return time.Now()
	}
	return p.cfg.Clock()
}

// runsOut is when the first part of what proves a quote of ours runs out, or has; zero if it never proved it.
func (p *prover) runsOut(c *attest.Collateral, quote []byte) time.Time {
	q, err := attest.ParseEvidence(quote)
	if err != nil {
		return time.Time{}
	}
	v, err := p.verifier.Verify(q, c, p.now(), attest.WithGrace(100*365*24*time.Hour))
	if err != nil {
		return time.Time{}
	}
	return v.Claims().Collateral.EarliestExpiry
}

// left is for how long the collateral at hand lasts, below 0 since it has run out. It is 0 before there is any.
func (p *prover) left() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.until.IsZero() {
		return 0
	}
	return p.until.Sub(p.now())
}

// expired says that nobody takes this node's evidence any more.
func (p *prover) expired() error {
	if left := p.left(); left < 0 && -left > p.grace() {
		return fmt.Errorf("not ready: the collateral with which this node proves itself has run out %d hours ago, so nobody gets keys from it; "+
			"see whether it reaches its source of collateral, and whether its clock is right", int(-left.Hours()))
	}
	return nil
}

// inForce reports whether others would take the bundle for our quote.
func (p *prover) inForce(c *attest.Collateral, quote []byte) bool {
	q, err := attest.ParseEvidence(quote)
	if err != nil {
		return false
	}
	_, err = p.verifier.Verify(q, c, p.now(), attest.WithGrace(p.grace()))
	return err == nil
}
