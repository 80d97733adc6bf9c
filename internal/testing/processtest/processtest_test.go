//go:build unix

package processtest

import (
	"io"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

func TestOutputOfAProcessThatEnds(t *testing.T) {
	testtier.Long(t)
	var lines []string
	p := &Process{Cmd: exec.Command("sh", "-c", "echo hidden; printf 'one\ntw' >&2; printf 'o\nlast' >&2; exit 3")}
	p.Cmd.Stdout = io.Discard
	p.OnLine = func(line string) { lines = append(lines, line) }
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	if err := p.Await(time.Minute, "hidden"); err == nil || !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("a text that never comes: %v", err)
	}
	if err := p.Await(time.Minute, "hidden", "last"); err != nil {
		t.Error(err)
	}
	if p.Wait() == nil || p.Lives() || !slices.Equal(lines, []string{"one", "two", "last"}) {
		t.Errorf("result %v, lines %q", p.Wait(), lines)
	}
}

// The child keeps the output open, so Kill returns only if the child ends too.
func TestKillEndsAProcessGroup(t *testing.T) {
	testtier.Long(t)
	p := &Process{Cmd: exec.Command("sh", "-c", "sleep 3600 & echo ready; wait")}
	p.Cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	defer p.Kill()
	if err := p.Await(time.Minute, "ready"); err != nil {
		t.Fatal(err)
	}
	if p.Await(time.Millisecond, "more") == nil || !p.Lives() {
		t.Error("a silent process must live, and Await must time out")
	}
}
