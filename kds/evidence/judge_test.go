package evidence

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/attest/tdx"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

func TestConfigRefused(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	good := Config{Machine: w.machine, Verifier: w.judge.Verifier(), Clock: time.Now}
	for name, change := range map[string]func(*Config){
		"no machine": func(c *Config) { c.Machine = nil }, "no verifier": func(c *Config) { c.Verifier = nil },
		"no clock": func(c *Config) { c.Clock = nil },
	} {
		c := good
		change(&c)
		if j, err := NewJudge(c); !errors.Is(err, ErrConfig) || j != nil {
			t.Errorf("%s: got %v, want ErrConfig and no result", name, err)
		}
	}
	if j, err := NewJudge(good); err != nil || j.Machine() != w.machine {
		t.Errorf("NewJudge with a valid config: got %v, want a judge of that state machine", err)
	}
}

// The newest collateral decides, wherever it comes from, and is replicated once.
func TestNewestSetDecides(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q := newQuote(t, w.newPlatform("one"))
	w.wantRefused("no collateral anywhere", q, nil, ForChannel, attest.StageCollateral)

	old := w.currentBundle()
	a := w.wantAccepted("the first set", q, old, ForChannel)
	if key, version := a.Collateral(); key != sgxKind || version != 1 || !a.Now().Equal(start) || a.TCBStatus() != "UpToDate" {
		t.Errorf("first assessment %v %d at %v: got %s, want SGX collateral version 1 at the start time, and UpToDate", key, version, a.Now(), a.TCBStatus())
	}
	w.advanceClock(2 * day)
	if _, version := w.wantAccepted("a newer one", q, w.currentBundle(), ForChannel).Collateral(); version != 2 {
		t.Errorf("with newer collateral: version %d, want 2", version)
	}
	entries := w.index
	for name, bundle := range map[string][]byte{"none": nil, "an old one": old, "the same": w.currentBundle()} {
		if _, version := w.wantAccepted(name, q, bundle, ForChannel).Collateral(); version != 2 || w.index != entries {
			t.Errorf("%s: judged by version %d, %d more entries; want version 2 and no entries", name, version, w.index-entries)
		}
	}
	w.advanceClock(40 * day)
	w.wantRefused("all that is known has expired", q, old, ForChannel, attest.StageRevocation)
	if _, version := w.wantAccepted("a bundle of today", q, w.currentBundle(), ForChannel).Collateral(); version != 3 {
		t.Errorf("with today's collateral: version %d, want 3", version)
	}
}

// A collateral set gets its version only when it has been replicated.
func TestReplicate(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	a := must[*Assessment](t)(w.judge.Assess(t.Context(), newQuote(t, w.newPlatform("one")), w.currentBundle(), ForChannel))
	if err := a.Replicate(t.Context(), w.submitEntry, 2); !errors.Is(err, state.ErrEpoch) {
		t.Errorf("in another epoch: got %v, want ErrEpoch", err)
	}
	if _, version := a.Collateral(); version != 0 {
		t.Errorf("after a failed replication: version %d, want 0", version)
	}
	if err := a.Replicate(t.Context(), w.submitEntry, 1); err != nil {
		t.Error(err)
	}
	if _, version := a.Collateral(); version != 1 || w.replicatedSet().Version != 1 {
		t.Errorf("after the replication: version %d, want 1", version)
	}
}

func TestBounds(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q := newQuote(t, w.newPlatform("one"))
	for name, c := range map[string]struct {
		quote, bundle []byte
		tooLarge      bool
	}{
		"the largest quote":   {make([]byte, api.MaxQuote), nil, false},
		"a larger one":        {make([]byte, api.MaxQuote+1), nil, true},
		"the largest bundle":  {q, make([]byte, api.MaxCollateral), false},
		"a larger one still":  {q, make([]byte, api.MaxCollateral+1), true},
		"a malformed bundle":  {q, []byte("{}"), false},
		"nothing":             {nil, nil, false},
		"a quote cut in half": {q[:len(q)/2], w.currentBundle(), false},
	} {
		a, err := w.judge.Assess(t.Context(), c.quote, c.bundle, ForChannel)
		if a != nil || err == nil || errors.Is(err, api.ErrTooLarge) != c.tooLarge {
			t.Errorf("%s: got %v, want an error (ErrTooLarge: %t)", name, err, c.tooLarge)
		}
	}
}

// The latest signed time that the cluster has seen bounds a clock that was set back.
func TestClockSetBack(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	q := newQuote(t, w.newPlatform("one"))
	w.wantAccepted("today", q, w.currentBundle(), ForChannel)
	floor := w.machine.View().TimeFloor
	if floor.IsZero() || !floor.Before(start) {
		t.Fatalf("time floor %v, want a time before %v", floor, start)
	}
	w.advanceClock(-10 * day)
	if got := w.judge.Now(); !got.Equal(floor) {
		t.Errorf("clock set back: %v, want %v", got, floor)
	}
	if a := w.wantAccepted("clock set back", q, nil, ForChannel); !a.Now().Equal(floor) {
		t.Errorf("judged for %v, want %v", a.Now(), floor)
	}
	w.advanceClock(20 * day)
	if got := w.judge.Now(); !got.Equal(w.clock) {
		t.Errorf("clock that goes: %v, want %v", got, w.clock)
	}
}

func TestMeasurement(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	p := w.newPlatform("one")
	if got := w.wantAccepted("SGX", newQuote(t, p), w.currentBundle(), ForChannel).Measurement(); !bytes.Equal(got, append([]byte{0xa1}, make([]byte, 31)...)) {
		t.Errorf("SGX: got %x, want MRENCLAVE", got)
	}
	body := tdx.Body{MRTD: [48]byte{1}, RTMR: [4][48]byte{{2}, {3}, {4}, {5}}}
	body.TDAttributes[3] = 1 << 4 // SEPT_VE_DISABLE
	var want []byte
	for i := range byte(5) {
		want = append(want, append([]byte{i + 1}, make([]byte, 47)...)...)
	}
	c := must[*attest.Collateral](t)(w.pki.Collateral(attest.TDX, simpki.DefaultFMSPC, w.clock))
	a := w.wantAccepted("TDX", must[[]byte](t)(p.QuoteTDX(body)), must[[]byte](t)(c.Marshal()), ForChannel)
	if key, _ := a.Collateral(); key.TEE != "tdx" || !slices.Equal(a.Measurement(), want) {
		t.Errorf("TDX: got %x, want %x and TDX collateral", a.Measurement(), want)
	}
}

// collateralEntry rejects a set whose numbers cannot be compared, or that the state machine would reject.
func TestSetsThatCannotBeReplicated(t *testing.T) {
	t.Parallel()
	w := newWorld(t, nil)
	a := w.wantAccepted("one", newQuote(t, w.newPlatform("one")), w.currentBundle(), ForChannel)
	good := a.Verified().Claims().Collateral
	for name, c := range map[string]struct {
		change func(*attest.CollateralClaims)
		ok     bool
	}{
		"zeros": {func(c *attest.CollateralClaims) {
			c.RootCRLNumber, c.PCKCRLNumber, c.TCBEvaluation, c.QEEvaluation = "0", "0", 0, 0
		}, true},
		"no root CRL number":       {func(c *attest.CollateralClaims) { c.RootCRLNumber = "" }, false},
		"negative root CRL number": {func(c *attest.CollateralClaims) { c.RootCRLNumber = "-1" }, false},
		"no PCK CRL number":        {func(c *attest.CollateralClaims) { c.PCKCRLNumber = "" }, false},
		"negative PCK CRL number":  {func(c *attest.CollateralClaims) { c.PCKCRLNumber = "-1" }, false},
		"negative TCB evaluation":  {func(c *attest.CollateralClaims) { c.TCBEvaluation = -1 }, false},
		"negative QE evaluation":   {func(c *attest.CollateralClaims) { c.QEEvaluation = -1 }, false},
		"no date":                  {func(c *attest.CollateralClaims) { c.TCBInfoIssueDate = time.Time{} }, false},
	} {
		claims := good
		c.change(&claims)
		if _, err := collateralEntry(sgxKind, claims, w.currentCollateral()); (err == nil) != c.ok {
			t.Errorf("%s: got %v, want accepted: %t", name, err, c.ok)
		}
	}
}

// If the source's set is too large for the log, the judge uses the bundle that came with the evidence.
func TestLargeSetIsPassedOver(t *testing.T) {
	t.Parallel()
	w, _ := newSourcedWorld(t)
	q, bundle := newQuote(t, w.newPlatform("one")), w.currentBundle()
	revoked := w.newPlatform("revoked")
	for range 1000 {
		w.pki.Revoke(revoked, start.Add(-day))
	}
	if large := w.currentBundle(); len(large) <= api.MaxCollateral {
		t.Fatalf("a bundle of %d bytes, want more than MaxCollateral", len(large))
	}
	w.wantRefused("the source's alone", q, nil, ForChannel, attest.StageCollateral)
	w.wantAccepted("the bundle's", q, bundle, ForChannel)
}
