package attested

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/internal/startcheck"
)

const (
	// DefaultRenew is the age at which a Source renews its document.
	DefaultRenew = time.Hour
	// quoteTimeout limits the time to get the quote and the collateral for one document.
	quoteTimeout = time.Minute
	// renewRetryDelay is how long the old document is served after a failed renewal, before the next attempt.
	renewRetryDelay = time.Minute
)

// ErrBusy means that too many challenges are waiting for the next quote.
var ErrBusy = errors.New("attested: too many concurrent requests")

// Config configures a Source.
type Config struct {
	// Quote returns a quote over exactly reportData, like the method Quote of an enclave.TEE. It is required.
	Quote func(ctx context.Context, reportData [64]byte) ([]byte, error)
	// Collateral fetches the collateral for a quote, as a pcs.Source does. It is required, but is not called for AWS's evidence.
	Collateral func(ctx context.Context, quote []byte) (*attest.Collateral, error)
	// KeyType and PublicKey are the key that the documents attest, such as "x25519" and its 32 bytes. Both are required.
	KeyType   string
	PublicKey []byte
	// KeyOfSigner tells clients that the key is bound to whoever has signed the running enclave. They then refuse it unless they pin
	// that signer.
	KeyOfSigner bool
	// KeyRotates tells clients to verify a new document every minute. Quote must then fail unless the key is still the newest.
	KeyRotates bool
	// Renew is the age at which the document is renewed; 0 means DefaultRenew. On AWS, a document is renewed after half of its
	// lifetime at the latest.
	Renew time.Duration
	// Clock returns the current time; nil means time.Now.
	Clock func() time.Time
}

// Source creates attestation documents for one key, for as long as the app runs. It is safe for concurrent use.
type Source struct {
	cfg       Config
	quoteLock chan struct{} // allows one quote at a time

	mu             sync.Mutex // guards the following fields
	current        []byte     // the cached document without challenges
	renewAt        time.Time
	expiresAt      time.Time // when current expires; zero except on AWS
	renewalBatch   *batch    // the callers that wait for current to be renewed
	challengeBatch *batch    // the callers that wait for the next quote over challenges
}

// A batch is a group of callers that share one quote.
type batch struct {
	challenges [][]byte      // guarded by Source.mu until the quote is started
	done       chan struct{} // closed when the following fields are set
	raw        []byte        // the document
	lifetime   time.Duration // how long the document is valid; 0 except on AWS
	err        error
}

// NewSource checks the configuration, and returns a Source. It does not request a quote yet.
func NewSource(cfg Config) (*Source, error) {
	if err := startcheck.MarbleRun(); err != nil { // cfg.Quote may use EGo directly
		return nil, fmt.Errorf("attested: %w", err)
	}
	if cfg.Quote == nil || cfg.Collateral == nil || cfg.KeyType == "" || len(cfg.PublicKey) == 0 {
		return nil, errors.New("attested: Quote, Collateral, KeyType and PublicKey are required")
	}
	if cfg.Renew <= 0 {
		cfg.Renew = DefaultRenew
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	return &Source{cfg: cfg, quoteLock: make(chan struct{}, 1)}, nil
}

// Document returns the current document, and renews it if it is old. If the renewal fails, Document returns the old document
// until that expires.
func (s *Source) Document(ctx context.Context) ([]byte, error) {
	s.mu.Lock()
	now := s.cfg.Clock()
	if !s.expiresAt.IsZero() && !now.Before(s.expiresAt) {
		s.current = nil
	}
	current := s.current
	if current != nil && now.Before(s.renewAt) {
		s.mu.Unlock()
		return current, nil
	}
	b := s.joinBatch(&s.renewalBatch)
	s.mu.Unlock()

	raw, err := b.wait(ctx)
	if err != nil && current != nil && ctx.Err() == nil {
		return current, nil
	}
	return raw, err
}

// Challenged returns a new document that covers challenge, which must have ChallengeSize bytes.
func (s *Source) Challenged(ctx context.Context, challenge []byte) ([]byte, error) {
	if len(challenge) != ChallengeSize {
		return nil, fmt.Errorf("%w: a challenge must have %d bytes", ErrDocument, ChallengeSize)
	}
	if signerMark.isIn(challenge) || rotationMark.isIn(challenge) { // it would mislead the other clients of the batch
		return nil, fmt.Errorf("%w: a challenge must be random", ErrDocument)
	}
	s.mu.Lock()
	b := s.joinBatch(&s.challengeBatch)
	if len(b.challenges)+len(s.cfg.marks()) == MaxChallenges {
		s.mu.Unlock()
		return nil, ErrBusy
	}
	b.challenges = append(b.challenges, challenge)
	s.mu.Unlock()
	return b.wait(ctx)
}

// joinBatch returns the batch that is open to new callers, and starts one if there is none. The argument pending points to
// s.renewalBatch or s.challengeBatch. The caller holds mu.
func (s *Source) joinBatch(pending **batch) *batch {
	if *pending == nil {
		*pending = &batch{done: make(chan struct{})}
		go s.runBatch(pending)
	}
	return *pending
}

func (b *batch) wait(ctx context.Context) ([]byte, error) {
	select {
	case <-b.done:
		return b.raw, b.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// runBatch waits for quoteLock, closes the pending batch to new callers, and creates its document. It does so even if all
// callers have given up.
func (s *Source) runBatch(pending **batch) {
	s.quoteLock <- struct{}{}
	began := time.Now()
	defer func() {
		// Keep the lock for as long again as the work took. Other users of the quoting device then get half of its time,
		// even if clients request documents without pause.
		time.AfterFunc(time.Since(began), func() { <-s.quoteLock })
	}()

	s.mu.Lock()
	b := *pending
	*pending = nil
	s.mu.Unlock()

	ctx, cancel := context.WithTimeout(context.Background(), quoteTimeout)
	defer cancel()
	b.raw, b.lifetime, b.err = s.makeDocument(ctx, b.challenges)
	if len(b.challenges) == 0 { // only a renewal batch has no challenges
		s.finishRenewal(b)
	}
	close(b.done)
}

// finishRenewal caches the document of a batch without challenges, and schedules the next renewal.
func (s *Source) finishRenewal(b *batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.err != nil {
		s.renewAt = s.cfg.Clock().Add(renewRetryDelay)
		return
	}
	now := s.cfg.Clock()
	s.current = b.raw
	s.renewAt = now.Add(s.cfg.Renew)
	if b.lifetime != 0 {
		s.renewAt = now.Add(min(s.cfg.Renew, b.lifetime/2))
		s.expiresAt = now.Add(b.lifetime)
	}
}

// makeDocument creates a document. On AWS it also returns the document's lifetime. That is computed from AWS's timestamps alone,
// because the host sets the enclave's clock.
func (s *Source) makeDocument(ctx context.Context, challenges [][]byte) (raw []byte, lifetime time.Duration, err error) {
	challenges = append(s.cfg.marks(), challenges...)
	d := document{Version: documentVersion, KeyType: s.cfg.KeyType, PublicKey: s.cfg.PublicKey, Challenges: challenges}
	d.Quote, err = s.cfg.Quote(ctx, reportData(d.KeyType, d.PublicKey, challenges))
	if err != nil {
		return nil, 0, fmt.Errorf("attested: making a quote: %w", err)
	}

	if aws, err := nitro.Parse(d.Quote); err == nil {
		lifetime = max(aws.NotAfter().Sub(aws.Timestamp), time.Second) // never 0, which would mean that the document does not expire
	} else {
		collateral, err := s.cfg.Collateral(ctx, d.Quote)
		if err != nil {
			return nil, 0, fmt.Errorf("attested: fetching collateral: %w", err)
		}
		d.Collateral, err = collateral.Marshal()
		if err != nil {
			return nil, 0, fmt.Errorf("attested: collateral: %w", err)
		}
	}
	raw, err = json.Marshal(d)
	return raw, lifetime, err
}
