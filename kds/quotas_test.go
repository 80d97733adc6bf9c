package kds

import (
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/sgx"
	"github.com/claviger/claviger/attest/simpki"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// newQuotaWorld returns a cluster with a policy and the given quotas. Its service runs as the node in slot a.
func newQuotaWorld(t *testing.T, q api.ReleaseQuotas, limits ...govern.Limits) (*world, *api.Policy) {
	t.Helper()
	w, p := newPolicyWorld(t, ordersDocument(3, func(d *govern.Document) {
		d.Approvers.Threshold = 1
		for i := range limits {
			d.Limits = &limits[i]
		}
	}))
	w.mustRelease(w.newEvidence(w.newPlatform("first", attest.StatusUpToDate), appReport()), policyKeyRequest(p)) // which brings the collateral
	w.admitMember("a", 1)
	w.restartNode()
	w.mustOperate(&q)
	return w, p
}

// restartNode simulates a restart: the node loses its memory, and keeps the replicated state.
func (w *world) restartNode() {
	w.t.Helper()
	config := w.newConfig()
	config.Slot = "a"
	w.service = must[*Service](w.t)(New(config))
}

// requestOwnKey requests, as build n on a machine, a key whose constraint names only that build.
func (w *world) requestOwnKey(on *simpki.Platform, n int) error {
	w.t.Helper()
	r := appReport(func(r *sgx.Report) { r.MREnclave = [32]byte{0xee, byte(n >> 8), byte(n)} })
	req := newKeyRequest()
	req.Constraint = "C:" + hex.EncodeToString(r.MREnclave[:])
	_, err := w.service.Release(w.t.Context(), w.newEvidence(on, r), req)
	return err
}

// exhaustQuota requests keys with one new build after another until it reaches a quota, and returns how many it got.
func (w *world) exhaustQuota(on *simpki.Platform) int {
	w.t.Helper()
	for n := 0; ; n++ {
		err := w.requestOwnKey(on, n)
		if errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
			return n
		}
		if err != nil || n > 1000 {
			w.t.Fatalf("key %d: %v", n, err)
		}
	}
}

// An attacker with several machines uses a new build for each key, so no constraint identifies it. The log grows by no more
// than the shared quota for constraints, even across restarts. The policy's workloads keep getting keys, also on the attacker's
// machines, and so do new machines that use a constraint.
func TestUnknownBuildsCannotFillTheLog(t *testing.T) {
	t.Parallel()
	w, p := newQuotaWorld(t, api.ReleaseQuotas{Machine: 100, Binding: 150, Constraints: 320})
	before := w.machine.View().Log.Size
	machines := make([]*simpki.Platform, 5)
	for i := range machines {
		machines[i] = w.newPlatform(fmt.Sprint("stranger ", i), attest.StatusUpToDate)
	}
	const newcomers = 2 // a hundredth of a machine's quota, and one
	// Two machines use their full quotas. The third stops at the shared quota's reserve, from which the fourth gets only a newcomer's
	// allowance.
	for i, want := range []int{100, 100, 320 - 200 - 320/reserveDivisor + 1, newcomers} {
		if got := w.exhaustQuota(machines[i]); got != want {
			t.Errorf("machine %d of the attacker got %d keys, want %d", i, got, want)
		}
	}
	for i, on := range machines[:4] {
		w.mustRelease(w.newEvidence(on, appReport()), policyKeyRequest(p))
		if err := w.requestOwnKey(on, i); !errors.Is(err, &api.Problem{Code: api.CodeQuota}) {
			t.Errorf("machine %d again: got %v, want CodeQuota", i, err)
		}
	}
	if err := w.requestOwnKey(w.newPlatform("newcomer", attest.StatusUpToDate), 0); err != nil {
		t.Errorf("a newcomer: got %v, want success", err)
	}
	for range 40 {
		w.restartNode()
		for _, on := range machines {
			w.exhaustQuota(on)
		}
	}
	governed := uint64(4)
	if grown := w.machine.View().Log.Size - before; grown != 320+governed {
		t.Errorf("the log has grown by %d releases, want %d", grown, 320+governed)
	}
	w.mustRelease(w.newEvidence(machines[0], appReport()), policyKeyRequest(p))
	use := must[api.Cluster](t)(w.service.Cluster(t.Context())).ReleaseUse
	if len(use) != 1 || use[0] != (api.ReleaseUse{Slot: "a", Used: 320}) {
		t.Errorf("the cluster shows %+v, want 320 used in slot a", use)
	}
	// A day later, the quotas have refilled.
	w.clock = w.clock.Add(24 * time.Hour)
	if got := w.exhaustQuota(machines[0]); got != 100 {
		t.Errorf("%d keys on the next day, want 100", got)
	}
}

// Each constraint and each policy has one quota across all machines. A refusal says which quota is exhausted.
func TestQuotasOfConstraintsAndPolicies(t *testing.T) {
	t.Parallel()
	w, p := newQuotaWorld(t, api.ReleaseQuotas{Machine: 2, Binding: 3, Constraints: 100})
	one, two := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport()), w.newEvidence(w.newPlatform("two", attest.StatusUpToDate), appReport())
	for _, req := range []api.KeyRequest{newKeyRequest(), policyKeyRequest(p)} {
		who := "the constraint"
		if req == policyKeyRequest(p) {
			who = "policy acme/orders"
		}
		w.mustRelease(one, req)
		w.mustRelease(one, req)
		if p := w.wantKeyRefused("a third key for one machine", one, req, api.CodeQuota); !strings.HasPrefix(p.Detail, "this machine has used its daily quota of 2 keys") || p.Status != 429 {
			t.Errorf("third key: got %+v, want status 429 that names the machine's quota", p)
		}
		w.mustRelease(two, req)
		if p := w.wantKeyRefused("a fourth key", two, req, api.CodeQuota); !strings.HasPrefix(p.Detail, who+" has used its daily quota of 3 keys") || !strings.Contains(p.Detail, "claviger cluster quotas --binding") {
			t.Errorf("fourth key: got %+v, want a refusal that names the quota of %s and --binding", p, who)
		}
	}
	w.clock = w.clock.Add(12 * time.Hour) // half of a quota is back
	w.mustRelease(one, newKeyRequest())
	w.wantKeyRefused("one more", one, newKeyRequest(), api.CodeQuota)
}

// Operators lower the quotas after a flood, far below what was used. Keys come back within a day all the same.
func TestLoweredQuotasRefillWithinADay(t *testing.T) {
	t.Parallel()
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 20, Binding: 20, Constraints: 100})
	on := w.newPlatform("one", attest.StatusUpToDate)
	ev := w.newEvidence(on, appReport())
	for range 20 {
		w.mustRelease(ev, newKeyRequest())
	}
	w.mustOperate(&api.ReleaseQuotas{Machine: 2, Binding: 2, Constraints: 2})
	w.wantKeyRefused("at once", ev, newKeyRequest(), api.CodeQuota)
	w.clock = w.clock.Add(24 * time.Hour)
	w.mustRelease(ev, newKeyRequest())
	w.mustRelease(ev, newKeyRequest())
	w.wantKeyRefused("a third key", ev, newKeyRequest(), api.CodeQuota)
}

// An attacker invents constraints until the node evicts the oldest counters. A policy's counter is not evicted.
func TestConstraintsDoNotDisplacePolicies(t *testing.T) {
	t.Parallel()
	w, p := newQuotaWorld(t, api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 100})
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	w.mustRelease(ev, policyKeyRequest(p))
	a := must[*evidence.Assessment](t)(w.service.judge.Assess(t.Context(), ev.Quote, ev.Collateral, evidence.ForChannel))
	for i := range 2*maxSpenders + 1 {
		_ = w.service.quotas.chargeRelease(condition{binding: derive.Constraint(strconv.Itoa(i))}, a, attest.Platform{}, false) // refusals cost nothing
	}
	w.wantKeyRefused("a second key of the policy", w.newEvidence(w.newPlatform("two", attest.StatusUpToDate), appReport()), policyKeyRequest(p), api.CodeQuota)
}

// Requests of a machine above its quota do not count against the policy's rate limit, so another machine still gets its key.
func TestRefusedMachinesDoNotSlowAPolicy(t *testing.T) {
	t.Parallel()
	w, p := newQuotaWorld(t, api.ReleaseQuotas{Machine: 1, Binding: 10, Constraints: 10}, govern.Limits{ReleasesPerMinute: 2})
	one := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	w.mustRelease(one, policyKeyRequest(p))
	for range 3 {
		w.wantKeyRefused("a second key for one machine", one, policyKeyRequest(p), api.CodeQuota)
	}
	w.mustRelease(w.newEvidence(w.newPlatform("two", attest.StatusUpToDate), appReport()), policyKeyRequest(p))
	w.wantKeyRefused("a third one in a minute", w.newEvidence(w.newPlatform("three", attest.StatusUpToDate), appReport()), policyKeyRequest(p), api.CodeBusy)
}

// The log names each machine that asks for too much, and does not grow with its requests.
func TestRefusalsDoNotFillTheNodesLog(t *testing.T) {
	t.Parallel()
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 100, Binding: 150, Constraints: 200})
	var log strings.Builder
	config := w.newConfig()
	config.Slot, config.Logger = "a", slog.New(slog.NewTextHandler(&log, nil))
	w.service = must[*Service](t)(New(config))
	for _, name := range []string{"has had all", "is kept out of the last part", "has hardly had any"} {
		on := w.newPlatform(name, attest.StatusUpToDate)
		for range 6 {
			w.exhaustQuota(on)
		}
	}
	if n := strings.Count(log.String(), "a quota for key releases is used up"); n != 3 {
		t.Errorf("%d lines for three machines: %s", n, log.String())
	}
}

// Another request exhausts the shared quota while a key release is being committed. That release is refused.
func TestQuotaRunsOutDuringARelease(t *testing.T) {
	t.Parallel()
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 100, Binding: 100, Constraints: 100})
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	w.store.before = func(e state.Entry) error {
		if _, ok := e.(*state.Rationed); !ok {
			return nil
		}
		w.store.before = nil
		w.mustOperate(&api.ReleaseQuotas{Machine: 1, Binding: 1, Constraints: 1})
		return w.requestOwnKey(w.newPlatform("two", attest.StatusUpToDate), 0)
	}
	reply, err := w.service.Release(t.Context(), ev, newKeyRequest())
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeQuota || !strings.HasPrefix(p.Detail, "the pool that all constraints share") || reply.Key != nil {
		t.Errorf("release %v, with a key: got %t, want CodeQuota for the shared pool, and no key", err, reply.Key != nil)
	}
}

// AMD machines that attest with their cloud provider's key have no chip ID. They share one quota of the size of a constraint's.
func TestMachinesWithoutChipIDShareAQuota(t *testing.T) {
	t.Parallel()
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 2, Binding: 5, Constraints: 100})
	ev := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport())
	a := must[*evidence.Assessment](t)(w.service.judge.Assess(t.Context(), ev.Quote, ev.Collateral, evidence.ForChannel))
	known := attest.Platform{Product: "Genoa"}
	known.ChipID[0] = 1
	for want, on := range map[int]attest.Platform{2: known, 5: {Product: "Genoa"}} {
		got := 0
		for ; got < 10; got++ {
			c := must[condition](t)(w.service.lookUpCondition(must[releaseRequest](t)(parseKeyRequest(nil, fmt.Sprintf("C:%064x", got+1), "db", "aes-256")).constraint))
			if err := w.service.quotas.chargeRelease(c, a, on, false); err != nil {
				if flag := map[int]string{2: "--machine", 5: "--binding"}[want]; !strings.Contains(err.Error(), "claviger cluster quotas "+flag) {
					t.Errorf("the refusal of %+v does not name %s: %v", on, flag, err)
				}
				break
			}
		}
		if got != want {
			t.Errorf("%+v got %d keys, want %d", on, got, want)
		}
	}
}

// The node reports how many machines and constraints have reached their quotas, until refusalWindow passes or the quotas
// change.
func TestTheNodeReportsWhoIsAtQuota(t *testing.T) {
	t.Parallel()
	w, _ := newQuotaWorld(t, api.ReleaseQuotas{Machine: 2, Binding: 3, Constraints: 100})
	want := func(when string, machines, bindings int) {
		t.Helper()
		if r := must[api.Cluster](t)(w.service.Cluster(t.Context())).Node; r.MachinesAtQuota != machines || r.BindingsAtQuota != bindings {
			t.Errorf("%s: %+v, want %d machines and %d constraints", when, r, machines, bindings)
		}
	}
	one, two := w.newEvidence(w.newPlatform("one", attest.StatusUpToDate), appReport()), w.newEvidence(w.newPlatform("two", attest.StatusUpToDate), appReport())
	w.mustRelease(one, newKeyRequest())
	w.mustRelease(one, newKeyRequest())
	want("before a refusal", 0, 0)
	w.wantKeyRefused("a third key", one, newKeyRequest(), api.CodeQuota)
	w.wantKeyRefused("and again", one, newKeyRequest(), api.CodeQuota)
	want("one machine", 1, 0)
	w.mustRelease(two, newKeyRequest())
	w.wantKeyRefused("a fourth key", two, newKeyRequest(), api.CodeQuota)
	want("and its constraint", 1, 1)
	w.clock = w.clock.Add(refusalWindow + time.Second)
	want("later", 0, 0)
	w.wantKeyRefused("once more", one, newKeyRequest(), api.CodeQuota)
	want("once more", 1, 0)
	w.mustOperate(&api.ReleaseQuotas{Machine: 20, Binding: 30, Constraints: 100})
	want("with higher quotas", 0, 0)

	var many recentRefusals
	for range 2 * api.MaxAtQuota {
		many.noteRefusal(new(spending), api.ReleaseQuotas{}, w.clock)
	}
	if len(many) != api.MaxAtQuota {
		t.Errorf("%d refusals are kept, want MaxAtQuota", len(many))
	}
}
