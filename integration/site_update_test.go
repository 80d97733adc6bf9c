package integration

import (
	"context"
	"fmt"
	"os/exec"
	"sync"
	"testing"

	"github.com/claviger/claviger/enclave/functions"
	"github.com/claviger/claviger/internal/atlength"
)

// released is the newest commit that was released. Its function hosts and those of this tree work on one database during an update.
const released = "f8ad50b70c90eb5ec177e4b902fbf8032c366478"

// releasedHost builds the function host of the release from the history of the checkout, and returns its name among the binaries.
func releasedHost(t *testing.T) string {
	t.Helper()
	if err := exec.Command("git", "cat-file", "-e", released+"^{commit}").Run(); err != nil {
		t.Skipf("SKIPPED: this checkout has no commit %.7s: fetch the whole history", released)
	}
	name := "claviger-fn-sim-" + released[:7]
	to, dir := binary(t, name), t.TempDir()
	for _, c := range []struct{ dir, command string }{
		{"..", fmt.Sprintf("git archive %s | tar -x -C '%s'", released, dir)},
		{dir, fmt.Sprintf("go build -ldflags=-w -o '%s' ./cmd/claviger-fn-sim", to)},
	} {
		cmd := exec.Command("sh", "-c", c.command)
		cmd.Dir = c.dir
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", c.command, err, out)
		}
	}
	return name
}

// TestSiteUpdate replaces the hosts of the last release one after the other, takes one step back, and goes on, all under way. Callers notice
// nothing: whatever hosts of one build write, those of the other one read.
func TestSiteUpdate(t *testing.T) {
	atlength.Only(t)
	old, today := releasedHost(t), ""
	s := startDaemonSite(t)
	for i := range 3 {
		s.host(t, fmt.Sprintf("fn-%d", i), old, "")
	}
	c := s.deploy(t, "update", callsLedger, functions.Settings{})
	var told tally
	ctx, end := context.WithCancel(t.Context())
	var calling sync.WaitGroup
	defer calling.Wait()
	defer end()
	for i := range 4 {
		caller := &functions.Client{Endpoint: c.Endpoint, HTTP: c.HTTP, Target: c.Target, Once: true}
		calling.Go(func() { told.call(ctx, t, caller, fmt.Sprintf("caller-%d", i)) })
	}
	jobs := 0
	for n, step := range []struct {
		host  int
		build string
	}{{0, today}, {1, today}, {1, old}, {1, today}, {2, today}} {
		name := fmt.Sprintf("fn-%d", step.host)
		// What its callers do not wait for is left to the next build, or to another host.
		if _, err := c.Start(t.Context(), "tick", []byte("[]")); err != nil {
			t.Errorf("step %d: %v", n, err)
		}
		jobs++
		if code := s.daemon[name].stop(t); code != 0 {
			t.Errorf("step %d: %s ended with exit code %d", n, name, code)
		}
		s.set(name, "")
		s.host(t, name, step.build, "")
		was := told.answered()
		s.await(t, "calls on both builds", func() bool { return told.answered() >= was+20 })
		// Any build deploys, and all of them run it.
		code := callsLedger + fmt.Sprintf("// step %d\n", n)
		next := s.client(t, "next", code)
		if _, err := next.DeployWith(t.Context(), s.owner, "next", []byte(code), uint64(n+1), functions.Settings{}); err != nil {
			t.Errorf("step %d: deploying: %v", n, err)
		}
		for range 9 {
			if _, err := next.Call(t.Context(), "tick", []byte("[]")); err != nil {
				t.Errorf("step %d: calling what was deployed: %v", n, err)
			}
		}
	}
	end()
	calling.Wait()
	told.check(t, c)
	s.await(t, "all accepted calls have run", func() bool {
		r, err := c.Call(t.Context(), "ticks", []byte("[]"))
		return err == nil && string(r.Value) == fmt.Sprint(jobs)
	})
	t.Logf("%d calls, %d failures, the longest wait %v; violations: %d\n    %s", told.done, told.failed, told.longest, told.violations, told.reasons())
	if told.failed > 0 {
		t.Error("callers have noticed the update")
	}
}
