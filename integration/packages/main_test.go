//go:build linux

package packages

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// debianPython has pip and pytest.
const debianPython = "/usr/bin/python3"

func TestMain(m *testing.M) {
	testtier.AtOnce(4)
	os.Exit(harness.Run(m))
}

func must[T any](value T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func writeFile(t testing.TB, name, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

// userEnvironment has claviger and the package for Python, and no cluster.
func userEnvironment(t testing.TB) []string {
	env := slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CLAVIGER_") && !strings.HasPrefix(variable, "CLAVIGER_PYTHON")
	})
	return append(env, "PATH="+harness.CommandDir(t, "claviger")+":"+os.Getenv("PATH"),
		"PYTHONPATH="+harness.Checkout("clients/python"), "PYTHONDONTWRITEBYTECODE=1")
}

// site is a running 'claviger dev -- COMMAND', with the environment of that command.
type site struct {
	t   testing.TB
	env []string
}

func startSite(t testing.TB) *site {
	cmd := exec.Command(harness.Command(t, "claviger"), "dev", "--", "sh", "-c", `env -0 >"$0" && echo started && exec cat`, filepath.Join(t.TempDir(), "env"))
	cmd.Env = userEnvironment(t)
	input := must(cmd.StdinPipe())(t)
	p := harness.Start(t, "claviger dev", cmd)
	t.Cleanup(func() {
		_ = input.Close()
		if err := p.Wait(); err != nil {
			t.Errorf("claviger dev: %v", err)
		}
	})
	harness.Await(t, p, "started")
	variables := string(must(os.ReadFile(cmd.Args[len(cmd.Args)-1]))(t))
	return &site{t: t, env: strings.Split(strings.TrimSuffix(variables, "\x00"), "\x00")}
}

func (s *site) getenv(name string) string {
	for _, variable := range slices.Backward(s.env) {
		if value, found := strings.CutPrefix(variable, name+"="); found {
			return value
		}
	}
	return ""
}

// with returns the site with further variables.
func (s *site) with(variables ...string) *site {
	return &site{t: s.t, env: slices.Concat(s.env, variables)}
}

func (s *site) command(script string) *exec.Cmd {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Env = s.env
	return cmd
}

// run returns the standard output of a script, which must succeed.
func (s *site) run(script string) string {
	s.t.Helper()
	var stderr strings.Builder
	cmd := s.command(script)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		s.t.Fatalf("%s: %v\n%s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out))
}
