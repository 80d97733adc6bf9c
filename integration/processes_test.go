package integration

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/node/nodetest"
)

// patience bounds each wait of a test for what must happen. It is no measure of speed: it only ends a test that hangs.
const patience = 2 * time.Minute

// binaries is where the commands are built, once for all tests of the package.
var binaries struct {
	once sync.Once
	dir  string
	err  error
}

// laboratory, where the platform has one, says whether this process was started to be the inside of the process chaos, and
// if so runs it and returns its exit code.
var laboratory = func() (code int, inside bool) { return 0, false }

func TestMain(m *testing.M) {
	flag.Parse()
	if code, inside := laboratory(); inside {
		os.Exit(code)
	}
	if order := os.Getenv(hostVariable); order != "" {
		if err := storeHost(context.Background(), order); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	testtier.AtOnce(4)
	code := m.Run()
	if binaries.dir != "" {
		if err := os.RemoveAll(binaries.dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

func binary(t testing.TB, name string) string {
	t.Helper()
	binaries.once.Do(func() {
		if binaries.dir, binaries.err = os.MkdirTemp("", "claviger-integration-"); binaries.err != nil {
			return
		}
		build := exec.Command("go", "build", "-ldflags=-s -w", "-o", binaries.dir, "./cmd/...")
		build.Dir = ".."
		if out, err := build.CombinedOutput(); err != nil {
			binaries.err = fmt.Errorf("go build ./cmd/...: %w\n%s", err, out)
		}
	})
	if binaries.err != nil {
		t.Fatal(binaries.err)
	}
	return filepath.Join(binaries.dir, name)
}

// world is a directory that claviger sim init made, with the processes started from it.
type world struct {
	t     testing.TB
	dir   string
	env   []string // of the daemons; nil: that of the test
	nodes map[string]*process

	addressSpace int64 // of each daemon, in bytes; 0: no limit
}

func newWorld(t testing.TB) *world {
	t.Helper()
	w := &world{t: t, dir: t.TempDir(), nodes: map[string]*process{}}
	w.claviger("sim", "init", w.dir, "--port", fmt.Sprint(freePorts(t)))
	return w
}

// freePorts returns a base such that the ports that sim init uses above it are this test's until it ends.
func freePorts(t testing.TB) int {
	t.Helper()
	base, mark, err := nodetest.Ports(1, 2, 3, 101, 102, 103, 201, 202, 203, 301, 302, 401, 402, 403)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mark.Close() })
	return base
}

// result is how a command ended.
type result struct {
	code           int
	stdout, stderr string
}

// run runs a command to its end.
func (w *world) run(args ...string) result {
	w.t.Helper()
	cmd := exec.CommandContext(w.t.Context(), binary(w.t, args[0]), args[1:]...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr, cmd.Dir = &out, &errs, w.dir
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return result{exit.ExitCode(), out.String(), errs.String()}
	}
	if err != nil {
		w.t.Fatal(err)
	}
	return result{0, out.String(), errs.String()}
}

// claviger runs the command line, which must succeed, and returns its standard output.
func (w *world) claviger(args ...string) string {
	w.t.Helper()
	r := w.run(append([]string{"claviger"}, args...)...)
	if r.code != 0 {
		w.t.Fatalf("claviger %s: exit code %d\n%s%s", strings.Join(args, " "), r.code, r.stdout, r.stderr)
	}
	return r.stdout
}

// start starts a daemon and waits until a line of its log contains ready.
func (w *world) start(ready string, args ...string) *process {
	w.t.Helper()
	p := &process{Cmd: exec.Command(binary(w.t, args[0]), args[1:]...)}
	if w.addressSpace > 0 {
		p.Cmd = exec.Command("sh", append([]string{"-c", fmt.Sprintf(`ulimit -v %d && exec "$@"`, w.addressSpace>>10), "sh"}, p.Cmd.Args...)...)
	}
	p.Cmd.Dir, p.Cmd.Env, p.Cmd.Stdout = w.dir, w.env, io.Discard
	if err := p.Start(); err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		p.Kill()
		if w.t.Failed() {
			w.t.Logf("log of %s:\n%s", strings.Join(args, " "), p.Tail())
		}
	})
	if err := p.Await(patience, ready); err != nil {
		w.t.Fatalf("%s is not ready: %v", strings.Join(args, " "), err)
	}
	return p
}

// node starts a key node.
func (w *world) node(slot string, flags ...string) {
	w.t.Helper()
	w.nodes[slot] = w.start("msg=ready", append(append([]string{"clavigerd-sim"}, flags...), slot+".yaml")...)
}

// members asks the cluster for its members.
func (w *world) members() (leader string, voters int) {
	w.t.Helper()
	var c struct {
		Members []struct {
			Slot          string
			Voter, Leader bool
		}
	}
	if err := json.Unmarshal([]byte(w.claviger("cluster", "status", "--sim", "world.json", "--json")), &c); err != nil {
		w.t.Fatal(err)
	}
	for _, m := range c.Members {
		if m.Voter {
			voters++
		}
		if m.Leader {
			leader = m.Slot
		}
	}
	return leader, voters
}

// awaitVoters waits until the cluster has n voters and a leader, and names the leader.
func (w *world) awaitVoters(n int) string {
	w.t.Helper()
	for limit := time.Now().Add(patience); ; {
		leader, voters := w.members()
		if leader != "" && voters == n {
			return leader
		}
		if time.Now().After(limit) {
			w.t.Fatalf("%d voters, leader %q, want %d and one", voters, leader, n)
		}
	}
}

// deriveArgs asks for the key of the app "orders" on a machine.
func deriveArgs(machine string, more ...string) []string {
	return append([]string{
		"claviger", "key", "derive", "--json", "--sim", "world.json", "--machine", machine, "--image", "orders",
		"--name", "db", "--purpose", "aes-256",
	}, more...)
}

// key derives the key of the app "orders" on a machine.
func (w *world) key(machine string, more ...string) string {
	w.t.Helper()
	r := w.run(deriveArgs(machine, more...)...)
	if r.code != 0 {
		w.t.Fatalf("key derive: exit code %d: %s", r.code, r.stderr)
	}
	var k struct{ Key string }
	if err := json.Unmarshal([]byte(r.stdout), &k); err != nil || len(k.Key) != 64 {
		w.t.Fatalf("key derive printed %q: %v", r.stdout, err)
	}
	return k.Key
}
