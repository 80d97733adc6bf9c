package kds

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/state"
)

// legacyCollateralSource is a CollateralSource as programs wrote it for the first release.
type legacyCollateralSource struct{ w *world }

func (s legacyCollateralSource) Collateral(context.Context, []byte) (*attest.Collateral, error) {
	return s.w.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, s.w.clock)
}

// replica is a Replica as programs wrote it for the first release.
type replica struct{ store *store }

func (r replica) Propose(ctx context.Context, entry []byte) (uint64, any, error) {
	return r.store.Submit(ctx, entry)
}

func (r replica) SafeRead(ctx context.Context) error { return r.store.Read(ctx) }

func (w *world) releasedConfig() Config {
	return Config{
		Replica: replica{w.store}, Machine: w.machine, Verifier: w.newJudge(w.machine, w.pki.Root()).Verifier(), Secrets: w.secrets,
		Collateral: legacyCollateralSource{w}, Clock: func() time.Time { return w.clock },
	}
}

// A program written for the first release can still create a service, with or without its own Assessor, release keys and assess
// evidence.
func TestDeprecatedNamesStillWork(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	ev.Collateral = nil // the source has it
	for name, change := range map[string]func(*Config){
		"parts": func(*Config) {},
		"Assessor": func(c *Config) {
			c.Assessor = &Assessor{Machine: c.Machine, Verifier: c.Verifier, Source: c.Collateral, Clock: c.Clock}
		},
	} {
		c := w.releasedConfig()
		change(&c)
		s := must[*Service](t)(New(c))
		if _, err := s.Release(t.Context(), ev, newKeyRequest()); err != nil {
			t.Errorf("%s: got %v, want success", name, err)
		}
		for _, d := range []Demand{ForChannel, ForMembers, ForRoots} {
			a, err := s.Assessor.Assess(t.Context(), ev.Quote, nil, d)
			if err != nil {
				t.Errorf("%s, demand %d: got %v, want success", name, d, err)
				continue
			}
			if err := a.Replicate(t.Context(), replica{w.store}, 1); err != nil || a.Verified() == nil || !s.Assessor.Now().Equal(w.clock) {
				t.Errorf("replicate with %s: got %v, want success, verified evidence and the configured clock", name, err)
			}
		}
		if list := s.Assessor.Pending(); len(list) != 0 {
			t.Errorf("%s: got %d sets to replicate, want none", name, len(list))
		}
	}
	if _, err := w.service.judge.Assess(t.Context(), ev.Quote, nil, evidence.ForChannel); err != nil {
		t.Errorf("nothing was replicated: %v", err)
	}
}

// A program written for the first release may reuse a bundle's buffer, so the Assessor must read it on every call.
func TestReleasedAssessorReadsEachBundle(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	judge := &Assessor{Machine: w.machine, Verifier: w.service.judge.Verifier(), Clock: func() time.Time { return w.clock }}
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	for version := uint64(1); version < 4; version++ {
		if copy(ev.Collateral, w.collateralAt(w.clock)) != len(w.collateralAt(w.clock)) {
			t.Fatal("the bundle has another size")
		}
		for range 2 {
			a, err := judge.Assess(t.Context(), ev.Quote, ev.Collateral, ForChannel)
			if err != nil {
				t.Fatal(err)
			}
			if err := a.Replicate(t.Context(), replica{w.store}, 1); err != nil {
				t.Fatal(err)
			}
			if _, got := a.Collateral(); got != version {
				t.Errorf("version %d decided, want %d", got, version)
			}
		}
		w.clock = w.clock.AddDate(0, 0, 1)
	}
}

func TestReleasedConfigRefused(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for name, change := range map[string]func(*Config){
		"no machine": func(c *Config) { c.Machine = nil }, "no verifier": func(c *Config) { c.Verifier = nil },
		"no clock":                    func(c *Config) { c.Clock = nil },
		"Assessor of another machine": func(c *Config) { c.Assessor = &Assessor{Machine: state.New(), Verifier: c.Verifier, Clock: c.Clock} },
		"Assessor of another verifier": func(c *Config) {
			c.Assessor = &Assessor{Machine: c.Machine, Verifier: new(attest.Verifier), Clock: c.Clock}
		},
		"Assessor without a clock":      func(c *Config) { c.Assessor = &Assessor{Machine: c.Machine, Verifier: c.Verifier} },
		"Assessor that has nothing set": func(c *Config) { c.Assessor = new(Assessor) },
	} {
		c := w.releasedConfig()
		change(&c)
		if s, err := New(c); !errors.Is(err, ErrConfig) || s != nil {
			t.Errorf("%s: got %v, want ErrConfig and no result", name, err)
		}
	}
	none := new(Assessor)
	if _, err := none.Assess(t.Context(), nil, nil, ForRoots); err == nil || !none.Now().IsZero() || none.Pending() != nil {
		t.Error("a zero Assessor returned a result, want an error, the zero time and nothing pending")
	}
}

// Changing a service's exported fields after New does not affect how it verifies evidence.
func TestServiceDoesNotFollowItsConfig(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	s := must[*Service](t)(New(w.releasedConfig()))
	otherPKI := must[*simpki.PKI](t)(simpki.New(simpki.Config{Seed: [32]byte{2}, Now: start.AddDate(0, -6, 0)}))
	foreign := w.newJudge(w.machine, otherPKI.Root()).Verifier()
	s.Verifier, s.Assessor.Verifier, s.Assessor.Source = foreign, foreign, nil
	s.Assessor = &Assessor{Machine: w.machine, Verifier: foreign, Clock: s.Clock}
	s.Machine, s.Clock, s.Secrets, s.Replica, s.Peers, s.Logger = state.New(), nil, nil, nil, nil, nil
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	if _, err := s.Release(t.Context(), ev, newKeyRequest()); err != nil {
		t.Errorf("honest evidence: got %v, want success", err)
	}
	p := must[*simpki.Platform](t)(otherPKI.Platform(simpki.PlatformConfig{Name: "one"}))
	ev.Quote = must[[]byte](t)(p.QuoteSGX(appReport()))
	if _, err := s.Release(t.Context(), ev, newKeyRequest()); !errors.Is(err, &api.Problem{Code: api.CodeEvidenceRefused}) {
		t.Errorf("evidence under another root of trust: got %v, want CodeEvidenceRefused", err)
	}
	if _, err := s.Cluster(t.Context()); err != nil {
		t.Errorf("cluster: got %v, want success", err)
	}
}
