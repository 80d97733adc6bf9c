//go:build unix

package shelltest

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
)

// Run runs a bash script in a folder, and returns its output. The test fails if the script does. The PATH has claviger, and each other
// command of the project that the script mentions.
func Run(t *testing.T, dir, script string) string {
	t.Helper()
	folders, err := os.ReadDir(harness.Checkout("cmd"))
	if err != nil {
		t.Fatal(err)
	}
	commands := []string{"claviger"}
	for _, folder := range folders {
		name := folder.Name()
		isMentioned := regexp.MustCompile(regexp.QuoteMeta(name) + `($|[^\w-])`).MatchString(script)
		if strings.HasPrefix(name, "claviger") && isMentioned {
			commands = append(commands, name)
		}
	}
	return RunWithEnv(t, append(os.Environ(), "PATH="+harness.CommandDir(t, commands...)+":"+os.Getenv("PATH")), dir, script)
}

// RunWithEnv is like Run, but builds nothing, and uses the caller's environment.
func RunWithEnv(t *testing.T, env []string, dir, script string) string {
	t.Helper()
	ctx := t.Context()
	if end, ok := t.Deadline(); ok { // the end of all tests would leave the daemons behind
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-15*time.Second))
		defer cancel()
	}
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = dir
	cmd.Env = env
	// The daemons are children of the shell: if it fails half-way, the whole group has to end.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 10 * time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	if cmd.Process != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // usually nothing is left
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, &out)
	}
	return out.String()
}

// NeedPrograms skips the test unless all these programs are installed.
func NeedPrograms(t *testing.T, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
}
