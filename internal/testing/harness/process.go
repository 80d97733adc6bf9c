//go:build unix

package harness

import (
	"os/exec"
	"testing"

	"github.com/claviger/claviger/internal/testing/processtest"
)

// Start starts a process in the background, and supervises it. The name identifies it in the test's log.
func Start(t testing.TB, name string, cmd *exec.Cmd) *processtest.Process {
	t.Helper()
	p := &processtest.Process{Cmd: cmd}
	if err := p.Start(); err != nil {
		t.Fatalf("start %s: %v", name, err)
	}
	Supervise(t, name, p)
	return p
}

// Supervise kills a process when the test ends, and prints the end of its output if the test has failed. Call it for a process that
// needs more than Start offers, such as callbacks or a network namespace.
func Supervise(t testing.TB, name string, p *processtest.Process) {
	t.Cleanup(func() {
		p.Kill()
		logIfFailed(t, name, p.Tail())
	})
}

// Await waits until the output of a process contains one of the texts. The test fails if the process ends first, or after Timeout.
func Await(t testing.TB, p *processtest.Process, anyOf ...string) {
	t.Helper()
	if err := p.Await(Timeout, anyOf...); err != nil {
		t.Fatal(err)
	}
}
