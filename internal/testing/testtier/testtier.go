// Package testtier puts tests into tiers by the time that they take. A test names its tier in its own body:
//
//	short    no mark     go test ./...
//	long     Long(t)     .ci/run, for every commit
//	release  Release(t)  .ci/release
//
// The command internal/testing/testtier/tier runs one tier, and fails if a test runs in none.
package testtier

import (
	"flag"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

// Variable is the environment variable that asks for more than the short tier. The value UpToLong adds the long tier. Any other value, such
// as 1, runs everything.
const Variable = "CLAVIGER_TEST_ALL"

// UpToLong is the value of Variable that leaves out the release tier only.
const UpToLong = "long"

// A test of another tier is skipped with one of these reasons.
const (
	SkipLong    = "SKIPPED: this test is in the long tier; " + Variable + "=1 runs it"
	SkipRelease = "SKIPPED: this test is in the release tier; " + Variable + "=1 runs it"
)

// A developer's CLAVIGER_CLUSTER would lead the commands that tests start to a real cluster. Every package whose tests start
// processes imports this one. A test binary that a script starts under the name of a command keeps the variable.
func init() {
	if strings.HasSuffix(strings.TrimSuffix(os.Args[0], ".exe"), ".test") {
		_ = os.Unsetenv("CLAVIGER_CLUSTER") // the name is valid
	}
}

// Asked says whether the long tier runs. A test that calls it runs in the short tier too, and may try fewer cases there.
func Asked() bool { return os.Getenv(Variable) != "" }

// Long puts a test or subtest into the long tier. This tier is for tests that start processes or take seconds.
func Long(t testing.TB) {
	t.Helper()
	if !Asked() {
		t.Skip(SkipLong)
	}
}

// Release puts a test or subtest into the release tier. This tier is for tests that take a minute, or need an emulator or a model checker.
func Release(t testing.TB) {
	t.Helper()
	if !Asked() || os.Getenv(Variable) == UpToLong {
		t.Skip(SkipRelease)
	}
}

// AtOnce is for the TestMain of a package whose tests wait more than they compute: n of them run at a time, unless somebody has said
// how many.
func AtOnce(n int) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f.Value.String() == strconv.Itoa(runtime.GOMAXPROCS(0)) {
		_ = f.Value.Set(strconv.Itoa(n)) // it is a number
	}
}
