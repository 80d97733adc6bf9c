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
)

const (
	// DefaultRenew is the age at which a Source renews its document.
	DefaultRenew = time.Hour
	// quoteTimeout bounds what a document waits for: a device that makes quotes, and collateral.
	quoteTimeout = time.Minute
	// retryPause is how long the old document serves after it could not be renewed.
	retryPause = time.Minute
)

// ErrBusy: too many challenges wait for one quote.
var ErrBusy = errors.New("attested: too many concurrent requests")

// Config says what a Source shows.
type Config struct {
	// Quote makes a quote over exactly reportData, as that of an enclave.TEE does. Required.
	Quote func(ctx context.Context, reportData [64]byte) ([]byte, error)
	// Collateral fetches what the quote is judged by, as a pcs.Source does. Required. It is not called for AWS's evidence.
	Collateral func(ctx context.Context, quote []byte) (*attest.Collateral, error)
	// KeyType and PublicKey are what is shown, such as "x25519" and 32 bytes. Required.
	KeyType   string
	PublicKey []byte
	// Renew is the age at which the document is made anew; 0 means DefaultRenew. On AWS, half of the document's life is the limit.
	Renew time.Duration
	// Clock tells the age; nil means time.Now.
	Clock func() time.Time
}

// Source makes documents about one key for as long as the app runs. It is safe for concurrent use.
type Source struct {
	cfg  Config
	turn chan struct{} // one quote at a time

	mu         sync.Mutex
	current    []byte    // the document without challenges; guarded by mu
	renewAt    time.Time // guarded by mu
	endAt      time.Time // of current; zero except on AWS; guarded by mu
	plain      *batch    // who waits for current to be renewed; guarded by mu
	challenged *batch    // and for the next quote over challenges; guarded by mu
}

// batch is what one quote answers.
type batch struct {
	challenges [][]byte // guarded by Source.mu until the quote is made
	done       chan struct{}
	raw        []byte
	life       time.Duration // of raw; 0 except on AWS
	err        error
}

// NewSource checks the configuration. It makes no quote yet.
func NewSource(cfg Config) (*Source, error) {
	if cfg.Quote == nil || cfg.Collateral == nil || cfg.KeyType == "" || len(cfg.PublicKey) == 0 {
		return nil, errors.New("attested: Quote, Collateral, KeyType and PublicKey are required")
	}
	if cfg.Renew <= 0 {
		cfg.Renew = DefaultRenew
	}
	if cfg.Clock == nil {
		cfg.Clock = time.Now
	}
	return &Source{cfg: cfg, turn: make(chan struct{}, 1)}, nil
}

// Document returns the current document, and renews it if it is old. If that fails, the old one serves until its end.
func (s *Source) Document(ctx context.Context) ([]byte, error) {
	s.mu.Lock()
	now := s.cfg.Clock()
	if !s.endAt.IsZero() && !now.Before(s.endAt) {
		s.current = nil
	}
	current := s.current
	if current != nil && now.Before(s.renewAt) {
		s.mu.Unlock()
		return current, nil
	}
	b := s.join(&s.plain)
	s.mu.Unlock()
	raw, err := b.wait(ctx)
	if err != nil && current != nil && ctx.Err() == nil {
		return current, nil
	}
	return raw, err
}

// Challenged returns a document that was made after challenge was known, of ChallengeSize bytes.
func (s *Source) Challenged(ctx context.Context, challenge []byte) ([]byte, error) {
	if len(challenge) != ChallengeSize {
		return nil, fmt.Errorf("%w: a challenge must have %d bytes", ErrDocument, ChallengeSize)
	}
	s.mu.Lock()
	b := s.join(&s.challenged)
	if len(b.challenges) == MaxChallenges {
		s.mu.Unlock()
		return nil, ErrBusy
	}
	b.challenges = append(b.challenges, challenge)
	s.mu.Unlock()
	return b.wait(ctx)
}

// join returns the batch that waits for its turn. The caller holds mu.
func (s *Source) join(waiting **batch) *batch {
	if *waiting == nil {
		*waiting = &batch{done: make(chan struct{})}
		go s.make(waiting)
	}
	return *waiting
}

func (b *batch) wait(ctx context.Context) ([]byte, error) {
	select {
	case <-b.done:
		return b.raw, b.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// make waits for its turn, closes the batch and answers it, whoever has given up.
func (s *Source) make(waiting **batch) {
	s.turn <- struct{}{}
	began := time.Now()
	defer func() {
		// The device is free for others as long as it was busy, whoever asks without an end.
		time.AfterFunc(time.Since(began), func() { <-s.turn })
	}()
	s.mu.Lock()
	b := *waiting
	*waiting = nil
	s.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.Background(), quoteTimeout)
	defer cancel()
	b.raw, b.life, b.err = s.document(ctx, b.challenges)
	if len(b.challenges) == 0 {
		s.renewed(b)
	}
	close(b.done)
}

func (s *Source) renewed(b *batch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b.err != nil {
		s.renewAt = s.cfg.Clock().Add(retryPause)
		return
	}
	now := s.cfg.Clock()
	s.current, s.renewAt = b.raw, now.Add(s.cfg.Renew)
	if b.life != 0 {
		s.renewAt, s.endAt = now.Add(min(s.cfg.Renew, b.life/2)), now.Add(b.life)
	}
}

// document makes a document. Its life is measured by AWS's clock alone, because the host sets the enclave's.
func (s *Source) document(ctx context.Context, challenges [][]byte) (raw []byte, life time.Duration, err error) {
	d := document{Version: version, KeyType: s.cfg.KeyType, PublicKey: s.cfg.PublicKey, Challenges: challenges}
	if d.Quote, err = s.cfg.Quote(ctx, reportData(d.KeyType, d.PublicKey, challenges)); err != nil {
		return nil, 0, fmt.Errorf("attested: making a quote: %w", err)
	}
	if aws, err := nitro.Parse(d.Quote); err == nil {
		life = max(aws.NotAfter().Sub(aws.Timestamp), time.Second)
	} else {
		collateral, err := s.cfg.Collateral(ctx, d.Quote)
		if err != nil {
			return nil, 0, fmt.Errorf("attested: fetching collateral: %w", err)
		}
		if d.Collateral, err = collateral.Marshal(); err != nil {
			return nil, 0, fmt.Errorf("attested: collateral: %w", err)
		}
	}
	raw, err = json.Marshal(d)
	return raw, life, err
}
