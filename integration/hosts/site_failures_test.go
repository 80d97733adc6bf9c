package hosts

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestFunctionHostsDuringDependencyFailures changes data on four function hosts while the cluster or the database fails in several ways.
// The outcomes that callers see must be true, the hosts must report the missing dependency, and they must recover without help, except from
// a restored database. One host reaches the database through PgBouncer, and two through a proxy that can delay traffic.
//
//	CLAVIGER_TEST_ALL=1 go test -v ./integration/hosts -run TestFunctionHostsDuringDependencyFailures
func TestFunctionHostsDuringDependencyFailures(t *testing.T) {
	testtier.Release(t)
	s := startDaemonSite(t)
	s.startHost(t, "fn-0", "", "")
	s.store = s.server.Pooler(t) + "&default_query_exec_mode=cache_describe"
	s.startHost(t, "fn-1", "", "")
	proxy := postgrestest.NewProxy(t, s.server)
	s.store = proxy.URL()
	s.startHost(t, "fn-2", "", "")
	s.startHost(t, "fn-3", "", "")

	t.Run("cluster away", func(t *testing.T) {
		node := s.Nodes["a"].Cmd.Process
		signal := func(what syscall.Signal) {
			if err := node.Signal(what); err != nil {
				t.Error(err)
			}
		}
		s.runOutage(t, "cluster away", func(d *outageReport) {
			signal(syscall.SIGSTOP)
			defer signal(syscall.SIGCONT)
			s.awaitMissing(t, d, "cluster", time.Minute, "fn-0", "fn-1", "fn-2", "fn-3")
		}).wantErrorCode(t, "busy")
	})
	t.Run("database full", func(t *testing.T) {
		s.runOutage(t, "database full", func(d *outageReport) {
			s.server.Full(t, true, "claviger_functions.page", "claviger_functions.head")
			defer s.server.Full(t, false, "claviger_functions.page", "claviger_functions.head")
			s.awaitMissing(t, d, "database", 15*time.Second, "fn-0", "fn-1", "fn-2", "fn-3")
		}).wantErrorCode(t, "storage_full")
	})
	t.Run("database slow", func(t *testing.T) {
		s.runOutage(t, "database slow", func(d *outageReport) {
			proxy.Delay(300 * time.Millisecond)
			defer proxy.Delay(0)
			was := d.calls.countAnswered()
			s.waitFor(t, "calls over slow connections", func() bool { d.observeHosts(s); return d.calls.countAnswered() >= was+20 })
		})
	})
	t.Run("database silent", func(t *testing.T) {
		s.runOutage(t, "database silent", func(d *outageReport) {
			proxy.Hold()
			defer proxy.Release()
			s.awaitMissing(t, d, "database", 15*time.Second, "fn-2", "fn-3")
		})
	})
	t.Run("database restored", s.testRestoredDatabase)
}

// awaitMissing waits until all these hosts report the dependency as missing, and at least minDuration has passed.
func (s *daemonSite) awaitMissing(t *testing.T, d *outageReport, part string, minDuration time.Duration, hosts ...string) {
	t.Helper()
	begin := time.Now()
	s.waitFor(t, "hosts miss the "+part, func() bool {
		d.observeHosts(s)
		for _, name := range hosts {
			if _, alert := s.queryMissing(name); alert != part {
				return false
			}
		}
		return time.Since(begin) >= minDuration
	})
}

// wantErrorCode checks that at least one caller got this error code.
func (d *outageReport) wantErrorCode(t *testing.T, code client.Code) {
	t.Helper()
	if !strings.Contains(d.calls.formatErrors(), "functions: "+string(code)) {
		t.Errorf("no caller got the error %s", code)
	}
}

// acceptCommand matches the command that a rollback error suggests.
var acceptCommand = regexp.MustCompile(`claviger cluster registers --policy '([^']+)' --name (\S+) --accept ([0-9a-f]+)`)

// acceptRollback runs the command that a refusal names, as operators do.
func (s *daemonSite) acceptRollback(t *testing.T, refusal string) {
	t.Helper()
	m := acceptCommand.FindStringSubmatch(refusal)
	if m == nil {
		t.Fatalf("no command in %q", refusal)
	}
	s.Claviger("cluster", "registers", "--policy", m[1], "--name", m[2], "--accept", m[3], "--key", "operator.key", "--sim", "world.json")
}

// testRestoredDatabase rolls the database back while the hosts run. They must refuse the old state until the operators accept it.
func (s *daemonSite) testRestoredDatabase(t *testing.T) {
	c := s.deployProject(t, "restored", callsLedger, client.Settings{})
	add := func() error {
		_, err := c.Call(t.Context(), "tick", []byte("[]"))
		return err
	}
	s.waitFor(t, "a call", func() bool { return add() == nil })
	restore := s.server.Backup(t)
	s.awaitReady(t)
	s.waitFor(t, "a call after the backup", func() bool { return add() == nil })
	// A call may change only its project's store. A new project changes the hosts' store too, so that each host must notice the restore.
	attempts := 0
	s.waitFor(t, "a deployment after the backup", func() bool {
		attempts++
		project := fmt.Sprint("after-backup-", attempts)
		_, err := s.newClient(t, project, callsLedger).DeployWith(t.Context(), s.owner, project, []byte(callsLedger), 1, client.Settings{})
		return err == nil
	})
	restore()
	d := s.newOutageReport()
	callerErrors := map[string]bool{}
	s.waitFor(t, "the refusal of the old state", func() bool {
		err := add()
		if err == nil {
			t.Fatal("VIOLATION: data from the backup is served")
		}
		callerErrors[normalizeMessage(errorMessage(err))] = true
		return strings.Contains(err.Error(), string(client.CodeStorageRolledBack))
	})
	s.awaitMissing(t, d, "operators", 0, "fn-0", "fn-1", "fn-2", "fn-3")
	t.Logf("callers: %s\n  /readyz: %s\n  claviger_missing: %s\n  log: %s", formatSet(callerErrors), formatSet(d.ready), formatSet(d.alerts), formatSet(d.log))
	// First accept the hosts' shared store, which records the version of each project. A project with its own rollback register needs a second
	// command, below.
	s.acceptRollback(t, s.getAdmin("fn-0", "/readyz"))
	for name, p := range s.daemon {
		p.Kill()
		s.startHost(t, name, "", "")
	}
	s.awaitReady(t)
	c.AcceptOlderStateUnsafe()
	err := add()
	if errors.Is(err, client.ErrStaleSession) { // a client relies on a session for five seconds
		err = add()
	}
	if err != nil && strings.Contains(err.Error(), string(client.CodeStorageRolledBack)) {
		s.acceptRollback(t, err.Error())
		err = add()
	}
	if err != nil {
		t.Errorf("after the old state was accepted: %v", err)
	}
}

// TestSiteScheduleOfAKilledHost kills a function host while it runs a scheduled function. Another host must run the function again, and its
// write must take effect once.
func TestSiteScheduleOfAKilledHost(t *testing.T) {
	testtier.Long(t)
	const hosts = 3
	began, answer := make(chan int, 16), make(chan struct{})
	s := startDaemonSite(t)
	// Each host may fetch only from its own server, so the server that gets the request identifies the host.
	var services []string
	for i := range hosts {
		service := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			began <- i
			select {
			case <-answer:
			case <-r.Context().Done():
			}
		}))
		defer service.Close()
		services = append(services, service.URL)
		s.startHost(t, fmt.Sprintf("fn-%d", i), "", fmt.Sprintf("fetch: {private: [%q]}\n", service.URL))
	}
	code := callsLedger + fmt.Sprintf(`
export async function look() {
	for (const url of ['%s']) {
		try { await fetch(url); } catch { continue; }
		await kv.increment('ticks');
		return;
	}
	throw new Error('no server answers');
}`, strings.Join(services, "', '"))
	c, first := s.newClient(t, "report", code), -1
	for sequence := uint64(1); first < 0; sequence++ {
		// Set the hosts' clock to ten seconds before a full minute. If a busy machine misses that minute, the loop tries again.
		now := time.Now()
		ahead := (110 - now.Second()) % 60
		s.WriteFile("clock", fmt.Sprint(ahead))
		minute := now.Add(time.Duration(ahead)*time.Second + 10*time.Second).UTC().Minute()
		settings := client.Settings{Fetch: services, Schedules: []client.Schedule{{Cron: fmt.Sprintf("%d * * * *", minute), Function: "look"}}}
		if _, err := c.DeployWith(t.Context(), s.owner, "report", []byte(code), sequence, settings); err != nil {
			t.Fatal(err)
		}
		select {
		case first = <-began:
		case <-time.After(time.Minute):
			if sequence == 3 {
				t.Fatal("the schedule does not run")
			}
		}
	}
	t.Logf("host %d runs it and is killed", first)
	s.setHost(fmt.Sprintf("fn-%d", first), "")
	s.daemon[fmt.Sprintf("fn-%d", first)].Kill()
	begin := time.Now()
	s.waitFor(t, "another host runs it", func() bool { return len(began) > 0 })
	second := <-began
	t.Logf("host %d runs it again after %v", second, time.Since(begin).Round(time.Second))
	close(answer)
	ticks := func() string {
		r, err := c.Call(t.Context(), "ticks", []byte("[]"))
		if err != nil {
			return err.Error()
		}
		return string(r.Value)
	}
	s.waitFor(t, "the schedule has run", func() bool { return ticks() == "1" })
	s.startHost(t, fmt.Sprintf("fn-%d", first), "", "")
	if got := ticks(); got != "1" || len(began) > 0 || first == second {
		t.Errorf("the counter is %s after runs on hosts %d, %d and %d more; want 1, two different hosts, and no more runs", got, first, second, len(began))
	}
}
