package functions

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

func (w *testHost) readStatus(prefixes ...string) *Status {
	w.t.Helper()
	s, err := w.host.Status(w.t.Context(), prefixes...)
	if err != nil {
		w.t.Fatal(err)
	}
	return s
}

// The untrusted host reads the status. So it must not reveal names, keys, settings, or whether a function threw.
func TestStatusHidesDetailsOfProjects(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t)
		var key [32]byte
		copy(key[:], "the key of somebody who calls it")
		c := w.client("payroll", "v1")
		_, err := c.DeployWith(t.Context(), w.owner, "payroll", []byte("v1"), 1, client.Settings{
			Fetch: []string{"https://bank.example"}, Callers: []client.Caller{{Name: "alice", Key: client.HashCallerKey(key[:])}},
			Schedules: []client.Schedule{{Every: time.Hour, Function: "add", Args: args("bonus")}},
		})
		if err != nil {
			t.Fatal(err)
		}
		c.Target.Key = key[:]
		synctest.Wait()
		// The status is the same whether a function returns, throws or does not exist.
		var told []string
		for _, f := range []string{"echo", "putThenThrow", "missing"} {
			before := w.readStatus()
			_, err := c.Call(t.Context(), f, args("salary", "1000"))
			if (err == nil) != (f == "echo") {
				t.Fatalf("call %s: %v, want success only for echo", f, err)
			}
			after := w.readStatus()
			after.Calls.Outcomes["answered"] -= before.Calls.Outcomes["answered"]
			after.Projects[0].Calls -= before.Projects[0].Calls
			raw, err := json.Marshal(after)
			if err != nil {
				t.Fatal(err)
			}
			told = append(told, string(raw))
		}
		if told[0] != told[1] || told[0] != told[2] || !strings.Contains(told[0], `"answered":1`) {
			t.Errorf("the status tells how a function ended:\n%s", strings.Join(told, "\n"))
		}
		shown := strings.ReplaceAll(told[2], w.projectID("payroll").String(), "") // random digits can spell "add" and "1000"
		for _, secret := range []string{"payroll", "alice", "bank", "add", "bonus", "salary", "1000", hex.EncodeToString(w.owner[32:]), hex.EncodeToString(key[:])} {
			if strings.Contains(shown, secret) {
				t.Errorf("the status leaks %q: %s", secret, told[2])
			}
		}
		p := w.readStatus().Projects[0]
		if p.ID != w.projectID("payroll").String() || p.Sequence != 1 {
			t.Errorf("project = %+v, want payroll's id and sequence 1", p)
		}
		if p.Calls != 3 || p.Refused != 0 {
			t.Errorf("the project has %d calls and %d refusals, want 3 and 0", p.Calls, p.Refused)
		}
		if p.Bytes == 0 {
			t.Error("the status shows no size for the project")
		}
		if !p.Due.Equal(p.Deployed.Truncate(time.Second).Add(time.Hour)) {
			t.Errorf("the schedule is due at %v, want an hour after the deployment at %v", p.Due, p.Deployed)
		}
	})
}

// The status shows running and queued calls, then their outcomes, and resets its counters after an idle period.
func TestStatusOfCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newLocalTestHost(t, func(c *Config) { c.MaxCalls, c.Runner.(*fakeRunner).parallel = 8, 1 })
		w.deploy("p", "v1", 1)
		c, done := w.client("p", "v1"), make(chan error, 2)
		for range 2 {
			go func() {
				_, err := c.Call(t.Context(), "wait", args())
				done <- err
			}()
			synctest.Wait()
			time.Sleep(300 * time.Millisecond)
		}
		id := w.projectID("p").String()
		s := w.readStatus()
		if want := []RunningCall{{Project: id, Function: "wait", Millis: 600}, {Project: id, Function: "wait", Millis: 300, Waits: true}}; !slices.Equal(s.Calls.Longest, want) || s.Calls.InFlight != 2 || s.Calls.Limit != 8 {
			t.Errorf("calls = %+v, want 2 of 8 in flight: %+v", s.Calls, want)
		}
		for range 2 {
			w.awaitPausedCall()
			w.resumeCall()
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		expectRefusal(t, w.client("p", "v2"), client.CodeHashMismatch, "echo")
		s = w.readStatus()
		want := map[string]int{"answered": 2, "code_hash_mismatch": 1}
		if !maps.Equal(s.Calls.Outcomes, want) || s.Calls.Most != 1024 || len(s.Calls.Longest) != 0 {
			t.Errorf("calls after all have ended = %+v, want the outcomes %v, Most 1024 and none running", s.Calls, want)
		}
		if p := s.Projects[0]; p.Calls != 3 || p.Refused != 1 || p.Refusal != client.CodeHashMismatch || p.RefusedAt.IsZero() {
			t.Errorf("the project: %+v, want 3 calls, of which 1 was refused for its code hash", p)
		}
		time.Sleep(status.Period)
		s = w.readStatus()
		p := s.Projects[0]
		if len(s.Calls.Outcomes) != 0 || s.Calls.Most != 0 {
			t.Errorf("calls after an idle period = %+v, want the counters reset", s.Calls)
		}
		if p.Calls != 0 || p.Refused != 0 {
			t.Errorf("after an idle period, the project has %d calls and %d refusals, want none", p.Calls, p.Refused)
		}
		if p.Last.IsZero() {
			t.Error("after an idle period, the project has lost the time of its last call")
		}
	})
}

// The status lists at most MostStatus projects: first those with errors, then those with calls, then the largest.
func TestStatusIsBounded(t *testing.T) {
	t.Parallel()
	w := newLocalTestHost(t, func(c *Config) { c.MaxProjects = 1 << 20 })
	const projects = 1000
	for i := range projects {
		id := wire.ProjectID{byte(i >> 16), byte(i >> 8), byte(i)}
		if _, err := must(must(w.host.local.Disk.Admit(id)).Create(catalog.StoreName(id))).WriteAt(make([]byte, 1+i), 0); err != nil {
			t.Fatal(err)
		}
	}
	busy, bad := wire.ProjectID{0, 0, 1}, wire.ProjectID{0, 0, 2}
	for range 3 {
		w.host.calls.Ended(busy, "")
	}
	w.host.calls.Ended(bad, wire.CodeStorage)
	for i := range 3 * status.MostProjects {
		w.host.calls.Overtaken(wire.ProjectID{0xff, byte(i >> 8), byte(i)})
	}
	if n := len(w.host.calls.Projects()); n > status.MostProjects {
		t.Errorf("the host tracks calls of %d projects, want at most MostProjects", n)
	}
	w.host.calls.Ended(busy, "")
	w.host.calls.Ended(bad, wire.CodeStorage)
	s := w.readStatus()
	if len(s.Projects) != MostStatus || s.Count != projects {
		t.Fatalf("the status lists %d of %d projects, want %d of %d", len(s.Projects), s.Count, MostStatus, projects)
	}
	if s.Projects[0].ID != bad.String() {
		t.Errorf("first project = %+v, want the one with an error", s.Projects[0])
	}
	if s.Projects[1].ID != busy.String() {
		t.Errorf("second project = %+v, want the one with calls", s.Projects[1])
	}
	if s.Projects[2].Bytes != projects {
		t.Errorf("third project = %+v, want the largest, with %d bytes", s.Projects[2], projects)
	}
	// The prefix 00012 matches the 16 projects from 0x120 to 0x12f. Project i has 1+i bytes.
	if s := w.readStatus("00012", busy.String()); len(s.Projects) != 17 || s.Projects[0].ID != busy.String() || s.Projects[1].Bytes != 1+0x12f {
		t.Errorf("filter by id prefixes: %d projects: %+v, want 17, with the busy one first and then the largest", len(s.Projects), s.Projects)
	}
	if s := w.readStatus("5"); len(s.Projects) != 0 {
		t.Errorf("filter by an unused prefix: %+v, want no projects", s.Projects)
	}
	for _, wrong := range []string{"0A", "x", "%", strings.Repeat("0", 65)} {
		if _, err := w.host.Status(t.Context(), wrong); !errors.Is(err, client.ErrFormat) {
			t.Errorf("invalid prefix %q: %v, want ErrFormat", wrong, err)
		}
	}
	if _, err := w.host.Status(t.Context(), make([]string, MostStatus+1)...); !errors.Is(err, client.ErrTooLarge) {
		t.Errorf("too many prefixes: %v, want ErrTooLarge", err)
	}
}

// A host's status shows which peers are alive, and includes projects that only other hosts have served.
func TestStatusOfSeveralHosts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.deployNext("p", "v1", client.Settings{})
		time.Sleep(3 * site.Pulse)
		if got := s.readStatus().Hosts; !slices.Equal(got, []PeerStatus{{Address: "http://host-1"}, {Address: "http://host-2"}}) {
			t.Errorf("peers = %+v, want host-1 and host-2, both alive", got)
		}
		s.killHost(2)
		time.Sleep((site.MissedGone+1)*site.Pulse + site.Pulse/2)
		got := s.readStatus()
		if len(got.Hosts) != 2 {
			t.Fatalf("peers after a crash = %+v, want 2", got.Hosts)
		}
		if got.Hosts[0].Gone {
			t.Errorf("running peer = %+v, want it alive", got.Hosts[0])
		}
		if crashed := got.Hosts[1]; !crashed.Gone || crashed.Silent < site.MissedGone*5 {
			t.Errorf("crashed peer = %+v, want it gone and silent for at least %d seconds", crashed, site.MissedGone*5)
		}
		if got.Address != "http://host-0" {
			t.Errorf("the host's own address = %s, want http://host-0", got.Address)
		}
		id := s.projectID("p").String()
		for i, w := range s.hosts[:2] {
			if got := w.readStatus(id[:5]).Projects; len(got) != 1 || got[0].ID != id || got[0].Sequence != 1 {
				t.Errorf("host %d lists %+v, want project p with sequence 1", i, got)
			}
		}
		c := s.balancedClient("p", "v1")
		inv, err := c.Start(t.Context(), "wait", args())
		if err != nil {
			t.Fatal(err)
		}
		<-s.runner.paused
		waits := 0
		for _, w := range s.hosts[:2] {
			if p := w.readStatus().Projects; len(p) > 0 && p[0].Accepted == 1 && !p[0].Oldest.IsZero() {
				waits++
			}
		}
		s.runner.resume <- struct{}{}
		time.Sleep(time.Second) // allows for retries after conflicts between hosts
		if _, err := c.Result(t.Context(), inv); err != nil || waits != 1 {
			t.Errorf("%d hosts showed the pending call, and Result returned %v, want 1 host and success", waits, err)
		}
	})
}
