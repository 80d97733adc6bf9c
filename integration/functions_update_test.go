package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
	"github.com/claviger/claviger/kds/node/nodetest"
)

// approved creates or changes a policy by the word of one approver, and returns the constraint that stands for it.
func (w *world) approved(who governtest.Person, document string) string {
	w.t.Helper()
	w.write("policy.yaml", document)
	w.claviger("policy", "propose", "policy.yaml", "--sim", "world.json", "--out", "statement.json")
	text, err := os.ReadFile(filepath.Join(w.dir, "statement.json"))
	if err != nil {
		w.t.Fatal(err)
	}
	w.write("statement.sig", string(who.Sign(govern.Namespace, text)))
	out := w.claviger("policy", "submit", "statement.json", "statement.sig", "--sim", "world.json", "--json")
	id := regexp.MustCompile(`"policy":"([0-9a-f]{64})"`).FindStringSubmatch(out)
	if id == nil || !strings.Contains(out, `"done":true`) {
		w.t.Fatalf("the policy was not changed: %s", out)
	}
	return "POLICY:" + id[1]
}

func (w *world) write(name, text string) {
	w.t.Helper()
	if err := os.WriteFile(filepath.Join(w.dir, name), []byte(text), 0o600); err != nil {
		w.t.Fatal(err)
	}
}

// address is one on this machine that nobody else takes before the test ends.
func address(t testing.TB) string {
	t.Helper()
	port, mark, err := nodetest.Port()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mark.Close() })
	return fmt.Sprint("127.0.0.1:", port)
}

// functionHost writes a configuration for another build of the function host, with other addresses.
func (w *world) functionHost(name, build, data, runtime, api, admin string) {
	w.t.Helper()
	raw, err := os.ReadFile(filepath.Join(w.dir, "fn.yaml"))
	if err != nil {
		w.t.Fatal(err)
	}
	text := string(raw)
	for _, change := range [][2]string{
		{`(?m)^  api: \S+`, "  api: " + api}, {`(?m)^  admin: \S+`, "  admin: " + admin}, {`(?m)^data: \S+`, "data: " + data},
		{`(?m)^sim: .*`, fmt.Sprintf("sim: {world: world.json, machine: fn-%s, image: %q}\nruntime: %q", build, build, runtime)},
	} {
		at := regexp.MustCompile(change[0])
		if !at.MatchString(text) {
			w.t.Fatalf("fn.yaml has no %s", change[0])
		}
		text = at.ReplaceAllLiteralString(text, change[1])
	}
	w.write(name, text)
}

// buildOf is the line of a policy that lets in one build of the function host.
func (w *world) buildOf(version string) string {
	w.t.Helper()
	w.claviger("sim", "quote", "--sim", "world.json", "--machine", "builder", "--image", "claviger-fn", "--image-version", version, "--signer", "claviger", "--prod", "2", "--svn", "1", "--out", "fn.bin")
	out := w.claviger("policy", "new", "ops/functions", "--approver", governtest.New(1).Text(), "--from-quote", "fn.bin")
	return regexp.MustCompile(`(?m)^  - sgx: .*`).FindString(out)
}

// TestFunctionHostUpdate rehearses what docs/how-to/upgrading.md says under "Upgrade function hosts": a project moves from a host whose
// keys belong to one build to one whose keys belong to a policy, and from then on builds follow each other over the same files.
func TestFunctionHostUpdate(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	w := newWorld(t)
	w.node("a", "--genesis")
	alice := governtest.New(1)
	w.claviger("cluster", "team", "ops", "--sim", "world.json", "--member", alice.Text(), "--key", "operator.key")
	document := func(builds ...string) string {
		return "policy: ops/functions\nallow:\n" + strings.Join(builds, "\n") + "\napprovers: {threshold: 1, keys: [" + alice.Text() + "]}\n"
	}
	second, third := w.buildOf("2"), w.buildOf("3")
	runtime := w.approved(alice, document(second))

	// A host as it has always been: only this very build opens what it stores.
	w.start("msg=ready", "claviger-fn-sim", "fn.yaml")
	w.functions(t)
	from := "http://" + configured(t, filepath.Join(w.dir, "fn.yaml"), "api: ")

	// The next build, bound to the policy. The owner moves the project there.
	api, admin := address(t), address(t)
	w.functionHost("second.yaml", "2", "data/policy", runtime, api, admin)
	host := w.start("msg=ready", "claviger-fn-sim", "second.yaml")
	project := filepath.Join("passwords", "project.yaml")
	raw, err := os.ReadFile(filepath.Join(w.dir, project))
	if err != nil {
		t.Fatal(err)
	}
	text := regexp.MustCompile(`(?m)^runtime: .*`).ReplaceAllString(string(raw), "runtime: "+runtime)
	w.write(project, regexp.MustCompile(`(?m)^host: \S+`).ReplaceAllString(text, "host: http://"+api))
	w.claviger("fn", "move", "--dir", "passwords", "--sim", "world.json", "--from", from)
	entry := []string{"claviger", "fn", "call", "--dir", "passwords", "--sim", "world.json", "get", `"my long token"`, `"example.org"`}
	want := "{\"user\":\"ada\",\"password\":\"hunter2\"}\n"
	if r := w.run(entry...); r.stdout != want {
		t.Fatalf("after the move: %+v", r)
	}

	// The build after that takes over the files. Callers see that nobody answers for a moment, and nothing else.
	w.functionHost("third.yaml", "3", "data/policy", runtime, address(t), address(t))
	if r := w.run("claviger-fn-sim", "third.yaml"); r.code == 0 || !strings.Contains(r.stderr, "allow 1") {
		t.Errorf("a build that the policy does not name yet: %+v", r)
	}
	w.approved(alice, document(second, third))
	w.functionHost("third.yaml", "3", "data/policy", runtime, api, admin)
	stop := w.callAgainAndAgain(entry, want)
	if code := host.Stop(t); code != 0 {
		t.Errorf("the second build ended with exit code %d", code)
	}
	w.start("msg=ready", "claviger-fn-sim", "third.yaml")
	stop()

	// The second build is shut out, with the files on its disk.
	w.approved(alice, document(third))
	w.functionHost("second.yaml", "2", "data/policy", runtime, address(t), address(t))
	if r := w.run("claviger-fn-sim", "second.yaml"); r.code == 0 || !strings.Contains(r.stderr, "policy denied") {
		t.Errorf("a build that was shut out: %+v", r)
	}
}

// callers call at the same time while a host is replaced.
const callers = 6

// callAgainAndAgain calls until stop, which waits for three more answers to each caller. Each answer is the right one, or nobody answers. It
// returns once everybody has had an answer.
func (w *world) callAgainAndAgain(command []string, want string) (stop func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var work, begun sync.WaitGroup
	w.t.Cleanup(func() { cancel(); work.Wait() })
	var mu sync.Mutex
	sent, answered, gap := 0, 0, time.Duration(0)
	begun.Add(callers)
	for range callers {
		work.Go(func() {
			first := sync.OnceFunc(begun.Done)
			defer first()
			last, limit := time.Now(), time.Now().Add(patience)
			for more := 3; more > 0 && time.Now().Before(limit); {
				r := w.run(command...)
				mu.Lock()
				sent++
				switch {
				case r.code != 0 && !strings.Contains(r.stderr, "connection refused") && !strings.Contains(r.stderr, "EOF") && !strings.Contains(r.stderr, "reset"):
					w.t.Errorf("call %d: %s", sent, r.stderr)
				case r.code == 0 && r.stdout != want:
					w.t.Errorf("call %d: %s", sent, r.stdout)
				case r.code == 0:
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
		w.t.Logf("%d callers, %d calls, %d while nobody listened, longest time of a caller without an answer %.2f s", callers, sent, sent-answered, gap.Seconds())
		if answered < 3*callers {
			w.t.Errorf("%d answers", answered)
		}
	}
}
