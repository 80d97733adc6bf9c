//go:build linux

package images

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/processtest"
)

const (
	waitTimeout  = 10 * time.Minute
	buildTimeout = time.Hour // the builds of all tests run one at a time
)

// process is a program that ends with its test at the latest.
type process struct {
	processtest.Process
	t *testing.T
}

// startProcess runs cmd in a process group of its own. If log is not empty, that file gets a copy of the output.
// Unlike harness.Start, it prints nothing after a failure, because a test starts many processes.
func startProcess(t *testing.T, cmd *exec.Cmd, log string) *process {
	t.Helper()
	p := &process{t: t}
	p.Cmd = cmd
	logFile := io.Discard
	if log != "" {
		file, err := os.Create(log)
		must(t, err)
		t.Cleanup(func() { file.Close() })
		logFile = file
	}
	cmd.WaitDelay = time.Second
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = new(syscall.SysProcAttr)
	}
	cmd.SysProcAttr.Setpgid = true
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL // a timeout of go test runs no cleanup
	must(t, p.StartWith(func() error {
		cmd.Stdout = io.MultiWriter(cmd.Stdout, logFile) // StartWith has set Stdout to the process's own log
		cmd.Stderr = cmd.Stdout
		return cmd.Start()
	}))
	t.Cleanup(p.Kill)
	return p
}

// waitFor waits until the output matches, and returns the submatches.
func (p *process) waitFor(pattern string) []string {
	p.t.Helper()
	return p.waitWithin(waitTimeout, pattern)
}

func (p *process) waitWithin(timeout time.Duration, pattern string) []string {
	p.t.Helper()
	wanted := regexp.MustCompile(pattern)
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		ended := !p.Lives() // read first, so that the output of an ended process is complete
		out := p.Output()
		if found := wanted.FindStringSubmatch(out); found != nil {
			return found
		}
		if ended || time.Since(began) > timeout {
			p.t.Fatalf("no %q after %v (ended: %v). The output ends with:\n%s", pattern, time.Since(began).Round(time.Second), ended, out[max(0, len(out)-4000):])
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runOnHost runs a program on this machine, outside of any site.
func runOnHost(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// mustFind returns the first submatch of pattern in text.
func mustFind(t *testing.T, text, pattern string) string {
	t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if found == nil {
		t.Fatalf("no %q in:\n%s", pattern, text)
	}
	return found[1]
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	must(t, err)
	return string(text)
}

// writeFile writes a file, and creates its folders. A script becomes executable.
func writeFile(t *testing.T, name, text string) {
	t.Helper()
	mode := os.FileMode(0o644)
	if len(text) > 1 && text[:2] == "#!" {
		mode = 0o755
	}
	must(t, os.MkdirAll(filepath.Dir(name), 0o755))
	must(t, os.WriteFile(name, []byte(text), mode))
}
