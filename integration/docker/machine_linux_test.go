package docker

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
)

// machine is a running Debian 13 with systemd.
type machine struct {
	t        *testing.T
	pid      string
	powerOff func()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, name, content string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(name), 0o755))
	must(t, os.WriteFile(name, []byte(content), 0o644))
}

func mustRun(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	output, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, output)
	}
	return string(output)
}

// bootMachine waits until systemd has started. testdata/boot describes the folder work.
func bootMachine(t *testing.T, root, work string) *machine {
	t.Helper()
	pidFile := filepath.Join(work, "pid")
	must(t, os.RemoveAll(pidFile))
	cmd := exec.Command(harness.Checkout("integration/docker/testdata/boot"), root, work)
	power, err := cmd.StdinPipe()
	must(t, err)
	process := harness.Start(t, "machine", cmd)
	m := &machine{t: t}
	m.powerOff = sync.OnceFunc(func() {
		power.Close()
		if err := process.Wait(); err != nil {
			t.Errorf("power off the machine: %v\n%s", err, process.Tail())
		}
	})
	t.Cleanup(m.powerOff)

	harness.Eventually(t, func() error {
		text, _ := os.ReadFile(pidFile) // missing or empty at first
		m.pid = strings.TrimSpace(string(text))
		if m.pid == "" {
			return fmt.Errorf("the machine has not started: %s", process.Tail())
		}
		return m.command("systemctl is-active multi-user.target").Run()
	})
	return m
}

// command prepares a shell script that runs in the machine, without the environment of the test.
func (m *machine) command(script string) *exec.Cmd {
	cmd := exec.Command("nsenter", "--target", m.pid, "--all", "bash", "-ec", script)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root"}
	return cmd
}

func (m *machine) run(script string) string {
	m.t.Helper()
	return mustRun(m.t, m.command(script))
}
