package hosts

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// TestFunctionHostUpdate follows "Upgrade function hosts" in docs/how-to/upgrading.md. A project migrates from a host whose keys are bound
// to its build to one whose keys are bound to a policy. After that, a new build can take over the same files, and a revoked build cannot.
func TestFunctionHostUpdate(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := testcluster.New(t)
	w.StartNode("a", "--genesis")
	alice := governtest.New(1)
	w.Claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	document := func(builds ...string) string {
		return "policy: ops/functions\nallow:\n" + strings.Join(builds, "\n") + "\napprovers: {threshold: 1, keys: [" + alice.Text() + "]}\n"
	}
	second, third := w.HostPolicyEntry("2"), w.HostPolicyEntry("3")
	runtime := w.ApprovePolicy(alice, document(second))

	// The first host has no policy, so only this exact build can decrypt its data.
	w.StartDaemon("msg=ready", "claviger-fn-sim", "fn.yaml")
	w.DeployPasswordManager(t)
	from := "http://" + texttest.ReadSetting(t, filepath.Join(w.Dir, "fn.yaml"), "api: ")

	// The next build, bound to the policy. The owner moves the project there.
	api, admin := harness.Address(t), harness.Address(t)
	w.WriteHostConfig("second.yaml", "2", "data/policy", runtime, api, admin)
	host := w.StartDaemon("msg=ready", "claviger-fn-sim", "second.yaml")
	project := filepath.Join("passwords", "project.yaml")
	raw, err := os.ReadFile(filepath.Join(w.Dir, project))
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`(?m)^runtime: .*`).ReplaceAllString(string(raw), "runtime: "+runtime)
	w.WriteFile(project, regexp.MustCompile(`(?m)^host: \S+`).ReplaceAllString(text, "host: http://"+api))
	w.Claviger("fn", "move", "--dir", "passwords", "--sim", "world.json", "--from", from)
	entry := []string{"claviger", "fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`}
	want := "{\"user\":\"ada\",\"password\":\"hunter2\"}\n"
	if r := w.Run(entry...); r.Stdout != want {
		t.Fatalf("read the entry after the migration: got %+v, want the stored password", r)
	}

	// The third build takes over the files. Callers may see connection errors for a moment, but no other errors.
	w.WriteHostConfig("third.yaml", "3", "data/policy", runtime, harness.Address(t), harness.Address(t))
	if r := w.Run("claviger-fn-sim", "third.yaml"); r.Code == 0 || !strings.Contains(r.Stderr, "allow 1") {
		t.Errorf("start a build that the policy does not allow yet: got %+v, want a refusal", r)
	}
	w.ApprovePolicy(alice, document(second, third))
	w.WriteHostConfig("third.yaml", "3", "data/policy", runtime, api, admin)
	stop := callContinuously(w, entry, want)
	if code := host.Stop(t); code != 0 {
		t.Errorf("the second build ended with exit code %d", code)
	}
	w.StartDaemon("msg=ready", "claviger-fn-sim", "third.yaml")
	stop()

	// Once revoked, the second build cannot start, although it has the files.
	w.ApprovePolicy(alice, document(third))
	w.WriteHostConfig("second.yaml", "2", "data/policy", runtime, harness.Address(t), harness.Address(t))
	if r := w.Run("claviger-fn-sim", "second.yaml"); r.Code == 0 || !strings.Contains(r.Stderr, "policy denied") {
		t.Errorf("start a revoked build: got %+v, want a policy denial", r)
	}
}

// callers is the number of concurrent callers while a host is replaced.
const callers = 6

// callContinuously runs the command in a loop in each caller. Every run must print want, or fail with a connection error. The function
// returns once each caller has had a response. stop waits for three more responses to each.
func callContinuously(w *testcluster.Cluster, command []string, want string) (stop func()) {
	ctx, cancel := context.WithCancel(w.T.Context())
	var work, begun sync.WaitGroup
	w.T.Cleanup(func() { cancel(); work.Wait() })
	var mu sync.Mutex
	var sent, answered int
	var gap time.Duration
	begun.Add(callers)
	for range callers {
		work.Go(func() {
			first := sync.OnceFunc(begun.Done)
			defer first()
			last, limit := time.Now(), time.Now().Add(harness.Timeout)
			for more := 3; more > 0 && time.Now().Before(limit); {
				r := w.Run(command...)
				mu.Lock()
				sent++
				switch {
				case r.Code != 0 && !strings.Contains(r.Stderr, "connection refused") && !strings.Contains(r.Stderr, "EOF") && !strings.Contains(r.Stderr, "reset"):
					w.T.Errorf("call %d failed with something other than a connection error: %s", sent, r.Stderr)
				case r.Code == 0 && r.Stdout != want:
					w.T.Errorf("call %d returned a wrong result: %s", sent, r.Stdout)
				case r.Code == 0:
					answered++
					gap, last = max(gap, time.Since(last)), time.Now()
					first()
					if ctx.Err() != nil {
						more--
					}
				}
				mu.Unlock()
			}
		})
	}
	begun.Wait()
	return func() {
		cancel()
		work.Wait()
		w.T.Logf("%d callers, %d calls, %d while nobody listened, longest time of a caller without an answer %.2f s", callers, sent, sent-answered, gap.Seconds())
		if answered < 3*callers {
			w.T.Errorf("got %d responses, want at least three for each caller", answered)
		}
	}
}
