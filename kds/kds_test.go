package kds

import (
	"context"
	"crypto/ed25519"
	"encoding/hex"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/kds/api"
)

func TestReleaseToTheSameCodeAnywhere(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	first := w.mustRelease(w.newEvidence(w.newPlatform("one", ""), appReport()), newKeyRequest())
	messy := newKeyRequest()
	messy.Constraint = "\n SEC:STALE   C:A1A1A1A1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1"
	second := w.mustRelease(w.newEvidence(w.newPlatform("two", ""), appReport()), messy)
	if len(first.Key) != 32 || !slices.Equal(first.Key, second.Key) {
		t.Fatal("the same code on another machine got another key")
	}
	if first.Realm != "sim" || first.Constraint != constraint || first.Version != w.firstVersion(1) {
		t.Errorf("first reply: got %v %+v, want realm sim, the canonical constraint and the first version", first, first.Version)
	}
	identity := w.secrets.Identity().Public()
	for i, reply := range []api.KeyReply{first, second} {
		record, err := reply.CheckReceipt(identity, w.id)
		if err != nil {
			t.Fatal(err)
		}
		if reply.Receipt.Index != uint64(i+1) || record.Status != "UpToDate" || hex.EncodeToString(record.Measurement) != code[2:] {
			t.Errorf("receipt %d: index %d, %+v; want index %d, UpToDate and the app's measurement", i, reply.Receipt.Index, record, i+1)
		}
	}
	if got := w.store.kinds; !slices.Equal(got, []string{"put", "release", "release"}) {
		t.Errorf("proposed %v: one set of collateral serves both", got)
	}
	other := newKeyRequest()
	other.Name = "other"
	if third := w.mustRelease(w.newEvidence(w.newPlatform("one", ""), appReport()), other); slices.Equal(third.Key, first.Key) {
		t.Error("another name got the same key")
	}
}

func TestEachPurpose(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	for purpose, size := range map[string]int{"raw/1": 1, "raw/64": 64, "aes-256": 32, "x25519": 32, "ed25519": 32, "age": 32} {
		req := newKeyRequest()
		req.Purpose = purpose
		reply := w.mustRelease(ev, req)
		if len(reply.Key) != size || reply.Purpose != purpose {
			t.Errorf("%s: got %d bytes, want %d", purpose, len(reply.Key), size)
		}
		public, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest(req))
		if size != 32 || purpose == "aes-256" {
			if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeBadRequest {
				t.Errorf("%s has a public half: %v", purpose, err)
			}
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if err := public.Verify(w.secrets.Identity().Public(), w.id); err != nil {
			t.Errorf("%s: got %v, want success", purpose, err)
		}
		if purpose == "ed25519" && !slices.Equal(public.PublicKey, ed25519.NewKeyFromSeed(reply.Key).Public().(ed25519.PublicKey)) {
			t.Error("the public key does not match the released private key")
		}
		if (public.Recipient != "") != (purpose == "age") || public.Realm != reply.Realm {
			t.Errorf("public key for %s: got %+v, want the private key's realm, and a recipient only for age", purpose, public)
		}
	}
}

// Relayed, forged, malformed and disallowed evidence is refused with its reason, and no key is released.
func TestRefusals(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	good := w.newPlatform("good", "")
	honest := w.newEvidence(good, appReport())

	relayed := honest
	relayed.Binding = [64]byte{9}
	if p := w.wantKeyRefused("evidence of another channel", relayed, newKeyRequest(), api.CodeEvidenceRefused); p.Stage != "binding" {
		t.Errorf("stage %q, want binding", p.Stage)
	}
	unbound := w.newEvidence(good, appReport(func(r *sgx.Report) { r.ReportData = [64]byte{} }))
	unbound.Binding = [64]byte{}
	w.wantKeyRefused("no channel at all", unbound, newKeyRequest(), api.CodeEvidenceRefused)

	p := w.wantKeyRefused("wrong measurement", w.newEvidence(good, appReport(func(r *sgx.Report) { r.MREnclave[0]++ })), newKeyRequest(), api.CodePolicyDenied)
	if got := clausesOfProblem(p); !slices.Equal(got, []string{"C"}) || p.Failures[0].Got[:4] != "a2a1" {
		t.Errorf("failures %+v, want clause C with the changed measurement", p.Failures)
	}
	p = w.wantKeyRefused("debug enclave", w.newEvidence(good, appReport(enableDebug)), newKeyRequest(), api.CodePolicyDenied)
	if got := clausesOfProblem(p); !slices.Equal(got, []string{"SEC:STALE"}) {
		t.Errorf("failures %v, want SEC:STALE", got)
	}
	secure := newKeyRequest()
	secure.Constraint = code + " SEC:SECURE"
	p = w.wantKeyRefused("out of date platform", w.newEvidence(w.newPlatform("old", attest.StatusOutOfDate), appReport()), secure, api.CodePolicyDenied)
	if len(p.Failures) != 1 || p.Failures[0].Got != "OutOfDate" || len(p.Failures[0].Advisories) == 0 || p.Failures[0].TCBDate.IsZero() {
		t.Errorf("failures %+v, want one for OutOfDate, with advisories and a TCB date", p.Failures)
	}
	w.wantKeyRefused("revoked TCB", w.newEvidence(w.newPlatform("gone", attest.StatusRevoked), appReport()), newKeyRequest(), api.CodePolicyDenied)
	insecure := newKeyRequest()
	insecure.Constraint = code + " SEC:INSECURE"
	w.wantKeyRefused("production enclave in the debug realm", honest, insecure, api.CodePolicyDenied)

	foreign := must[*simpki.PKI](t)(simpki.New(simpki.Config{Seed: [32]byte{2}, Now: start.AddDate(0, -6, 0)}))
	foreignPlatform := must[*simpki.Platform](t)(foreign.Platform(simpki.PlatformConfig{Name: "good"}))
	if p := w.wantKeyRefused("another root of trust", w.newEvidence(foreignPlatform, appReport()), newKeyRequest(), api.CodeEvidenceRefused); p.Stage != "chain" {
		t.Errorf("stage %q, want chain", p.Stage)
	}
	forged := honest
	forged.Quote = slices.Clone(honest.Quote)
	forged.Quote[sgx.HeaderSize+64] ^= 1 // MRENCLAVE, inside what is signed
	if p := w.wantKeyRefused("changed quote", forged, newKeyRequest(), api.CodeEvidenceRefused); p.Stage != "signature" {
		t.Errorf("stage %q, want signature", p.Stage)
	}
	w.wantKeyRefused("no quote", api.Evidence{Binding: binding}, newKeyRequest(), api.CodeEvidenceRefused)
	w.wantKeyRefused("truncated quote", api.Evidence{Quote: honest.Quote[:500], Binding: binding}, newKeyRequest(), api.CodeEvidenceRefused)
	w.wantKeyRefused("oversized quote", api.Evidence{Quote: make([]byte, api.MaxQuote+1), Binding: binding}, newKeyRequest(), api.CodeTooLarge)
	big := honest
	big.Collateral = make([]byte, api.MaxCollateral+1)
	w.wantKeyRefused("oversized collateral", big, newKeyRequest(), api.CodeTooLarge)
	garbage := honest
	garbage.Collateral = []byte("{}")
	w.wantKeyRefused("malformed collateral", garbage, newKeyRequest(), api.CodeEvidenceRefused)
	none := honest
	none.Collateral = nil
	if p := w.wantKeyRefused("no collateral anywhere", none, newKeyRequest(), api.CodeEvidenceRefused); p.Stage != "collateral" {
		t.Errorf("stage %q, want collateral", p.Stage)
	}
	if len(w.store.kinds) != 0 {
		t.Errorf("refused evidence wrote %v to the log", w.store.kinds)
	}
}

func TestBadRequests(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	long := string(make([]byte, api.MaxConstraint+1))
	cases := map[string]struct {
		change func(*api.KeyRequest)
		code   api.Code
	}{
		"no constraint":        {func(r *api.KeyRequest) { r.Constraint = "" }, api.CodeBadRequest},
		"unknown token":        {func(r *api.KeyRequest) { r.Constraint += " FOO:1" }, api.CodeBadRequest},
		"duplicate token":      {func(r *api.KeyRequest) { r.Constraint += " SEC:STALE" }, api.CodeBadRequest},
		"long constraint":      {func(r *api.KeyRequest) { r.Constraint = long }, api.CodeTooLarge},
		"no name":              {func(r *api.KeyRequest) { r.Name = "" }, api.CodeBadRequest},
		"long name":            {func(r *api.KeyRequest) { r.Name = long }, api.CodeTooLarge},
		"no purpose":           {func(r *api.KeyRequest) { r.Purpose = "" }, api.CodeBadRequest},
		"unknown purpose":      {func(r *api.KeyRequest) { r.Purpose = "raw/65" }, api.CodeBadRequest},
		"future generation":    {func(r *api.KeyRequest) { r.Version.Generation = 2 }, api.CodeNotFound},
		"counter not existing": {func(r *api.KeyRequest) { r.Version.Counter = 2 }, api.CodeNotFound},
		"huge version":         {func(r *api.KeyRequest) { r.Version = api.Version{Generation: 1 << 63, Counter: 1 << 63} }, api.CodeNotFound},
	}
	for name, c := range cases {
		req := newKeyRequest()
		c.change(&req)
		w.wantKeyRefused(name, ev, req, c.code)
		_, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest(req))
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != c.code {
			t.Errorf("public, %s: %v, want %s", name, err, c.code)
		}
	}
}

// If the key release cannot be recorded, for any reason, the reply contains no key.
func TestNoRecordNoKey(t *testing.T) {
	t.Parallel()
	cases := map[string]struct {
		err  error
		code api.Code
	}{
		"no quorum":     {ErrNoQuorum, api.CodeNoQuorum},
		"busy":          {ErrBusy, api.CodeBusy},
		"not leader":    {&NotLeaderError{}, api.CodeNotLeader},
		"timeout":       {context.DeadlineExceeded, api.CodeNoQuorum},
		"given up":      {context.Canceled, api.CodeNoQuorum},
		"unknown fault": {errors.New("disk on fire"), api.CodeInternal},
	}
	for name, c := range cases {
		w := newWorld(t)
		ev := w.newEvidence(w.newPlatform("one", ""), appReport())
		w.mustRelease(ev, newKeyRequest()) // the collateral is replicated, so that only the record fails
		w.store.err = c.err
		if p := w.wantKeyRefused(name, ev, newKeyRequest(), c.code); name == "unknown fault" && p.Detail == c.err.Error() {
			t.Error("an internal error's text went outside")
		}
	}
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.store.lose = true // committed, but the leader cannot know
	if reply, err := w.service.Release(t.Context(), ev, newKeyRequest()); err == nil || reply.Key != nil {
		t.Errorf("a key without a known record: %v", err)
	}
}

// The node logs internal errors, which clients do not see. It logs neither key releases nor denials.
func TestInternalErrorsGoOnlyToTheLog(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var log strings.Builder
	c := w.newConfig()
	c.Logger = slog.New(slog.NewTextHandler(&log, nil))
	w.service = must[*Service](t)(New(c))
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	w.wantKeyRefusedOnce("denied", w.newEvidence(w.newPlatform("one", ""), appReport(enableDebug)), newKeyRequest(), api.CodePolicyDenied)
	if log.Len() != 0 {
		t.Errorf("a release and a denial are logged: %s", log.String())
	}
	w.store.err = errors.New("disk on fire")
	w.wantKeyRefusedOnce("unknown fault", ev, newKeyRequest(), api.CodeInternal)
	w.machine.Apply(100, []byte("an entry of the future"))
	w.wantKeyRefusedOnce("halted", ev, newKeyRequest(), api.CodeHalted)
	if got := log.String(); strings.Count(got, "request failed") != 2 || !strings.Contains(got, "disk on fire") || !strings.Contains(got, "index 100") {
		t.Errorf("logged %s, want two failed requests with their causes", got)
	}
}

// A debug enclave gets its keys from a separate realm, so it cannot obtain those of the same code in production.
func TestRealms(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	p := w.newPlatform("one", "")
	production := w.mustRelease(w.newEvidence(p, appReport()), newKeyRequest())
	insecure := newKeyRequest()
	insecure.Constraint = code + " SEC:INSECURE"
	debugged := w.mustRelease(w.newEvidence(p, appReport(enableDebug)), insecure)
	if production.Realm != "sim" || debugged.Realm != "sim-debug" || slices.Equal(production.Key, debugged.Key) {
		t.Errorf("replies: got %v and %v, want different keys in the realms sim and sim-debug", production, debugged)
	}
	req := api.PublicKeyRequest(insecure)
	req.Purpose = "x25519"
	public, err := w.service.PublicKey(t.Context(), req)
	if err != nil || public.Realm != "sim-debug" {
		t.Errorf("public half: got %+v %v, want realm sim-debug", public, err)
	}
}

// A node halts at an unknown log entry, and then refuses every request.
func TestHaltedServesNothing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	w.machine.Apply(100, []byte("an entry of the future"))
	w.wantKeyRefused("halted", ev, newKeyRequest(), api.CodeHalted)
	want := &api.Problem{Code: api.CodeHalted}
	if _, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest{Constraint: constraint, Name: "n", Purpose: "age"}); !errors.Is(err, want) {
		t.Errorf("public: got %v, want %v", err, want)
	}
	if _, err := w.service.Attest(t.Context(), api.AttestRequest{Quote: ev.Quote}); !errors.Is(err, want) {
		t.Errorf("attest: got %v, want %v", err, want)
	}
	if _, err := w.service.Cluster(t.Context()); !errors.Is(err, want) {
		t.Errorf("cluster: got %v, want %v", err, want)
	}
	if _, err := w.service.Verify(t.Context(), ev); !errors.Is(err, want) {
		t.Errorf("verify: got %v, want %v", err, want)
	}
}

func TestNotLeaderNamesTheLeader(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	leader := api.ID{7}
	w.mustRelease(w.newEvidence(w.newPlatform("one", ""), appReport()), newKeyRequest()) // replicates the collateral
	w.admitMember("a", 6)
	w.admitMember("b", 7)
	w.admitMember("c", 8)
	w.store.err, w.store.readErr = &NotLeaderError{Leader: leader}, &NotLeaderError{Leader: leader}
	p := w.wantKeyRefused("follower", w.newEvidence(w.newPlatform("one", ""), appReport()), newKeyRequest(), api.CodeNotLeader)
	if p.Leader == nil || p.Leader.APIAddr != "b:2" || p.Leader.ServerID != leader {
		t.Errorf("leader %+v, want the leader at b:2", p.Leader)
	}
	_, err := w.service.PublicKey(t.Context(), api.PublicKeyRequest{Constraint: constraint, Name: "n", Purpose: "age"})
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Leader == nil || p.Leader.APIAddr != "b:2" {
		t.Errorf("public: got %v, want the leader at b:2", err)
	}
	w.peers = Peers{Leader: leader, Voters: []api.ID{leader}}
	c, err := w.service.Cluster(t.Context())
	if err != nil {
		t.Fatalf("describe the cluster on a follower: %v", err)
	}
	if len(c.Members) != 3 {
		t.Fatalf("got %d members, want 3", len(c.Members))
	}
	if c.Members[0].Leader || !c.Members[1].Leader {
		t.Errorf("members = %+v, want b as the leader", c.Members)
	}
	if !c.Members[1].Voter || !slices.Equal(c.Voters, []api.ID{leader}) {
		t.Errorf("voters = %v with member b %+v, want b as the only voter", c.Voters, c.Members[1])
	}
	if _, err := c.Verify(w.id); err != nil {
		t.Error(err)
	}
	w.store.err = &NotLeaderError{Leader: leader, APIAddr: "said:1"}
	if p := w.wantKeyRefused("the store knows the address", w.newEvidence(w.newPlatform("one", ""), appReport()), newKeyRequest(), api.CodeNotLeader); p.Leader == nil || p.Leader.APIAddr != "said:1" {
		t.Errorf("leader %+v, want the address said:1", p.Leader)
	}
	w.store.err = new(NotLeaderError)
	if p := w.wantKeyRefused("no leader is known", w.newEvidence(w.newPlatform("one", ""), appReport()), newKeyRequest(), api.CodeNotLeader); p.Leader != nil {
		t.Errorf("leader %+v, want none", p.Leader)
	}
}

// A follower with outdated state must not refuse what the leader would allow, so it redirects instead of refusing.
func TestFollowerDoesNotRefuse(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	denied := w.newEvidence(w.newPlatform("one", ""), appReport(enableDebug))
	w.store.readErr = &NotLeaderError{Leader: api.ID{7}, APIAddr: "b:2"}
	if p := w.wantKeyRefused("follower", denied, newKeyRequest(), api.CodeNotLeader); p.Leader == nil || p.Leader.APIAddr != "b:2" {
		t.Errorf("leader %+v, want the leader at b:2", p.Leader)
	}
	w.store.readErr = ErrNoQuorum
	w.wantKeyRefused("cut off", denied, newKeyRequest(), api.CodeNoQuorum)
}

// A new leader lacks collateral that is committed but not yet applied. It catches up and decides again instead of refusing.
func TestNewLeaderCatchesUpBeforeRefusing(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	none := ev
	none.Collateral = nil
	w.store.onRead = func() {
		w.store.onRead = nil
		w.mustRelease(ev, newKeyRequest()) // catching up applies the collateral
	}
	w.mustRelease(none, newKeyRequest())
}

func TestConfigRefused(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for name, change := range map[string]func(*Config){
		"store": func(c *Config) { c.Store = nil }, "judge": func(c *Config) { c.Judge = nil },
		"secrets": func(c *Config) { c.Secrets = nil }, "all": func(c *Config) { *c = Config{} },
	} {
		c := w.newConfig()
		change(&c)
		if s, err := New(c); !errors.Is(err, ErrConfig) || s != nil {
			t.Errorf("%s: got %v, want ErrConfig and no result", name, err)
		}
	}
}

func TestMetrics(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	w.mustRelease(ev, newKeyRequest())
	w.wantKeyRefusedOnce("denied", w.newEvidence(w.newPlatform("one", ""), appReport(enableDebug)), newKeyRequest(), api.CodePolicyDenied)
	families, err := w.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]float64{}
	for _, f := range families {
		if f.GetName() != "claviger_kds_requests_total" {
			continue
		}
		for _, m := range f.Metric {
			got[m.Label[1].GetValue()+" "+m.Label[0].GetValue()] = m.Counter.GetValue()
		}
	}
	if got["release ok"] != 1 || got["release policy_denied"] != 1 || len(got) != 2 {
		t.Errorf("counted %v, want one successful and one denied release", got)
	}
}

// Many enclaves ask at once on a fresh cluster, each with the same new
// collateral: every one gets its key, and every receipt its own leaf.
func TestConcurrentReleases(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	const n = 32
	var replies [n]api.KeyReply
	var errs [n]error
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() { replies[i], errs[i] = w.service.Release(t.Context(), ev, newKeyRequest()) })
	}
	group.Wait()
	leaves := map[uint64]bool{}
	for i := range n {
		if errs[i] != nil || !slices.Equal(replies[i].Key, replies[0].Key) {
			t.Fatalf("release %d: got %v, want the same key as the first", i, errs[i])
		}
		if _, err := replies[i].CheckReceipt(w.secrets.Identity().Public(), w.id); err != nil {
			t.Error(err)
		}
		leaves[replies[i].Receipt.Index] = true
	}
	if size := w.machine.View().Log.Size; len(leaves) != n || size != n+1 {
		t.Errorf("%d leaves, log of %d; want %d and %d", len(leaves), size, n, n+1)
	}
}

func BenchmarkRelease(b *testing.B) {
	w := newWorld(b)
	ev := w.newEvidence(w.newPlatform("one", ""), appReport())
	for b.Loop() {
		if _, err := w.service.Release(b.Context(), ev, newKeyRequest()); err != nil {
			b.Fatal(err)
		}
	}
}
