package admission

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// fakeCluster has one policy, and counts how often it is read.
type fakeCluster struct {
	t      *testing.T
	policy api.Policy
	err    error
	reads  int
}

func (c *fakeCluster) Policy(context.Context, string) (api.Policy, error) {
	c.reads++
	return c.policy, c.err
}

// allow applies a document with these entries.
func (c *fakeCluster) allow(entries ...govern.Alternative) {
	p, alice := &c.policy, governtest.New(1)
	d := &govern.Document{Policy: p.Name, Allow: entries, Approvers: govern.Approvers{Threshold: 1, Keys: []string{alice.Text()}}}
	st := govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: api.ID{1}, Document: d}
	if p.Accepted > 0 {
		st = govern.Statement{Claviger: govern.Label, Kind: govern.Change, Cluster: api.ID{1}, Document: d,
			Epoch: 1, Policy: p.ID, After: p.Last, Expires: "2027-01-15"}
	}
	text, err := st.Marshal()
	if err != nil {
		c.t.Fatal(err)
	}
	p.Accepted++
	p.Last = govern.Hash(text)
	if p.Accepted == 1 {
		p.ID = p.Last
	}
	p.Steps = append(p.Steps, api.PolicyStep{Number: p.Accepted, Statement: string(text), Signatures: governtest.Signatures(text, alice)})
}

var image = sim.Image{Kind: enclave.TDX, Name: "orders"}

func entryOf(name string, image sim.Image, rtmr0 string) govern.Alternative {
	hex := func(value any) string { return fmt.Sprintf("%x", value) }
	return govern.Alternative{Name: name, TDX: &govern.TDX{MRTD: hex(image.MRTD()), RTMR0: rtmr0, RTMR1: hex(image.RTMR(1)), RTMR2: hex(image.RTMR(2))}}
}

func newExplainer(t *testing.T) (*Explainer, *fakeCluster) {
	t.Helper()
	world, err := sim.CreateWorld(t.TempDir() + "/world.json")
	if err != nil {
		t.Fatal(err)
	}
	machine, err := simworld.At(world, "m", false)
	if err != nil {
		t.Fatal(err)
	}
	place, err := machine.Launch(image)
	if err != nil {
		t.Fatal(err)
	}
	cluster := &fakeCluster{t: t, policy: api.Policy{Name: "acme/orders", Epoch: 1}}
	return &Explainer{Cluster: cluster, TEE: place.TEE, Constraint: "POLICY:ab"}, cluster
}

func denial(alternative, clause string) error {
	problem := api.NewProblem(api.CodePolicyDenied, "")
	problem.Failures = []api.Failure{{Alternative: alternative, Clause: clause, Want: "x", Got: "y", Hint: "add it to the policy"}}
	return fmt.Errorf("opening the disk: %w", problem)
}

func checkExplanation(t *testing.T, e *Explainer, wantFirst string, wantAdvice bool) {
	t.Helper()
	cause := denial("allow 1", "RTMR2")
	err := e.Explain(t.Context(), e.Explain(t.Context(), cause))
	first, _, _ := strings.Cut(err.Error(), "\n")
	if !strings.Contains(first, wantFirst) || strings.Count(err.Error(), wantFirst) != 1 {
		t.Errorf("got %q, want %q once, in the first line", err, wantFirst)
	}
	if !errors.Is(err, cause) || !strings.Contains(err.Error(), "opening the disk: policy denied") {
		t.Errorf("%q has lost the original error", err)
	}
	if advises := strings.Contains(err.Error(), "  claviger policy allow"); advises != wantAdvice {
		t.Errorf("got %q; want a command: %t", err, wantAdvice)
	}
}

func TestRevokedBuildIsNotToldToAllowItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, cluster := newExplainer(t)
		other := entryOf("v2", sim.Image{Kind: enclave.TDX, Name: "other"}, "")
		cluster.allow(other)
		checkExplanation(t, e, "has never listed", true)

		cluster.allow(other, entryOf("v1", image, ""))
		cluster.allow(other)
		checkExplanation(t, e, "v1 was revoked from acme/orders", false)
		if text := e.Explain(t.Context(), denial("allow 1", "RTMR2")).Error(); strings.Contains(text, "add it") {
			t.Errorf("%q has the node's advice to add the build", text)
		}
		if cluster.reads != 2 {
			t.Errorf("the history was read %d times, want once for each cause", cluster.reads)
		}

		time.Sleep(reuseFor)
		cluster.err = errors.New("no answer")
		checkExplanation(t, e, "does not allow this workload", false)
	})
}

// hardware makes a simulated TD claim to be a real one.
type hardware struct{ enclave.TEE }

func (hardware) Kind() enclave.Kind { return enclave.TDX }

func TestRealVMPrintsNoEntry(t *testing.T) {
	t.Parallel()
	e, cluster := newExplainer(t)
	cluster.allow()
	if text := e.Explain(t.Context(), denial("allow 1", "RTMR2")).Error(); !strings.Contains(text, " RTMR0:") {
		t.Errorf("the simulator's command lacks RTMR0: %s", text)
	}
	e.TEE = hardware{e.TEE}
	checkExplanation(t, e, "has never listed", false)
	cluster.policy.Accepted++ // the cluster has forgotten a statement, so the build may have been revoked
	if text := e.Explain(t.Context(), denial("allow 1", "RTMR2")).Error(); strings.Contains(text, "TD:") {
		t.Errorf("a real VM has printed its constraint: %s", text)
	}
}

func TestOtherRefusalsStayAsTheyAre(t *testing.T) {
	t.Parallel()
	e, _ := newExplainer(t)
	for _, err := range []error{nil, errors.New("no answer"), denial("", "keys"), denial("", "freshness"), denial("allow 1", "EXPIRE")} {
		if got := e.Explain(t.Context(), err); got != err {
			t.Errorf("%v became %v", err, got)
		}
	}
}
