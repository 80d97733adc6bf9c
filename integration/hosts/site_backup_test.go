package hosts

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/claviger/claviger/attest"
	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/enclave/webhost/client"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/policy"
)

// databasePassword is added to every database URL, to check that it appears in no output, log or backup. The server does not require it.
const databasePassword = "correct-horse-battery"

func withPassword(url string) string { return url + "&password=" + databasePassword }

// runLogged runs claviger, and logs and returns its output. It requires the exit code, and that the output does not contain the password.
func (s *daemonSite) runLogged(t *testing.T, code int, args ...string) string {
	t.Helper()
	r := s.Run(append([]string{"claviger"}, args...)...)
	output := r.Stdout + r.Stderr
	t.Logf("$ claviger %s\n%s", strings.Join(args, " "), output)
	if r.Code != code || strings.Contains(output, databasePassword) {
		t.Fatalf("exit code %d, want %d and no password", r.Code, code)
	}
	return output
}

// restoreToNewServer checks a backup, replaces the database server with an empty one, and restores the backup through PgBouncer. On the way, it
// checks that a restore refuses a used database, a directory, and a damaged backup.
func (s *daemonSite) restoreToNewServer(t *testing.T, file string) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(s.Dir, file))
	if err != nil || bytes.Contains(raw, []byte(databasePassword)) {
		t.Fatalf("the backup has the password, or is not there: %v", err)
	}
	if output := s.runLogged(t, 0, "backup", "check", file, "--cluster", "cluster.json", "--sim", "world.json"); !strings.Contains(output, "must then be approved") {
		t.Error("'backup check' does not warn that a restore must be approved")
	}
	s.runLogged(t, 2, "backup", "restore", file, s.store)
	s.runLogged(t, 2, "backup", "restore", file, "data/restored")
	s.server.Stop(t)
	s.server = postgrestest.Start(t)
	s.store = withPassword(s.server.URL())
	raw[len(raw)/3] ^= 1
	s.WriteFile("damaged.backup", string(raw))
	if output := s.runLogged(t, 1, "backup", "restore", "damaged.backup", s.store); !strings.Contains(output, "damaged") {
		t.Error("'backup restore' does not report that the backup is damaged")
	}
	s.runLogged(t, 0, "backup", "restore", file, withPassword(s.server.Pooler(t))+"&default_query_exec_mode=cache_describe")
}

// acceptAllCommand matches the command that a process suggests while it waits for approval of a restored database.
var acceptAllCommand = regexp.MustCompile(`claviger (cluster registers --accept-all [\w.]+)`)

// acceptAll runs the command that the waiting processes suggest, once, and waits until all of them are ready.
func (s *daemonSite) acceptAll(t *testing.T, waiting ...*processtest.Process) {
	t.Helper()
	var command []string
	for _, p := range waiting {
		if command = acceptAllCommand.FindStringSubmatch(p.Tail()); command == nil || strings.Contains(p.Tail(), "msg=ready") {
			t.Fatalf("want the process to wait for approval and suggest a command, got: %s", p.Tail())
		}
	}
	t.Log(waiting[0].Tail())
	s.runLogged(t, 0, append(strings.Fields(command[1]), "--key", "operator.key", "--sim", "world.json")...)
	for _, p := range waiting {
		s.waitFor(t, "a process goes on by itself", func() bool { return strings.Contains(p.Tail(), "msg=ready") })
		if strings.Contains(p.Tail(), databasePassword) {
			t.Errorf("the log has the password: %s", p.Tail())
		}
	}
}

// TestBackupOfFunctionHosts backs up two hosts under load, and then destroys them and their database. Two new hosts must resume from the
// backup after one signed statement, with a consistent snapshot of both projects. With -v, the test prints the operator's commands.
func TestBackupOfFunctionHosts(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := startDaemonSite(t)
	s.store = withPassword(s.store)
	s.startHost(t, "fn-0", "", "")
	s.startHost(t, "fn-1", "", "")
	projects := []*fnclient.Client{s.deployProject(t, "first", callsLedger, fnclient.Settings{}), s.deployProject(t, "second", callsLedger, fnclient.Settings{})}
	add := func(c *fnclient.Client, n int) (before int, err error) {
		r, err := c.Call(t.Context(), "add", fmt.Appendf(nil, `["ada", %d]`, n))
		if err != nil {
			return 0, err
		}
		err = json.Unmarshal(r.Value, &before)
		return before, err
	}
	// Each number goes to the first project, and then to the second.
	var count atomic.Int64
	ctx, end := context.WithCancel(t.Context())
	var calling sync.WaitGroup
	defer calling.Wait()
	defer end()
	calling.Go(func() {
		for n := 1; ctx.Err() == nil; n++ {
			for _, c := range projects {
				if _, err := add(c, n); err != nil {
					t.Errorf("a call beside the backup: %v", err)
					return
				}
			}
			count.Store(int64(n))
		}
	})
	s.waitFor(t, "the first calls", func() bool { return count.Load() >= 3 })
	least := int(count.Load())
	s.runLogged(t, 0, "backup", "create", "data/fn-1", "monday.backup")
	most := int(count.Load()) + 1
	s.waitFor(t, "calls after the backup", func() bool { return int(count.Load()) > most })
	end()
	calling.Wait()
	for _, name := range []string{"fn-0", "fn-1"} {
		s.daemon[name].Kill()
		s.setHost(name, "")
	}

	s.restoreToNewServer(t, "monday.backup")
	var waiting []*processtest.Process
	for _, name := range []string{"fn-2", "fn-3"} {
		api := harness.Address(t)
		s.admin[name] = harness.Address(t)
		s.WriteFile(name+".yaml", fmt.Sprintf("listen: {api: %s, admin: %s}\ndata: data/%s\ncluster: cluster.json\nopen_to_any_owner: true\nstore: %q\n"+
			"log: {level: info, format: text}\nsim: {world: world.json, machine: %s, clock: clock}\n", api, s.admin[name], name, s.store, name))
		waiting = append(waiting, s.StartDaemon("waiting for approval", "claviger-fn-sim", name+".yaml"))
		s.setHost(name, "http://"+api)
		if ready, alert := s.queryMissing(name); !acceptAllCommand.MatchString(ready) || alert != "operators" {
			t.Errorf("/readyz returned %q and claviger_missing has %q, want the command to approve and operators", ready, alert)
		}
	}
	s.acceptAll(t, waiting...)
	var had [2]int
	for i, name := range []string{"first", "second"} {
		c := s.newClient(t, name, callsLedger) // a new client, which has not seen the newer state
		for n := 1000_000; n < 1000_004; n++ {
			before, err := add(c, n)
			if had[i] == 0 {
				had[i] = before
			} else if before != n-1 {
				t.Errorf("%d came after %d", n, before)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	consistent := had[0] == had[1] || had[0] == had[1]+1 // each number went to the first project first
	if had[1] < least || had[0] > most || !consistent {
		t.Errorf("the restored projects end at %v, want one snapshot from between calls %d and %d", had, least, most+1)
	}
	s.runLogged(t, 0, "backup", "create", "data/fn-2", "tuesday.backup")
}

// startAppInstance starts an instance of the app in apphosts_test.go, and waits for a text in its log. The instance joins the balancer once it
// listens.
func (s *daemonSite) startAppInstance(t *testing.T, name, until string) *processtest.Process {
	t.Helper()
	order, err := json.Marshal(hostConfig{App: true, Machine: name, Database: s.store, World: filepath.Join(s.Dir, "world.json"), Cluster: filepath.Join(s.Dir, "cluster.json")})
	if err != nil {
		t.Fatal(err)
	}
	p := &processtest.Process{Cmd: exec.Command(os.Args[0])}
	p.Cmd.Env, p.Cmd.Stdout = append(os.Environ(), hostVariable+"="+string(order)), io.Discard
	p.OnLine = func(line string) {
		if _, url, ok := strings.Cut(line, "msg=listening url="); ok {
			s.setHost(name, url)
		}
	}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	harness.Supervise(t, name, p)
	s.waitFor(t, name+" says "+until, func() bool { return strings.Contains(p.Tail(), until) || !p.Lives() })
	if !p.Lives() {
		t.Fatalf("the app instance has exited:\n%s", p.Tail())
	}
	return p
}

// TestBackupOfAppInstances is TestBackupOfFunctionHosts for an app.
func TestBackupOfAppInstances(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := startDaemonSite(t)
	s.store = withPassword(s.store)
	old := []*processtest.Process{s.startAppInstance(t, "app-0", "msg=listening"), s.startAppInstance(t, "app-1", "msg=listening")}
	s.waitFor(t, "both serve", func() bool { return s.countHosts() == 2 })
	world, err := sim.OpenWorld(filepath.Join(s.Dir, "world.json"))
	if err != nil {
		t.Fatal(err)
	}
	verifier, err := attest.NewVerifier(attest.Config{Root: world.Root()})
	constraint, bad := policy.ParseConstraint(sim.App(ledgerApp).Constraint())
	if err != nil || bad != nil {
		t.Fatalf("create the verifier: %v; parse the constraint: %v", err, bad)
	}
	c, err := client.New(client.Config{Host: &client.HTTP{URL: "http://site/enclave", Client: &http.Client{Transport: anyInstance{s.balancer}}}, Verifier: verifier, Constraint: constraint})
	if err != nil {
		t.Fatal(err)
	}
	ada := &mailSender{Client: c}
	var count atomic.Int64
	ctx, end := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	defer writing.Wait()
	defer end()
	writing.Go(func() {
		for n := 1; ctx.Err() == nil; n++ {
			if _, err := ada.sendNumber(t.Context(), topicImmediate, n); err != nil {
				t.Errorf("send a message during the backup: %v", err)
				return
			}
			count.Store(int64(n))
		}
	})
	s.waitFor(t, "the first messages", func() bool { return count.Load() >= 3 })
	least := int(count.Load())
	s.runLogged(t, 0, "backup", "create", "app-1", "monday.backup")
	most := int(count.Load()) + 1
	s.waitFor(t, "messages after the backup", func() bool { return int(count.Load()) > most })
	end()
	writing.Wait()
	for i, p := range old {
		p.Kill()
		s.setHost(fmt.Sprint("app-", i), "")
	}

	s.restoreToNewServer(t, "monday.backup")
	s.acceptAll(t, s.startAppInstance(t, "app-2", "waiting for approval"), s.startAppInstance(t, "app-3", "waiting for approval"))
	s.waitFor(t, "both serve", func() bool { return s.countHosts() == 2 })
	if _, err := ada.sendNumber(t.Context(), topicImmediate, 1000_000); !errors.Is(err, client.ErrRolledBack) {
		t.Errorf("send from a client that has seen newer data: got %v, want ErrRolledBack", err)
	}
	if err := ada.Resume(t.Context(), topicImmediate); err != nil {
		t.Fatal(err)
	}
	if had, err := ada.sendNumber(t.Context(), topicImmediate, 1000_001); err != nil || had < least || had > most {
		t.Errorf("the app had %d. The backup began after %d, and ended before %d: %v", had, least, most+1, err)
	}
	if before, err := ada.sendNumber(t.Context(), topicImmediate, 1000_002); err != nil || before != 1000_001 {
		t.Errorf("the next message followed %d with error %v, want 1000001", before, err)
	}
}
