package evidence

import (
	"context"
	"crypto/ed25519"
	"errors"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

var start = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

// sgxKind is the collateral key of the default platform in these tests.
var sgxKind = state.CollateralKey{TEE: "sgx", FMSPC: simpki.DefaultFMSPC, CA: "platform"}

// world is a simulated Intel, the replicated state of a cluster, and one node's judge.
type world struct {
	t       testing.TB
	pki     *simpki.PKI
	clock   time.Time
	machine *state.Machine
	index   uint64
	judge   *Judge
}

func must[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func newIntel(t testing.TB, seed byte) *simpki.PKI {
	t.Helper()
	return must[*simpki.PKI](t)(simpki.New(simpki.Config{Seed: [32]byte{seed}, Now: start.AddDate(0, -6, 0)}))
}

// newWorld bootstraps a cluster. The collateral source may be nil.
func newWorld(t testing.TB, source Source) *world {
	t.Helper()
	return newWorldAt(t, state.KnownLevel(), source)
}

// newWorldAt bootstraps the cluster at a feature level.
func newWorldAt(t testing.TB, level uint64, source Source) *world {
	t.Helper()
	w := &world{t: t, clock: start, machine: state.New(), pki: newIntel(t, 1)}
	w.replaceJudge(source)
	operator := ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
	manifest := api.Manifest{
		Version: 1, Name: "test", Root: api.RootOfTrust{ID: w.pki.Root().ID(), Simulated: true}, NodePolicy: []string{"C:00"},
		Operators: api.Operators{Threshold: 1, Keys: [][]byte{operator}}, Nonce: [32]byte{1}, OpenSlots: api.MaxOpenSlots,
	}
	must[state.Founded](t)(state.Commit[state.Founded](t.Context(), w.submitEntry, &state.Genesis{
		Level: level, Manifest: must[[]byte](t)(manifest.Marshal()), IdentityKey: operator, Epoch: 1, Generation: 1}))
	return w
}

// replaceJudge simulates another node: it installs a judge with empty caches.
func (w *world) replaceJudge(source Source) {
	w.t.Helper()
	w.judge = must[*Judge](w.t)(NewJudge(Config{
		Machine: w.machine, Verifier: must[*attest.Verifier](w.t)(attest.NewVerifier(attest.Config{Root: w.pki.Root()})),
		Source: source, Clock: func() time.Time { return w.clock },
	}))
}

func (w *world) submitEntry(_ context.Context, entry []byte) (uint64, any, error) {
	w.index++
	return w.index, w.machine.Apply(w.index, entry), nil
}

func (w *world) advanceClock(d time.Duration) { w.clock = w.clock.Add(d) }

const day = 24 * time.Hour

func (w *world) newPlatform(name string) *simpki.Platform {
	w.t.Helper()
	return must[*simpki.Platform](w.t)(w.pki.Platform(simpki.PlatformConfig{Name: name}))
}

func newQuote(t testing.TB, p *simpki.Platform) []byte {
	t.Helper()
	r := sgx.Report{MREnclave: [32]byte{0xa1}}
	r.Attributes[0] = 0x05 // INIT, MODE64BIT
	return must[[]byte](t)(p.QuoteSGX(r))
}

// currentCollateral is what Intel serves for SGX at the world's time.
func (w *world) currentCollateral() *attest.Collateral {
	w.t.Helper()
	return must[*attest.Collateral](w.t)(w.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, w.clock))
}

func (w *world) currentBundle() []byte { return must[[]byte](w.t)(w.currentCollateral().Marshal()) }

// wantAccepted checks that the evidence is accepted, and replicates its collateral as a key release does.
func (w *world) wantAccepted(name string, quote, bundle []byte, d Demand) *Assessment {
	w.t.Helper()
	a, err := w.judge.Assess(context.Background(), quote, bundle, d)
	if err != nil {
		w.t.Fatalf("%s: got %v, want success", name, err)
	}
	if err := a.Replicate(context.Background(), w.submitEntry, 1); err != nil {
		w.t.Fatalf("%s: got %v, want success", name, err)
	}
	return a
}

// wantRefused checks that the evidence is refused at the given stage.
func (w *world) wantRefused(name string, quote, bundle []byte, d Demand, stage attest.Stage) {
	w.t.Helper()
	a, err := w.judge.Assess(context.Background(), quote, bundle, d)
	if e, ok := errors.AsType[*attest.Error](err); !ok || e.Stage != stage || a != nil {
		w.t.Errorf("%s: %v, want a refusal at stage %s", name, err, stage)
	}
}

// replicatedSet is the replicated set for SGX.
func (w *world) replicatedSet() state.Collateral {
	c, _ := w.machine.Collateral(sgxKind)
	return c
}

// source serves the simulated Intel's current collateral, and counts the queries.
type source struct {
	w     *world
	err   error
	asked int
}

func (s *source) Collateral(context.Context, []byte) (*attest.Collateral, error) {
	s.asked++
	if s.err != nil {
		return nil, s.err
	}
	return s.w.pki.Collateral(attest.SGX, simpki.DefaultFMSPC, s.w.clock)
}

// newSourcedWorld has a judge with a source.
func newSourcedWorld(t testing.TB) (*world, *source) {
	t.Helper()
	src := &source{}
	w := newWorld(t, src)
	src.w = w
	return w, src
}

var errDown = errors.New("unreachable")

func commitCollateral(w *world, put *state.PutCollateral) (state.Put, error) {
	return state.Commit[state.Put](w.t.Context(), w.submitEntry, put)
}
