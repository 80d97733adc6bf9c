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

// bundleAge is how long this node uses its own collateral bundle before it fetches a new bundle. A peer that has a newer
// bundle prefers the newer one.
const bundleAge = time.Minute

const (
	fetchTimeout      = 30 * time.Second // for one fetch of this platform's collateral
	slowSourceTimeout = 2 * time.Second  // how long to wait for a slow source if other collateral is available
)

// boot is the identity of one start of a node: a P-256 key that exists only in memory, and the server id that is its hash.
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

var errOwnEvidence = errors.New("node: cannot produce this node's evidence")

// errOwnCollateral is one cause of errOwnEvidence.
var errOwnCollateral = errors.New("collateral for this node's platform")

// prover makes this node's evidence. Once the boot is a member, the prover attaches its membership statement.
type prover struct {
	boot     *ratls.Boot // reusable evidence for members and clients; sending root secrets needs a quote for the channel
	quotes   *quoteQueue
	cfg      *Config
	verifier *attest.Verifier
	grace    func() time.Duration // grace period of the node policy in force, see evidence.Judge.Grace
	log      *slog.Logger
	fetches  singleflight.Group

	mu               sync.Mutex // never held during I/O
	attachment       []byte     // the membership statement; nil until this boot is a member
	legacyAttachment []byte     // the attachment for apps of earlier builds, which know only the manifest's operators
	bundle           *attest.Collateral
	rawBundle        []byte
	fetchedAt        time.Time
	fetchedByClock   time.Time // fetchedAt as Config.Clock showed it, for comparison with expiresAt
	expiresAt        time.Time // earliest expiry in the bundle; zero until a bundle matches this node's quote
	warnedAt         time.Time // time of the last warning about the expiry
}

func newProver(cfg *Config, q *quoteQueue, v *attest.Verifier, log *slog.Logger) *prover {
	p := &prover{cfg: cfg, quotes: q, verifier: v, log: log, grace: func() time.Duration { return 0 }}
	p.boot = &ratls.Boot{Attest: p.quoteWithPriority(forBoot), Complete: p.completeEvidence, Clock: cfg.Clock}
	return p
}

func (p *prover) setAttachments(statement, legacy []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.attachment = statement
	p.legacyAttachment = legacy
}

// proveForRoots makes evidence for a channel that may carry the root secrets. It quotes reportData, and adds the collateral bundle
// and the attachment.
func (p *prover) proveForRoots(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	return p.proveWithPriority(forRoots)(ctx, reportData)
}

func (p *prover) proveWithPriority(priority quotePriority) func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	quote := p.quoteWithPriority(priority)
	return func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
		ev, err := quote(ctx, reportData)
		if err != nil {
			return ratls.Evidence{}, err
		}
		return p.completeEvidence(ctx, ev)
	}
}

// quoteWithPriority makes evidence that has only the quote. completeEvidence adds the rest.
func (p *prover) quoteWithPriority(priority quotePriority) func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	return func(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
		quote, err := p.quotes.makeQuote(ctx, priority, reportData)
		if err != nil {
			return ratls.Evidence{}, fmt.Errorf("%w: quote: %w", errOwnEvidence, err)
		}
		return ratls.Evidence{Quote: quote}, nil
	}
}

// completeEvidence adds the current collateral bundle and attachment to a quote.
func (p *prover) completeEvidence(ctx context.Context, ev ratls.Evidence) (ratls.Evidence, error) {
	bundle, err := p.ownCollateral(ctx, ev.Quote)
	if err != nil {
		return ratls.Evidence{}, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return ratls.Evidence{Quote: ev.Quote, Collateral: bundle, Attachment: p.attachment}, nil
}

// proveWithoutStatement makes evidence without a membership statement, for a joiner that is not a member yet.
func (p *prover) proveWithoutStatement(ctx context.Context, reportData [64]byte) (ratls.Evidence, error) {
	ev, err := p.proveForRoots(ctx, reportData)
	ev.Attachment = nil
	return ev, err
}

// ownCollateral returns the bundle for a quote of this node. All callers share one fetch. Each caller waits only as long as
// its own context allows, because a hanging source must not block Raft. If the fetch fails or is slow, the previous bundle
// is used while it is valid.
func (p *prover) ownCollateral(ctx context.Context, quote []byte) ([]byte, error) {
	p.mu.Lock()
	previous := p.bundle
	previousRaw := p.rawBundle
	age := time.Since(p.fetchedAt)
	expired := p.expiredSinceFetch()
	p.mu.Unlock()
	if previous != nil && age < bundleAge && !expired {
		return previousRaw, nil
	}

	done := p.fetches.DoChan("", func() (any, error) { // there is only one kind of fetch, so the key is empty
		fetchCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), fetchTimeout)
		defer cancel()
		return p.fetchCollateral(fetchCtx, quote)
	})
	limit := fetchTimeout
	if previous != nil {
		limit = slowSourceTimeout
	}
	waitCtx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var err error
	select {
	case r := <-done:
		if r.Err == nil {
			return r.Val.([]byte), nil
		}
		err = r.Err
	case <-waitCtx.Done():
		err = waitCtx.Err()
	}
	if previous != nil && ctx.Err() == nil && p.bundleIsValid(previous, quote) {
		p.log.Warn("could not renew the collateral for this node's platform; using the current bundle", "reason", err)
		return previousRaw, nil
	}
	return nil, fmt.Errorf("%w: %w: %w", errOwnEvidence, errOwnCollateral, err)
}

// expiredSinceFetch reports whether the bundle was valid when it was fetched and has expired since, perhaps because the clock has
// jumped. The caller holds mu.
func (p *prover) expiredSinceFetch() bool {
	if p.expiresAt.IsZero() {
		return false
	}
	return p.fetchedByClock.Before(p.expiresAt) && !p.now().Before(p.expiresAt)
}

func (p *prover) fetchCollateral(ctx context.Context, quote []byte) ([]byte, error) {
	c, err := p.cfg.Collateral(ctx, quote)
	if err != nil {
		return nil, err
	}
	raw, err := c.Marshal()
	if err != nil {
		return nil, err
	}
	until := p.collateralExpiry(c, quote)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.bundle = c
	p.rawBundle = raw
	p.fetchedAt = time.Now()
	p.fetchedByClock = p.now()
	p.expiresAt = until

	left := until.Sub(p.now())
	expiresSoon := !until.IsZero() && left < collateralWarningTime
	if expiresSoon && time.Since(p.warnedAt) > 24*time.Hour {
		p.warnedAt = time.Now()
		p.log.Warn("COLLATERAL EXPIRES SOON: this node will then release no keys. Its source has nothing newer; see 'claviger collateral show'",
			"until", until)
	}
	return raw, nil
}

// collateralWarningTime is how long before the expiry the node starts to warn. Intel's collateral lasts 30 days and is
// renewed continuously. If less than this time is left, the renewal is broken and operators must find out why.
const collateralWarningTime = 7 * 24 * time.Hour

func (p *prover) now() time.Time {
	if p.cfg.Clock == nil {
		return time.Now()
	}
	return p.cfg.Clock()
}

// collateralExpiry returns when the first part of c expires, which may be in the past. It returns zero if c does not match
// the quote. It also returns zero on AWS, where the node renews its documents itself and needs no collateral.
func (p *prover) collateralExpiry(c *attest.Collateral, quote []byte) time.Time {
	q, err := attest.ParseEvidence(quote)
	if err != nil || q.TEE().OnAWS() {
		return time.Time{}
	}
	const ignoreExpiry = 100 * 365 * 24 * time.Hour // a grace period so long that nothing expires
	v, err := p.verifier.Verify(q, c, p.now(), attest.WithGrace(ignoreExpiry))
	if err != nil {
		return time.Time{}
	}
	return v.Claims().Collateral.EarliestExpiry
}

// collateralTimeLeft returns the time until the collateral expires. The result is negative after the expiry, and 0 while
// there is no collateral.
func (p *prover) collateralTimeLeft() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.expiresAt.IsZero() {
		return 0
	}
	return p.expiresAt.Sub(p.now())
}

// checkCollateralExpiry fails when the collateral has expired and its grace period is over. No peer accepts this node's
// evidence then.
func (p *prover) checkCollateralExpiry() error {
	if left := p.collateralTimeLeft(); left < 0 && -left > p.grace() { // -left is the time since the expiry
		return fmt.Errorf("not ready: the collateral for this node's own evidence expired %d hours ago, so it releases no keys; "+
			"check its connection to the collateral source, and its clock", int(-left.Hours()))
	}
	return nil
}

// bundleIsValid reports whether peers would accept the bundle for this node's quote.
func (p *prover) bundleIsValid(c *attest.Collateral, quote []byte) bool {
	q, err := attest.ParseEvidence(quote)
	if err != nil {
		return false
	}
	_, err = p.verifier.Verify(q, c, p.now(), attest.WithGrace(p.grace()))
	return err == nil
}
