//go:build linux

// Package ci_test tests how the scripts in .ci report and record their steps.
package ci_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// sampleSteps is a CI script with one step for each possible result.
const sampleSteps = `set -euo pipefail
. .ci/lib
lock_file=$HOME/lock
steps=('good passes' 'narrow reads few files' 'partial skips')
extra_steps=('bad fails' 'piped fails in a pipe' 'tests skips tests' 'edits changes the checkout' 'flags prints them' 'waits for input')
step_good() { eval "${MEANWHILE:-}"; [ -z "${BREAK:-}" ]; }
still_holds_good() { [ -z "${LOST:-}" ]; }
step_narrow() { [ -z "${INTERRUPT:-}" ] || kill -9 $$; }
inputs_of_narrow() { code_and_tests_in a; }
step_partial() { echo 'skipped: no tool' | skip_on ^skipped; }
step_bad() { skip 'no tool'; false; true; }
step_piped() { false | skip_on ^skipped; }
step_edits() { touch edited; }
step_flags() { echo "flags:$GOFLAGS."; }
step_waits() { echo waiting; cat; }
step_tests() {
  ln -s "$BASH" "$tools/tier"
  tier -c "printf 'skip\tA: reference vectors are absent\nskip\tB: only root can\n${CAUSE:-}$PASSED passed, 0 failed, 2 skipped\n'; exit $CODE"
}
main "$@"
`

// fakeGo answers 'go env'.
const fakeGo = `#!/bin/sh
case $2 in
  GOROOT) [ -z "${OFFLINE:-}" ] && echo "$HOME" ;;
  GOFLAGS) echo "${GOFLAGS:-}" ;;
  *) echo "${GO_VERSION:-go1}" ;;
esac
`

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// sample is a home folder with a checkout that has the script .ci/ci.
type sample struct {
	t    *testing.T
	home string
}

func newSample(t *testing.T) sample {
	s := sample{t, t.TempDir()}
	err := os.CopyFS(s.home, fstest.MapFS{
		"bin/go":                      {Data: []byte(fakeGo), Mode: 0o755},
		"bin/dpkg-query":              {Data: []byte("#!/bin/sh\necho \"libc6 ${LIBC:-1}\"\n"), Mode: 0o755},
		"checkout/.ci/ci":             {Data: []byte(sampleSteps)},
		"checkout/.ci/lib":            {Data: []byte(readFile(t, ".ci/lib"))},
		"checkout/.ci/records":        {Data: []byte(readFile(t, ".ci/records"))},
		"checkout/deploy/release":     {Data: []byte("toolchain=go1\n")},
		"checkout/a/a_test.go":        {Data: []byte(`read("../docs/how-to/sgx.md")`)},
		"checkout/b/b_test.go":        {},
		"checkout/docs/how-to/sgx.md": {},
		"checkout/docs/how-to/tdx.md": {},
	})
	if err != nil {
		t.Fatal(err)
	}
	s.want("git init -q && "+commit+"true", 0, "")
	return s
}

const commit = "git add . && git -c user.name=test -c user.email=test@example.com commit -qm test && "

func (s sample) command(script string) *exec.Cmd {
	cmd := exec.CommandContext(s.t.Context(), "bash", "-c", script)
	cmd.Dir = filepath.Join(s.home, "checkout")
	cmd.Env = []string{"HOME=" + s.home, "PATH=" + filepath.Join(s.home, "bin") + ":/usr/bin:/bin"}
	return cmd
}

// want runs a script, checks its exit code and a part of its output, and returns the output.
func (s sample) want(script string, code int, text string) string {
	s.t.Helper()
	cmd := s.command(script)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
		s.t.Fatalf("%s: %v, want exit code %d and %q:\n%s", script, err, code, text, out)
	}
	return string(out)
}

func TestResultsOfSteps(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSample(t)
	s.want("bash .ci/ci", 0, "but skipped: partial")
	s.want("bash .ci/ci --strict", 1, "skipped  partial: skipped: no tool (this fails")
	s.want("bash .ci/ci --strict --impossible=partial", 0, "no tool (declared impossible here)")
	s.want("bash .ci/ci --impossible=bad bad", 1, "FAILED   bad: exit code 1")
	s.want("bash .ci/ci bad good", 1, "passed   good\n")
	s.want("OFFLINE=1 bash .ci/ci good", 0, "cannot download go1")
	s.want("OFFLINE=1 bash .ci/ci --strict good", 1, "cannot download go1")
	s.want("bash .ci/ci piped", 1, "FAILED   piped")
	s.want("bash .ci/ci --impossible=typo", 2, "no step 'typo'")
	s.want("PASSED=3 CODE=0 bash .ci/ci tests", 0, "passed   tests: skipped tests: 2, of which 1 lack third-party evidence")
	s.want("PASSED=3 CODE=1 bash .ci/ci tests", 1, "FAILED   tests")
	s.want(`PASSED=3 CODE=1 CAUSE='failed\tTestC\n' bash .ci/ci tests good`, 1, "== failed tests\nTestC\n")
	s.want("PASSED=0 CODE=0 bash .ci/ci tests", 0, "skipped  tests")
}

func TestFullRunsTakeNothingFromGosCache(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSample(t)
	s.want("bash .ci/ci flags", 0, "flags: -trimpath.")
	s.want("bash .ci/ci --strict flags", 0, "flags: -trimpath -count=1.")
	s.want("CI=true bash .ci/ci flags", 0, "flags: -trimpath -count=1.")
}

func TestSecondRunWaitsForTheFirst(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSample(t)
	// startUntil returns when the script has printed a line with the text.
	startUntil := func(cmd *exec.Cmd, text string) *bufio.Scanner {
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		lines := bufio.NewScanner(out)
		for lines.Scan() {
			if strings.Contains(lines.Text(), text) {
				return lines
			}
		}
		t.Fatalf("%s has ended without printing %q", cmd, text)
		return nil
	}
	first := s.command("exec bash .ci/ci waits")
	input, err := first.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	startUntil(first, "waiting")
	if err := first.Process.Signal(syscall.SIGTERM); err != nil { // its step goes on
		t.Fatal(err)
	}
	second := s.command("exec bash .ci/ci edits")
	rest := startUntil(second, fmt.Sprintf("Waiting for another run on this machine: .ci/ci in %s, process %d", first.Dir, first.Process.Pid))
	s.want("bash .ci/ci --list && [ ! -e edited ]", 0, "good")

	input.Close()
	for rest.Scan() {
		t.Log(rest.Text())
	}
	if err := first.Wait(); first.ProcessState.ExitCode() != 128+int(syscall.SIGTERM) {
		t.Errorf("the first run has ended with %v, want the code of its signal", err)
	}
	if err := second.Wait(); err != nil {
		t.Fatalf("the second run: %v", err)
	}
	s.want("[ -e edited ]", 0, "")
}

func TestWorkflowRunsEveryStep(t *testing.T) {
	testtier.Long(t)
	for script, when := range map[string]string{"run": "commit", "release": "release"} {
		out, err := exec.CommandContext(t.Context(), "bash", "../../.ci/"+script, "--list").Output()
		if err != nil || len(out) == 0 {
			t.Fatalf(".ci/%s lists no steps: %v", script, err)
		}
		var planned []string
		for line := range strings.Lines(readFile(t, ".github/jobs.txt")) {
			job := strings.Fields(line)
			if len(job) < 2 || job[1] != script {
				continue
			}
			for _, step := range job[2:] {
				if step[0] != '-' && !strings.Contains("\n"+string(out), "\n"+step+" ") {
					t.Errorf(".github/jobs.txt names %s, which is no step of .ci/%s", step, script)
				}
			}
			if job[0] == when {
				planned = append(planned, job[2:]...)
			}
		}
		required, _, _ := strings.Cut(string(out), "\n\n")
		for line := range strings.Lines(required) {
			if step := strings.Fields(line)[0]; !slices.Contains(planned, step) {
				t.Errorf("add the step %s of .ci/%s to a job in .github/jobs.txt", step, script)
			}
		}
	}
}
