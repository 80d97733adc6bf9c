package hosts

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	fnclient "github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/persist/postgres/postgrestest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/kds/client"
)

// daemonSite is the fixture that runs the real daemons: a key node, a database, and function hosts behind a balancer. Tests set store,
// runtime and image to configure the hosts that they start next.
type daemonSite struct {
	*testcluster.Cluster
	*balancer
	server  *postgrestest.Server
	store   string            // URL of the database; if empty, hosts keep their projects in files
	runtime string            // the constraint of the hosts' keys; if empty, their exact build
	image   string            // the version of the simulated image, which determines its measurements
	api     map[string]string // addresses by host, kept across restarts
	admin   map[string]string
	daemon  map[string]*processtest.Process
	owner   ed25519.PrivateKey
}

// startDaemonSite starts the key node and the database. Add hosts with startHost.
func startDaemonSite(t testing.TB) *daemonSite {
	t.Helper()
	s := newDaemonSite(t)
	s.StartNode("a", "--genesis")
	return s
}

// newDaemonSite starts only the database.
func newDaemonSite(t testing.TB) *daemonSite {
	t.Helper()
	server := postgrestest.Start(t, "max_connections=200")
	s := newSiteWithFiles(t, testcluster.New(t))
	s.server, s.store = server, server.URL()
	return s
}

// newSiteWithFiles starts nothing, and needs no database.
func newSiteWithFiles(t testing.TB, w *testcluster.Cluster) *daemonSite {
	t.Helper()
	harness.Command(t, "claviger-fn-sim") // builds it before any caller waits for a host
	s := &daemonSite{
		Cluster: w, balancer: &balancer{hosts: map[string]string{}, pids: map[string]int{}},
		api: map[string]string{}, admin: map[string]string{}, daemon: map[string]*processtest.Process{},
	}
	var err error
	if _, s.owner, err = ed25519.GenerateKey(nil); err != nil {
		t.Fatal(err)
	}
	return s
}

// startHost starts a function host, and adds it to the balancer. program names an earlier release's executable, or is empty for the current one.
// more is appended to the configuration.
func (s *daemonSite) startHost(t testing.TB, name, program, more string) {
	t.Helper()
	if s.admin[name] == "" {
		s.api[name], s.admin[name] = harness.Address(t), harness.Address(t)
	}
	if s.store != "" {
		more += fmt.Sprintf("store: %q\n", s.store)
	}
	file := name + ".yaml"
	s.WriteFile(file, fmt.Sprintf(`listen: {api: %s, admin: %s}
data: data/%s
cluster: cluster.json
runtime: %q
open_to_any_owner: true
log: {level: info, format: text}
sim: {world: world.json, machine: %s, clock: clock, image: %q}
%s`, s.api[name], s.admin[name], name, s.runtime, name, s.image, more))
	p := s.StartDaemon("msg=ready", cmp.Or(program, "claviger-fn-sim"), file)
	if program != "" { // earlier releases write that line a moment before they serve
		s.waitFor(t, name+" serves", func() bool {
			return strings.Contains(bodyOf("http://"+s.api[name]+"/v1/runtime"), "session")
		})
	}
	s.daemon[name] = p
	s.mu.Lock()
	s.pids[name] = p.Cmd.Process.Pid
	s.mu.Unlock()
	s.setHost(name, "http://"+s.api[name])
}

// newClient returns a client that calls a project through the balancer, and expects it to run this code.
func (s *daemonSite) newClient(t testing.TB, project, code string) *fnclient.Client {
	t.Helper()
	world, err := sim.OpenWorld(filepath.Join(s.Dir, "world.json"))
	if err != nil {
		t.Fatal(err)
	}
	file, err := clusterfile.Read(filepath.Join(s.Dir, "cluster.json"))
	if err != nil {
		t.Fatal(err)
	}
	c, err := client.New(client.Config{ClusterID: file.ClusterID, Endpoints: file.Endpoints, Root: world.Root()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	key, err := c.PublicKey(t.Context(), fnclient.KeyRequest(cmp.Or(s.runtime, simworld.RuntimeImage.Constraint())))
	if err != nil {
		t.Fatal(err)
	}
	id, err := fnclient.ProjectIDOf(s.owner.Public().(ed25519.PublicKey), project)
	if err != nil {
		t.Fatal(err)
	}
	return &fnclient.Client{
		Endpoint: "http://site", HTTP: &http.Client{Transport: s.balancer, Timeout: time.Minute},
		Target: fnclient.Target{RuntimeKey: key.PublicKey, Runtime: key.Constraint, Project: id, Code: fnclient.HashCode([]byte(code))},
	}
}

// deployProject deploys a project and returns a client of it.
func (s *daemonSite) deployProject(t testing.TB, project, code string, settings fnclient.Settings) *fnclient.Client {
	t.Helper()
	c := s.newClient(t, project, code)
	if _, err := c.DeployWith(t.Context(), s.owner, project, []byte(code), 1, settings); err != nil {
		t.Fatal(err)
	}
	return c
}

// getAdmin reads from the admin listener of a host.
func (s *daemonSite) getAdmin(host, path string) string {
	return bodyOf("http://" + s.admin[host] + path)
}

// bodyOf returns the body of the response to a GET request, or the text of the error.
func bodyOf(url string) string {
	resp, err := http.Get(url)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	raw, _ := io.ReadAll(resp.Body)
	return strings.TrimSpace(string(raw))
}

// queryMissing returns a host's response to /readyz, and the dependency that its metric claviger_missing reports.
func (s *daemonSite) queryMissing(host string) (ready, alert string) {
	ready = s.getAdmin(host, "/readyz")
	for line := range strings.Lines(s.getAdmin(host, "/metrics")) {
		if part, ok := strings.CutPrefix(strings.TrimSpace(line), "claviger_missing{part="); ok && strings.HasSuffix(part, " 1") {
			alert = strings.Trim(strings.TrimSuffix(part, "} 1"), `"`)
		}
	}
	return ready, alert
}

// waitFor waits until a condition holds.
func (s *daemonSite) waitFor(t testing.TB, what string, done func() bool) {
	t.Helper()
	for limit := time.Now().Add(harness.Timeout); !done(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(limit) {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// awaitReady waits until all hosts that serve are ready.
func (s *daemonSite) awaitReady(t *testing.T) {
	t.Helper()
	for name := range s.admin {
		s.waitFor(t, name+" is ready", func() bool { return s.getAdmin(name, "/readyz") == "ready" })
	}
}

// outageReport collects what callers and operators see during an outage.
type outageReport struct {
	calls         callRecorder
	ready, alerts map[string]bool // responses of /readyz, and parts in claviger_missing
	log, before   map[string]bool // warnings logged during and before the outage
}

// runOutage keeps callers writing while the callback injects and removes a fault, and until all hosts have recovered. It then checks that each
// call's effect matches the outcome that its caller saw.
func (s *daemonSite) runOutage(t *testing.T, name string, during func(*outageReport)) *outageReport {
	t.Helper()
	project := strings.ReplaceAll(strings.ToLower(name), " ", "-")
	c := s.deployProject(t, project, callsLedger, fnclient.Settings{})
	d := s.newOutageReport()
	ctx, end := context.WithCancel(t.Context())
	var calling sync.WaitGroup
	defer calling.Wait()
	defer end()
	for i := range 4 {
		caller := &fnclient.Client{Endpoint: c.Endpoint, HTTP: c.HTTP, Target: c.Target}
		calling.Go(func() { d.calls.keepCalling(ctx, t, caller, fmt.Sprintf("caller-%d", i)) })
	}
	s.waitFor(t, "the first calls", func() bool { return d.calls.countAnswered() >= 4 })
	during(d)
	s.awaitReady(t)
	was := d.calls.countAnswered()
	s.waitFor(t, "calls after "+name, func() bool { return d.calls.countAnswered() >= was+8 })
	end()
	calling.Wait()
	d.calls.checkOutcomes(t, c)
	d.observeHosts(s)
	t.Logf("%s: %d calls, %d failures, the longest wait %v; violations: %d\n  callers: %s\n  /readyz: %s\n  claviger_missing: %s\n  log: %s", name,
		d.calls.done, d.calls.failed, d.calls.longest.Round(time.Millisecond), d.calls.violations, d.calls.formatErrors(),
		formatSet(d.ready), formatSet(d.alerts), formatSet(d.log))
	return d
}

// loggedWarnings returns the warnings and errors among the hosts' recent log lines.
func (s *daemonSite) loggedWarnings() map[string]bool {
	lines := map[string]bool{}
	for _, p := range s.daemon {
		for line := range strings.Lines(p.Tail()) {
			if strings.Contains(line, "level=WARN") || strings.Contains(line, "level=ERROR") {
				lines[line] = true
			}
		}
	}
	return lines
}

func (s *daemonSite) newOutageReport() *outageReport {
	return &outageReport{ready: map[string]bool{}, alerts: map[string]bool{}, log: map[string]bool{}, before: s.loggedWarnings()}
}

// observeHosts records the hosts' current readiness, missing dependencies and new warnings.
func (d *outageReport) observeHosts(s *daemonSite) {
	for name := range s.admin {
		ready, alert := s.queryMissing(name)
		d.ready[normalizeMessage(ready)] = true
		if alert != "" {
			d.alerts[alert] = true
		}
	}
	for line := range s.loggedWarnings() {
		if !d.before[line] {
			d.log[normalizeMessage(line)] = true
		}
	}
}

func formatSet(set map[string]bool) string {
	return strings.Join(slices.Sorted(maps.Keys(set)), "\n    ")
}

var (
	changing = regexp.MustCompile(`time=\S+ |[0-9a-f]{16,}|127\.0\.0\.1:[0-9]+|\d+ms\b`)
	counted  = regexp.MustCompile(`version \d+`)
)

// normalizeMessage removes times, ids, addresses and versions from a message, so that similar messages can be grouped.
func normalizeMessage(text string) string {
	text = counted.ReplaceAllString(changing.ReplaceAllString(strings.TrimSpace(text), "…"), "version …")
	return text[:min(len(text), 500)]
}

// errorMessage returns the message of a host's error, or otherwise that of the innermost error.
func errorMessage(err error) string {
	if refused, ok := errors.AsType[*fnclient.CallError](err); ok {
		return refused.Error()
	}
	if problem, ok := errors.AsType[*fnclient.Problem](err); ok {
		return problem.Error()
	}
	for next := err; next != nil; next = errors.Unwrap(next) {
		err = next
	}
	return err.Error()
}
