package sim

import (
	"context"
	"fmt"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/nitro"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/enclave/secret"
)

// World is one simulated Intel with its machines. It is safe for concurrent use.
type World struct {
	pki       *simpki.PKI
	root      secret.Key // sealing keys of all machines derive from it
	clock     func() time.Time
	createdAt time.Time
	tracker   historyTracker
}

// NewWorld returns the world that a seed determines, without a file. Its creation time is what the given clock shows now; a
// nil clock means time.Now. It panics if that is the zero time.
func NewWorld(seed [32]byte, clock func() time.Time) *World {
	if clock == nil {
		clock = time.Now
	}
	w, err := newWorld(seed, clock(), clock)
	if err != nil {
		panic("sim: new world: " + err.Error())
	}
	return w
}

// newWorld returns the world that a seed and a creation time determine.
func newWorld(seed [32]byte, createdAt time.Time, clock func() time.Time) (*World, error) {
	pki, err := simpki.New(simpki.Config{Seed: seed, Now: createdAt})
	if err != nil {
		return nil, err
	}
	key, err := secret.New(seed[:])
	if err != nil {
		return nil, err
	}
	defer key.Destroy()
	root, err := key.Derive("claviger/sim/machines/v1", secret.MaxSize)
	if err != nil {
		return nil, err
	}
	return &World{pki: pki, root: root, clock: clock, createdAt: createdAt}, nil
}

// Root returns the world's root of trust, for verifiers.
func (w *World) Root() attest.Root { return w.pki.Root() }

// PKI returns the simulated Intel, so that a caller can script revocations and TCB recoveries, or create quotes over arbitrary
// reports. Scripted events affect only this World value, and not other processes that have opened the same file.
func (w *World) PKI() *simpki.PKI { return w.pki }

// Now returns the world's current time, which MoveTo may have advanced.
func (w *World) Now() time.Time {
	ahead := w.currentHistory().Ahead
	if ahead == 0 {
		return w.clock()
	}
	return w.clock().Round(0).Add(time.Duration(ahead) * time.Second) // Round(0) strips the monotonic clock reading
}

// Collateral returns what Intel serves now for the platform and TEE of a quote. The quote is parsed, but not verified. For an
// AWS attestation document, the collateral is taken from the document itself.
func (w *World) Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	isAWSDocument := nitro.Begins(quote)
	if isAWSDocument && ctx.Err() == nil { // if ctx has ended, CollateralAt returns its error
		return attest.NitroCollateral(quote)
	}
	return w.CollateralAt(ctx, quote, w.Now())
}

// CollateralAt returns what Intel served at the given time. If that is more than 30 days ago, the collateral has expired.
// For AWS it returns a document of that time.
func (w *World) CollateralAt(ctx context.Context, quote []byte, at time.Time) (*attest.Collateral, error) {
	return w.collateralForQuote(ctx, quote, at, w.pki.CollateralFor)
}

// EarlyCollateral is like Collateral, but includes TCB recoveries that Intel has published and that are not yet in force. See
// simpki.PKI.Announce.
func (w *World) EarlyCollateral(ctx context.Context, quote []byte) (*attest.Collateral, error) {
	if nitro.Begins(quote) { // an AWS attestation document
		return w.Collateral(ctx, quote)
	}
	return w.collateralForQuote(ctx, quote, w.Now(), w.pki.EarlyCollateralFor)
}

func (w *World) collateralForQuote(ctx context.Context, quote []byte, at time.Time,
	serve func(attest.TEE, [6]byte, simpki.CA, time.Time) (*attest.Collateral, error)) (*attest.Collateral, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	q, err := attest.ParseEvidence(attest.Unpadded(quote))
	if err != nil {
		return nil, err
	}
	p, err := attest.PlatformOf(q)
	if err != nil {
		return nil, err
	}
	c, err := serve(q.TEE(), p.FMSPC, simpki.CA(p.CA), at)
	if err != nil {
		return nil, fmt.Errorf("sim: collateral: %w", err)
	}
	return c, nil
}
