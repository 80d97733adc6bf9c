package functions

import (
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
)

// A project gets the limits that its owner signed, up to the operator's maximum. Unset limits have their defaults.
func TestLimitsOfAProject(t *testing.T) {
	t.Parallel()
	runner := &imagingRunner{fakeRunner: newRunner()}
	largest := client.Limits{Memory: 128 << 20, Time: time.Minute, Arguments: 2 << 20, Bundle: 2 << 20}
	o := newProjectOwner(t, func(c *Config) { c.Runner, c.Largest = runner, largest })
	given := func(want engine.Limits) {
		t.Helper()
		if runner.given != want {
			t.Errorf("the runner got %+v, want %+v", runner.given, want)
		}
	}
	defaults := engine.Limits{Memory: 64 << 20, Deadline: 5 * time.Second, Request: 1 << 20, Response: 1 << 20}
	o.deployNext("1", client.Settings{})
	given(defaults)
	c := o.deployNext("1", client.Settings{Limits: client.Limits{Memory: 128 << 20, Time: time.Minute, Arguments: 2 << 20, Snapshot: 20 << 20}})
	raised := engine.Limits{Snapshot: 20 << 20, Memory: 128 << 20, Deadline: time.Minute, Request: 2 << 20, Response: 1 << 20}
	given(raised)
	runner.given = engine.Limits{}
	o.restartHost()
	c.HTTP.Transport = o
	renewSession(t, c)
	mustCall(t, c, "echo")
	given(raised)
	// These limits are valid, but exceed what the operator allows.
	for _, l := range []client.Limits{{Memory: 129 << 20}, {Time: time.Minute + time.Second}, {Arguments: 3 << 20}, {Result: 2 << 20}, {Bundle: 3 << 20}, {Snapshot: 25 << 20}} {
		o.expectDeployError(client.ErrQuota, "1", client.Settings{Limits: l})
	}
	// These limits are invalid on any host.
	for _, l := range []client.Limits{{Memory: 1 << 40}, {Time: time.Hour}, {Time: time.Microsecond}, {Memory: -1}, {Memory: 9<<20 + 1}, {Bundle: 4 << 20}, {Snapshot: 65 << 20}, {Snapshot: 1}} {
		o.expectDeployError(client.ErrFormat, "1", client.Settings{Limits: l})
	}
	// Code and arguments beyond the defaults.
	long := strings.Repeat("x", 1<<20+1)
	o.expectDeployError(client.ErrTooLarge, long, client.Settings{})
	c = o.deployNext(long, client.Settings{Limits: client.Limits{Bundle: 2 << 20, Arguments: 2 << 20}})
	if _, err := c.Call(t.Context(), "echo", args(long)); err == nil {
		t.Error("a client without Target.Arguments sent arguments above the default limit")
	}
	o.restartHost()
	c.HTTP.Transport = o
	renewSession(t, c)
	c.Target.Arguments = 2 << 20
	if got := mustCall(t, c, "echo", long); len(got) != len(long)+4 {
		t.Errorf("echo returned %d bytes, want %d", len(got), len(long)+4)
	}
	c.Target.Code = client.HashCode([]byte("1"))
	o.deployNext("1", client.Settings{})
	expectRefusal(t, c, client.CodeBadArguments, "echo", long)
}

// Without Config.Largest, limits that a project does not set are left to the runner, and it cannot exceed the defaults.
func TestLimitsOfTheRunner(t *testing.T) {
	t.Parallel()
	runner := &imagingRunner{fakeRunner: newRunner()}
	o := newProjectOwner(t, func(c *Config) { c.Runner = runner })
	o.deployNext("1", client.Settings{Limits: client.Limits{Time: time.Second}})
	if want := (engine.Limits{Deadline: time.Second}); runner.given != want {
		t.Errorf("the runner got %+v, want %+v", runner.given, want)
	}
	o.expectDeployError(client.ErrQuota, "1", client.Settings{Limits: client.Limits{Time: 6 * time.Second}})
}
