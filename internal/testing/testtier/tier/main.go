// Tier runs one tier of the tests, and fails if a test is forgotten. Package testtier defines the tiers.
//
//	go run ./internal/testing/testtier/tier short|long|release
//	go run ./internal/testing/testtier/tier short|long|all ARGUMENTS...
//
// The first form runs all tests of a tier in the module of the working directory. The second form passes its arguments to go test:
// short skips both other tiers, long skips the release tier, and all skips none. With -v, passing tests print their logs too.
//
// A test may be skipped for two reasons only: a later tier runs it, or skips.txt names what it lacks. A run without tests fails.
//
// Except in the release tier, go test may reuse the result of a package whose tests start no program. GOFLAGS=-count=1 prevents that.
package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"

	"github.com/claviger/claviger/internal/testing/testtier"
)

type tier string

const (
	short   tier = "short"
	long    tier = "long"
	release tier = "release"
	all     tier = "all"
)

// variable has the value of testtier.Variable for each tier.
var variable = map[tier]string{short: "", long: testtier.UpToLong, release: "1", all: "1"}

var errUsage = errors.New("usage: tier short|long|release, or tier short|long|all ARGUMENTS_OF_GO_TEST")

func main() {
	if err := run(".", os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "tier:", err)
		os.Exit(1)
	}
}

// run tests the module in dir.
func run(dir string, args []string, out io.Writer) error {
	if len(args) == 0 {
		return errUsage
	}
	chosen, args := tier(args[0]), args[1:]
	tiers, err := scan(dir)
	if err != nil {
		return err
	}
	r := newReport(out, tiers, slices.Contains(args, "-v"))
	var wanted []test
	var runs [][]string // the arguments of each go test
	switch whole := len(args) == 0; {
	case whole && chosen == short:
		wanted = tiers[short]
		runs = [][]string{{"-vet=off", morePackagesAtOnce(), "./..."}} // .ci/run has a step for go vet
	case whole && (chosen == long || chosen == release):
		if wanted = tiers[chosen]; len(wanted) == 0 {
			return fmt.Errorf("the %s tier has no tests", chosen)
		}
		for _, group := range separateFloods(chosen, wanted) {
			runs = append(runs, append([]string{"-vet=off", "-timeout=40m"}, selection(group)...))
		}
	case whole || chosen != short && chosen != long && chosen != all:
		return errUsage
	default:
		runs = [][]string{args}
	}

	for _, args := range runs {
		err = errors.Join(err, runGoTest(dir, chosen, args, r))
	}
	if err != nil {
		wanted = nil // a package that crashed has not started all its tests
	}
	return errors.Join(err, r.finish(wanted))
}

// runGoTest runs go test once, and adds its events to the report.
func runGoTest(dir string, chosen tier, args []string, r *report) error {
	// go test reuses a result while the files and variables that the test has read are unchanged, but it does not see what a child
	// process reads. A test that looks for a program reads PATH, so a new folder there makes go test run it again.
	emptyFolder, err := os.MkdirTemp("", "tier-")
	if err != nil {
		return err
	}
	defer os.Remove(emptyFolder)
	path := os.Getenv("PATH") + string(os.PathListSeparator) + emptyFolder

	if chosen == release {
		args = append([]string{"-count=1"}, args...)
	}
	cmd := exec.Command("go", append([]string{"test", "-json"}, args...)...)
	cmd.Dir = dir
	cmd.Stderr = os.Stderr
	cmd.Env = append(os.Environ(), testtier.Variable+"="+variable[chosen], "PATH="+path)
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	err = r.read(events)
	if failed := cmd.Wait(); failed != nil {
		err = errors.Join(err, fmt.Errorf("go test: %w", failed))
	}
	return err
}

// floodPackage is the package whose release tier floods daemons with connections. A flood takes processors and socket buffers from the
// whole machine, so tests with time bounds must not run beside it.
const floodPackage = "/integration/cluster"

// separateFloods splits a tier into groups that run one after the other. No group is empty.
func separateFloods(chosen tier, tests []test) [][]test {
	var others, floods []test
	for _, t := range tests {
		if chosen == release && strings.HasSuffix(t.pkg, floodPackage) {
			floods = append(floods, t)
		} else {
			others = append(others, t)
		}
	}
	return slices.DeleteFunc([][]test{others, floods}, func(group []test) bool { return len(group) == 0 })
}

// morePackagesAtOnce returns the flag that runs more packages than there are processors, because many short tests wait.
// The long tier does without it: its functions have time limits, which an overloaded machine exceeds.
func morePackagesAtOnce() string { return fmt.Sprintf("-p=%d", runtime.GOMAXPROCS(0)+2) }

// selection returns the arguments of go test that run these tests. The package with the most tests starts first, as it likely ends last.
func selection(tests []test) []string {
	count, names := map[string]int{}, map[string]bool{}
	for _, t := range tests {
		count[t.pkg]++
		names[t.name] = true
	}
	packages := slices.SortedFunc(maps.Keys(count), func(a, b string) int { return cmp.Or(count[b]-count[a], cmp.Compare(a, b)) })
	return append([]string{"-run", "^(" + strings.Join(slices.Sorted(maps.Keys(names)), "|") + ")$"}, packages...)
}
