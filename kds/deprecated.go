package kds

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
)

// This file keeps older programs working. It contains the earlier names for the replicated log and for the verification of
// evidence.

// Replica is a Store with other method names. Its methods work on any member, unlike the methods with the same names in package
// raftstore.
//
// Deprecated: implement Store.
type Replica interface {
	// Propose is Store.Submit.
	Propose(ctx context.Context, entry []byte) (index uint64, result any, err error)
	// SafeRead is Store.Read.
	SafeRead(ctx context.Context) error
}

// replicaStore adapts a Replica to the interface Store.
type replicaStore struct{ Replica }

func (s replicaStore) Submit(ctx context.Context, entry []byte) (uint64, any, error) {
	return s.Propose(ctx, entry)
}

func (s replicaStore) Read(ctx context.Context) error { return s.SafeRead(ctx) }

// Errors of package evidence.
var (
	// Deprecated: use evidence.ErrNoCollateral.
	ErrNoCollateral = evidence.ErrNoCollateral
	// Deprecated: use evidence.ErrStale.
	ErrStale = evidence.ErrStale
)

// RootsAge is evidence.RootsAge.
//
// Deprecated: use evidence.RootsAge.
const RootsAge = evidence.RootsAge

// Demand is evidence.Demand.
//
// Deprecated: use evidence.Demand.
type Demand = evidence.Demand

// Deprecated: use the constants of the same names in package evidence.
const (
	ForChannel = evidence.ForChannel
	ForMembers = evidence.ForMembers
	ForRoots   = evidence.ForRoots
)

// CollateralSource is evidence.Source.
//
// Deprecated: use evidence.Source.
type CollateralSource interface {
	Collateral(ctx context.Context, quote []byte) (*attest.Collateral, error)
}

// Assessor creates an evidence.Judge on first use. Later changes of its fields have no effect.
//
// Deprecated: use evidence.NewJudge.
type Assessor struct {
	Machine  *state.Machine
	Verifier *attest.Verifier
	Source   CollateralSource
	Clock    func() time.Time
	Logger   *slog.Logger

	mu          sync.Mutex
	cachedJudge *evidence.Judge // guarded by mu; nil before the first use
}

func (a *Assessor) ensureJudge() (*evidence.Judge, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cachedJudge == nil {
		judge, err := evidence.NewJudge(evidence.Config{Machine: a.Machine, Verifier: a.Verifier, Source: a.Source, Clock: a.Clock, Logger: a.Logger})
		if err != nil {
			return nil, err
		}
		a.cachedJudge = judge
	}
	return a.cachedJudge, nil
}

// Now is evidence.Judge.Now. It returns zero if Machine, Verifier or Clock is missing.
func (a *Assessor) Now() time.Time {
	j, err := a.ensureJudge()
	if err != nil {
		return time.Time{}
	}
	return j.Now()
}

// Assess is evidence.Judge.Assess. The caller may change the bundle afterwards.
func (a *Assessor) Assess(ctx context.Context, quote, bundle []byte, d Demand) (*Assessment, error) {
	j, err := a.ensureJudge()
	if err != nil {
		return nil, err
	}
	assessment, err := j.Assess(ctx, quote, bytes.Clone(bundle), d)
	if err != nil {
		return nil, err
	}
	return &Assessment{*assessment}, nil
}

// Pending is evidence.Judge.Pending.
func (a *Assessor) Pending() []*state.PutCollateral {
	j, err := a.ensureJudge()
	if err != nil {
		return nil
	}
	return j.Pending()
}

// Assessment is evidence.Assessment.
//
// Deprecated: use evidence.Assessment.
type Assessment struct{ evidence.Assessment }

// Replicate is evidence.Assessment.Replicate.
func (a *Assessment) Replicate(ctx context.Context, r Replica, epoch uint64) error {
	return a.Assessment.Replicate(ctx, r.Propose, epoch)
}

// storeAndJudge returns the store and the judge. It takes them from the fields Store and Judge, or else from the deprecated
// fields.
func (c *Config) storeAndJudge() (Store, *evidence.Judge, error) {
	store := c.Store
	exactlyOneSet := (store != nil) != (c.Replica != nil)
	if !exactlyOneSet {
		return nil, nil, errors.New("Store is required, and Replica must not be set")
	}
	if store == nil {
		store = replicaStore{c.Replica}
	}
	if c.Judge != nil {
		return store, c.Judge, nil
	}
	if c.Assessor == nil {
		c.Assessor = &Assessor{Machine: c.Machine, Verifier: c.Verifier, Source: c.Collateral, Clock: c.Clock, Logger: c.Logger}
	}
	if c.Assessor.Machine != c.Machine || c.Assessor.Verifier != c.Verifier {
		return nil, nil, errors.New("the Assessor belongs to another node")
	}
	judge, err := c.Assessor.ensureJudge()
	return store, judge, err
}
