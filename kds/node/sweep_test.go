package node

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// forecastEvaluation asks a node what Intel's next evaluation will do.
func (s *site) forecastEvaluation(n *runningNode) api.NextEvaluation {
	s.t.Helper()
	n.sweeper.rejudgeMembers(s.t.Context())
	n.gate.judge.Foretell(s.t.Context())
	c := s.newAppClient(n.APIAddr())
	defer c.Close()
	now, err := c.Cluster(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	if len(now.NextEvaluations) == 0 {
		return api.NextEvaluation{}
	}
	return now.NextEvaluations[0] // all machines of the simulator are of one kind
}

// Intel announces a TCB evaluation that takes effect in a year. The cluster reports today which machines it will refuse then.
// The count falls as they are updated, and no updated machine is refused when the date comes.
func TestNextEvaluationIsForetold(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	inFakeTime(t, func(t *testing.T) {
		secure := func(i sim.Image) string { return strings.Replace(i.Constraint(), "SEC:STALE", "SEC:SECURE", 1) }
		s, clock := newSiteWithClock(t)
		s.policy = []string{secure(nodeImage)}
		s.startNodes("a", "b", "c")
		s.mustOperate(s.newAppClient(s.apiEndpoints()...), &api.Exceptions{Workloads: api.AcceptedFirmware{SGX: "1999-01-01"}})
		a := s.nodeInSlot("a")
		ask := func(app enclave.TEE, constraint string) error {
			t.Helper()
			c := s.clientOf(app, a.APIAddr())
			defer c.Close()
			ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
			defer cancel()
			_, _, err := c.Key(ctx, api.KeyRequest{Constraint: constraint, Name: "db", Purpose: "aes-256", Newest: true})
			return err
		}
		// The strict apps require an up-to-date TCB. The patient app accepts an outdated one, and so do the operators,
		// so the forecast never refuses it.
		apps := map[string]*sim.Enclave{}
		for _, machine := range []string{"strict-1", "strict-2", "patient"} {
			apps[machine] = s.launchEnclave(machine, appImage)
		}
		all := func() {
			t.Helper()
			for machine, app := range apps {
				constraint := secure(appImage)
				if machine == "patient" {
					constraint = appImage.Constraint()
				}
				if err := ask(app, constraint); err != nil {
					t.Fatalf("%s: %v", machine, err)
				}
			}
		}
		all()
		if e := s.forecastEvaluation(a); e.Machines != 0 {
			t.Fatalf("forecast before any announcement = %+v, want none", e)
		}

		published := clock.now()
		counts := published.AddDate(1, 0, 0)
		if err := s.world.PKI().Announce(published, counts); err != nil {
			t.Fatal(err)
		}
		e := s.forecastEvaluation(a)
		if e.Machines != 6 {
			t.Fatalf("the forecast covers %d machines, want 3 apps and 3 nodes", e.Machines)
		}
		if e.Refused != 5 {
			t.Fatalf("the forecast refuses %d machines, want 5", e.Refused)
		}
		if !slices.Equal(e.Slots, []string{"a", "b", "c"}) {
			t.Fatalf("affected slots = %q, want a, b and c", e.Slots)
		}
		if e.From.Sub(counts).Abs() > 48*time.Hour {
			t.Fatalf("the forecast applies from %s, want within two days of %s", e.From, counts)
		}
		if !slices.Equal(e.Status, []string{"OutOfDate"}) {
			t.Fatalf("forecast status = %q, want OutOfDate", e.Status)
		}
		if !slices.Contains(e.Advisories, "INTEL-SA-00828") {
			t.Fatalf("advisories = %q, want INTEL-SA-00828 among them", e.Advisories)
		}
		all() // the forecast refuses nobody yet

		// Launching a simulated machine again gives it the newest firmware.
		for i, machine := range []string{"strict-1", "strict-2"} {
			apps[machine] = s.launchEnclave(machine, appImage)
			all()
			if e := s.forecastEvaluation(a); e.Machines != 6 || e.Refused != 4-i {
				t.Errorf("after the update of %s: %+v, want %d of 6 machines refused", machine, e, 4-i)
			}
		}
		for i, slot := range []string{"b", "c", "a"} {
			n := s.nodeInSlot(slot)
			n.stop()
			<-n.done
			last := s.restartNode(n, nodeImage)
			if slot == "a" {
				a = last
			}
			if e := s.forecastEvaluation(a); e.Refused != 2-i || len(e.Slots) != 2-i {
				t.Errorf("after the update of node %s: %+v, want %d nodes refused", slot, e, 2-i)
			}
		}
		clock.advanceBy(counts.Sub(clock.now()) + time.Hour)
		all()
		if err := ask(s.launchEnclave("late", appImage, sim.OutOfDateTCB()), secure(appImage)); err == nil {
			t.Error("a machine without the update got a key")
		}
		if e := s.forecastEvaluation(a); e.Machines != 0 {
			t.Errorf("forecast after the evaluation took effect = %+v, want none", e)
		}
	})
}
