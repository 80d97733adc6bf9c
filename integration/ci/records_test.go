//go:build linux

package ci_test

import (
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

var startOfStep = regexp.MustCompile(`(?m)^== (good|narrow) `)

func TestChangedInputsRepeatTheirSteps(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSample(t)
	const both, none = "good narrow", ""
	for _, c := range []struct{ name, script, want string }{ // each case continues the one before
		{"the first run", "bash .ci/ci", both},
		{"no change", "bash .ci/ci", none},
		{"another clone", "git clone -q . ../clone && cd ../clone && bash .ci/ci", none},
		{"--strict", "bash .ci/ci --strict --impossible=partial", both},
		{"CI", "CI=true bash .ci/ci", both},
		{"a named step", "bash .ci/ci good", "good"},
		{"a lost output", "LOST=1 bash .ci/ci", "good"},
		{"a failure after a pass", "BREAK=1 bash .ci/ci good >/dev/null; bash .ci/ci", "good"},

		{"an uncommitted change", "touch new && bash .ci/ci", both},
		{"the same again", "bash .ci/ci && rm new", both},
		{"a page", "echo >>docs/how-to/tdx.md && " + commit + "bash .ci/ci", "good"},
		{"the README", "echo >>README.md && " + commit + "bash .ci/ci", "good"},
		{"a page that the test reads", "echo >>docs/how-to/sgx.md && " + commit + "bash .ci/ci", both},
		{"an embedded page", "echo >>b/README.md && " + commit + "bash .ci/ci", both},
		{"another test", "echo >>b/b_test.go && " + commit + "bash .ci/ci", "good"},
		{"its own test", `echo 'glob("*.md")' >>a/a_test.go && ` + commit + "bash .ci/ci", both},
		{"a page that the test may read", "echo >>docs/how-to/tdx.md && " + commit + "bash .ci/ci", both},
		{"code", "echo >>b/b.go && " + commit + "bash .ci/ci", both},
		{"go.sum", "echo >>go.sum && " + commit + "bash .ci/ci", both},
		{"a script", "echo >>.ci/lib && " + commit + "bash .ci/ci", both},
		{"a script, during a run", "MEANWHILE='echo >>.ci/ci && " + commit + "true' bash .ci/ci good narrow >/dev/null; bash .ci/ci", both},
		{"a file's mode", "chmod +x .ci/ci && " + commit + "bash .ci/ci", both},
		{"an interrupted run", "echo >>go.sum && " + commit + "INTERRUPT=1 bash .ci/ci >/dev/null; bash .ci/ci", "narrow"},

		{"another Go", "GO_VERSION=go2 bash .ci/ci", both},
		{"other flags", "GOFLAGS=-tags=x bash .ci/ci", both},
		{"a setting", "ARCHS=arm64 bash .ci/ci", both},
		{"new evidence", "mkdir -p ../shared/vectors && echo 1 >../shared/vectors/quote && bash .ci/ci", both},
		{"changed evidence", "echo 2 >../shared/vectors/quote && bash .ci/ci", both},
		{"a further program", "touch ../bin/tool && bash .ci/ci", none},
		{"a program that hides another", "ln -s /bin/true ../bin/yes && bash .ci/ci", both},
		{"an updated program", "echo >>../bin/tool && bash .ci/ci", both},
		{"the same program, installed again", "touch -d 2001-01-01 ../bin/tool && bash .ci/ci", none},
		{"another program of the same size and time", "printf x >../bin/tool && touch -d 2001-01-01 ../bin/tool && bash .ci/ci", both},
		{"an updated package", "LIBC=2 bash .ci/ci", both},
		{"an old record", "touch -d '8 days ago' ../.cache/claviger-checks/* && LIBC=2 bash .ci/ci", both},
	} {
		var ran []string
		for _, match := range startOfStep.FindAllStringSubmatch(s.want(c.script, 0, "CI passed"), -1) {
			ran = append(ran, match[1])
		}
		if got := strings.Join(ran, " "); got != c.want {
			t.Errorf("%s: the steps that ran are %q, want %q", c.name, got, c.want)
		}
	}
}

func TestSummaryNamesTheCommitOfARecord(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	s := newSample(t)
	s.want("bash .ci/ci edits && ! ls ../.cache/claviger-checks/*edits* && rm edited", 0, "passed   edits")
	first := strings.TrimSpace(s.want("bash .ci/ci >/dev/null && git rev-parse --short HEAD", 0, ""))
	s.want("echo >>README.md && "+commit+"bash .ci/ci", 0, "passed   narrow (recorded at commit "+first+")")
	s.want("bash .ci/ci", 0, "Taken from records: good narrow.")
}

// printSteps prints, for each step that has its own inputs, the functions that it reaches, and then its inputs.
const printSteps = `. "$0" --list >/dev/null
supported_go_versions() { :; } # it asks the module proxy
reach() { declare -f "$1"; for called in $(declare -f "$1" | tail -n +2 | grep -oE '\bplay_\w+'); do reach "$called"; done; }
for inputs in $(compgen -A function inputs_of_); do
  printf '\0%s\0' "${inputs#inputs_of_}"
  reach "step_${inputs#inputs_of_}"
  printf '\0'
  "$inputs"
done`

var (
	testCommand = regexp.MustCompile(`(?m)^.*\b(tier|longer|go test) .*$`)
	packageName = regexp.MustCompile(` \./(\w[\w/-]*)`)
)

// The folders in inputs_of_STEP are kept by hand, so this test compares them with the packages that the step tests.
func TestInputsHaveTheTestsOfTheirStep(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	checked := 0
	for _, script := range []string{"../../.ci/run", "../../.ci/release"} {
		out, err := exec.CommandContext(t.Context(), "bash", "-c", printSteps, script).Output()
		if err != nil {
			t.Fatalf("print the steps of %s: %v", script, err)
		}
		for fields := strings.Split(string(out), "\x00")[1:]; len(fields) >= 3; fields = fields[3:] {
			step, code, inputs := fields[0], fields[1], fields[2]
			commands := strings.Join(testCommand.FindAllString(code, -1), "\n")
			for _, match := range packageName.FindAllStringSubmatch(commands, -1) {
				folder := path.Clean(match[1])
				tests, _ := filepath.Glob(filepath.Join("../..", folder, "*_test.go"))
				hasTests := regexp.MustCompile(`\t` + regexp.QuoteMeta(folder) + `/\w+_test\.go\n`).MatchString(inputs)
				if len(tests) > 0 && !hasTests {
					t.Errorf("the step %s tests %s; add that folder to inputs_of_%[1]s", step, folder)
				}
				checked++
			}
		}
	}
	if checked < 20 {
		t.Errorf("checked %d packages of steps, want at least 20", checked)
	}
}
