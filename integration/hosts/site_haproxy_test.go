package hosts

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/processtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// TestHAProxy runs three function hosts behind deploy/haproxy/haproxy.cfg. Each project's calls must stay on one host, stopping a host must
// not disturb callers, and reads must still work when no host is ready.
func TestHAProxy(t *testing.T) {
	testtier.Long(t)
	program := findHAProxy(t)
	s := startDaemonSite(t)
	names := []string{"fn-1", "fn-2", "fn-3"}
	for _, name := range names {
		s.startHost(t, name, "", "")
	}
	endpoint, balancer := s.startHAProxy(t, program, names)
	var projects []*client.Client
	for i := range 20 {
		target := s.deployProject(t, fmt.Sprint("project-", i), callsLedger, client.Settings{}).Target
		projects = append(projects, &client.Client{Endpoint: endpoint, Target: target})
	}
	// reading makes calls that read, and returns the hosts that have answered.
	reading := func(c *client.Client) (hosts []string) {
		before := map[string]string{}
		for _, name := range names {
			before[name] = s.answeredCalls(name)
		}
		for range 2 * len(names) {
			if _, err := c.Call(t.Context(), "ticks", []byte("[]")); err != nil {
				t.Fatal(err)
			}
		}
		for _, name := range names {
			if s.answeredCalls(name) != before[name] {
				hosts = append(hosts, name)
			}
		}
		return hosts
	}

	usedHosts := map[string]bool{}
	for i, c := range projects {
		hosts := reading(c)
		if len(hosts) != 1 {
			t.Fatalf("the calls of project %d went to %v", i, hosts)
		}
		usedHosts[hosts[0]] = true
	}
	sessions := map[string]bool{}
	s.waitFor(t, "all hosts give sessions", func() bool { // in the order of the hash ring, where a host can follow itself
		if body := bodyOf(endpoint + "/v1/runtime"); strings.Contains(body, "session") {
			sessions[body] = true
		}
		return len(sessions) >= len(names)
	})
	t.Logf("the calls of %d projects go to %d hosts, and %d hosts give sessions", len(projects), len(usedHosts), len(sessions))
	if len(usedHosts) == 1 {
		t.Error("the hosts do not share the load")
	}

	c := projects[0]
	s.waitFor(t, "calls go in frames", func() bool { return strings.Contains(s.getAdmin(reading(c)[0], "/metrics"), `method="frame"`) })
	home := reading(c)[0]
	var calls callRecorder
	end := calls.startCallers(t, c, "caller")
	defer end()
	s.awaitCalls(t, &calls)
	s.drainHost(t, home)
	s.awaitCalls(t, &calls)
	end()
	calls.checkUndisturbed(t, c)

	// With a full database no host is ready. Then calls go to each host in turn, and no read fails on the way there.
	s.server.Full(t, true, "claviger_functions.page", "claviger_functions.head")
	s.waitFor(t, "no host is ready", func() bool {
		reading(c)
		return strings.Contains(balancer.Tail(), "backend 'ready' has no server available")
	})
	if hosts := reading(c); len(hosts) != 1 {
		t.Errorf("the calls were answered by %v, and not by the owner alone", hosts)
	}
	_, err := c.Call(t.Context(), "tick", []byte("[]"))
	if !errors.Is(err, client.ErrStorage) || !strings.Contains(err.Error(), "is full") {
		t.Errorf("write to the full database: got %v, want ErrStorage with the reason", err)
	}
}

// findHAProxy returns the path of HAProxy, or skips the test.
func findHAProxy(t *testing.T) string {
	t.Helper()
	inPath, _ := exec.LookPath("haproxy")
	program, err := exec.LookPath(cmp.Or(inPath, "/usr/sbin/haproxy")) // Debian's is not on the PATH of most users
	if err != nil {
		t.Skip("SKIPPED: no HAProxy here (Debian: haproxy)")
	}
	return program
}

// startHAProxy starts the load balancer for the hosts, and returns its URL and its process.
func (s *daemonSite) startHAProxy(t *testing.T, program string, hosts []string) (string, *processtest.Process) {
	t.Helper()
	at := harness.Address(t)
	changes := []string{"bind :7400", "bind " + at}
	for i, name := range hosts {
		_, admin, _ := net.SplitHostPort(s.admin[name])
		changes = append(changes, fmt.Sprintf("10.0.0.%d:7401 port 7402", 7+i), s.api[name]+" port "+admin)
	}
	config := strings.NewReplacer(changes...).Replace(texttest.ReadFile(t, "../../deploy/haproxy/haproxy.cfg"))
	if strings.Contains(config, "10.0.0.") || !strings.Contains(config, at) {
		t.Fatalf("the configuration has addresses that are not those of this test:\n%s", config)
	}
	s.WriteFile("haproxy.cfg", config)
	p := harness.Start(t, "HAProxy", exec.Command(program, "-db", "-f", filepath.Join(s.Dir, "haproxy.cfg")))
	s.waitFor(t, "HAProxy answers", func() bool { return strings.Contains(bodyOf("http://"+at+"/v1/runtime"), "session") })
	return "http://" + at, p
}

// answeredCalls returns the line of a host's metrics that counts answered calls.
func (s *daemonSite) answeredCalls(host string) string {
	for line := range strings.Lines(s.getAdmin(host, "/metrics")) {
		if strings.HasPrefix(line, `claviger_fn_calls_total{outcome="answered"}`) {
			return line
		}
	}
	return ""
}
