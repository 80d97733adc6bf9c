//go:build linux

// Package ci_test tests how the scripts in .ci report and record their steps.
package ci_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// sampleSteps is a CI script with one step for each possible result. The test appends it to .ci/lib.
const sampleSteps = `
records=checks
steps=('good passes' 'partial skips')
extra_steps=('bad fails' 'piped fails in a pipe' 'tests skips tests' 'edits changes the checkout')
step_good() { [ -z "${BREAK:-}" ]; }
has_output_good() { [ -z "${LOST:-}" ]; }
[ -z "${INPUT:-}" ] || inputs_of_good() { git ls-files --stage "$INPUT"; }
step_partial() { echo 'skipped: no tool' | skip_on ^skipped; }
step_bad() { skip 'no tool'; false; true; }
step_piped() { false | skip_on ^skipped; }
step_edits() { touch edited; }
step_tests() {
  ln -s "$BASH" "$tools/tier"
  tier -c "printf 'skip\tA: reference vectors are absent\nskip\tB: only root can\n$PASSED passed, 0 failed, 2 skipped\n'; exit $CODE"
}
main "$@"
`

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestResultsOfSteps(t *testing.T) {
	testtier.Long(t)
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "ci"), []byte("set -euo pipefail\n"+readFile(t, ".ci/lib")+sampleSteps), 0o600); err != nil {
		t.Fatal(err)
	}
	const commit = "git add . && git -c user.name=test -c user.email=test@example.com commit -qm test && "
	const ran, reused = "passed   good\n", "passed   good (in an earlier call)"
	for _, c := range []struct { // each case continues the one before
		command string
		code    int
		want    string
	}{
		{"bash ci", 0, "but skipped: partial"},
		{"git init -q && " + commit + "bash ci", 0, ran},
		{"bash ci", 0, reused},
		{"bash ci --strict", 1, "skipped  partial: skipped: no tool (this fails"},
		{"bash ci --strict --impossible=partial", 0, "no tool (declared impossible here)"},
		{"bash ci --impossible=bad bad", 1, "FAILED   bad: exit code 1"},
		{"bash ci bad good", 1, ran},
		{"bash ci piped", 1, "FAILED   piped"},
		{"bash ci --impossible=typo", 2, "no step 'typo'"},
		{"PASSED=3 CODE=0 bash ci tests", 0, "passed   tests: skipped tests: 2, of which 1 lack third-party evidence"},
		{"PASSED=3 CODE=1 bash ci tests", 1, "FAILED   tests"},
		{"PASSED=0 CODE=0 bash ci tests", 0, "skipped  tests"},
		{"LOST=1 bash ci", 0, ran},
		{"BREAK=1 bash ci good", 1, "FAILED   good"},
		{"bash ci", 0, ran},
		{"bash ci edits && ! ls .git/checks/*/edits", 0, "passed   edits"},
		{"bash ci", 0, ran},
		{commit + "bash ci", 0, ran},
		{"bash ci", 0, reused},
		{"INPUT=edited bash ci", 0, ran},
		{"touch unrelated && " + commit + "INPUT=edited bash ci", 0, reused},
		{"echo change >edited && " + commit + "INPUT=edited bash ci", 0, ran},
	} {
		cmd := exec.CommandContext(t.Context(), "bash", "-c", c.command)
		cmd.Dir = dir
		cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "GIT_CEILING_DIRECTORIES=" + filepath.Dir(dir)}
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != c.code || !strings.Contains(string(out), c.want) {
			t.Fatalf("%s: %v, want exit code %d and %q:\n%s", c.command, err, c.code, c.want, out)
		}
	}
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
