package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// writeModule makes a module with the real package testtier, and a package p with these tests.
func writeModule(t *testing.T, constraint, tests string) string {
	t.Helper()
	marks, err := os.ReadFile("../testtier.go")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":               "module m\n\ngo 1.26\n",
		"testtier/testtier.go": string(marks),
		"p/p.go":               "package p\n",
		"p/base_test.go":       "package p\nimport \"testing\"\nfunc TestBase(*testing.T) {}\n",
		"p/p_test.go":          constraint + "\n\npackage p\nimport (\"testing\"; \"m/testtier\")\nvar _ = testtier.Long\n" + tests,
	} {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestEachTierRunsItsTests(t *testing.T) {
	testtier.Long(t)
	dir := writeModule(t, "", `
func TestLong(t *testing.T) { testtier.Long(t) }
func helper(t *testing.T) { testtier.Long(t) }
func TestThroughHelper(t *testing.T) { helper(t) }
func TestMoreCases(t *testing.T) { _ = testtier.Asked() }
func TestBoth(t *testing.T) { testtier.Long(t); t.Run("pairs", func(t *testing.T) { testtier.Release(t) }) }
func TestVectors(t *testing.T) { t.Skip("reference vectors are absent") }`)
	for args, want := range map[string]string{
		"short":     "3 in a later tier, 0 in no tier\n2 passed, 0 failed, 1 skipped\n",
		"long":      "1 in a later tier, 0 in no tier\n4 passed, 0 failed, 0 skipped\n",
		"release":   "0 in a later tier, 0 in no tier\n2 passed, 0 failed, 0 skipped\n",
		"all ./...": "0 in a later tier, 0 in no tier\n6 passed, 0 failed, 1 skipped\n",
	} {
		var out strings.Builder
		if err := run(dir, strings.Fields(args), &out); err != nil || !strings.HasSuffix(out.String(), want) {
			t.Errorf("%s: %v\n%swant\n%s", args, err, &out, want)
		}
	}
}

func TestOnlyTestsWithoutProgramsAreCached(t *testing.T) {
	testtier.Long(t)
	t.Setenv("GOFLAGS", strings.ReplaceAll(os.Getenv("GOFLAGS"), "-count=1", ""))
	const lookup = "package p\nimport \"os/exec\"\nfunc lookUp() { exec.Command(\"go\") }\n"
	for body, wantCached := range map[string]bool{"": true, "lookUp()": false} {
		dir := writeModule(t, "", "func TestLong(t *testing.T) { testtier.Long(t); "+body+" }")
		if err := os.WriteFile(filepath.Join(dir, "p", "p.go"), []byte(lookup), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		for range 2 {
			out.Reset()
			if err := run(dir, []string{"long"}, &out); err != nil {
				t.Fatalf("%v\n%s", err, &out)
			}
		}
		if isCached := strings.Contains(out.String(), "(cached)"); isCached != wantCached {
			t.Errorf("a test with the body %q is cached: %t, want %t", body, isCached, wantCached)
		}
	}
}

func TestFloodsRunAlone(t *testing.T) {
	if _, err := os.Stat("../../../.." + floodPackage + "/flood_test.go"); err != nil {
		t.Errorf("floodPackage does not have the flood tests: %v", err)
	}
	flood, timed := test{"m" + floodPackage, "TestFlood"}, test{"m/p", "TestTimed"}
	for chosen, want := range map[tier][][]test{long: {{flood, timed}}, release: {{timed}, {flood}}} {
		if got := separateFloods(chosen, []test{flood, timed}); !reflect.DeepEqual(got, want) {
			t.Errorf("groups of the %s tier = %v, want %v", chosen, got, want)
		}
	}
}

func TestForgottenAndFailingTestsFailTheRun(t *testing.T) {
	testtier.Long(t)
	for _, c := range []struct{ name, args, constraint, tests, want string }{
		{"an unknown reason", "short", "", `func TestX(t *testing.T) { t.Skip("later") }`, "m/p TestX is in no tier"},
		{"a skipped subtest", "long", "", `func TestX(t *testing.T) { testtier.Long(t); t.Run("y", func(t *testing.T) { t.SkipNow() }) }`, "m/p TestX/y is in no tier"},
		{"a hidden mark", "short", "", "var mark = testtier.Long\nfunc TestX(t *testing.T) { mark(t) }", "does not find its mark"},
		{"a build tag", "short", "//go:build slow", `func TestX(*testing.T) {}`, "no run has its build tags"},
		{"a TestMain without tests", "short", "", `func TestMain(*testing.M) {}`, "TestBase is in no tier: go test did not start it"},
		{"a pattern without tests", "all -run TestGone ./...", "", `func TestX(*testing.T) {}`, "no test ran"},
		{"a failure", "short", "", `func TestX(t *testing.T) { t.Error("the cause") }`, "the cause\nfailed\t  --- FAIL: TestX"},
		{"a time-out", "all -timeout 1s ./...", "", `func TestX(*testing.T) { select {} }`, "failed\tm/p TestX\nfailed\t  panic: test timed out"},
		{"a race", "short", "", `func TestX(t *testing.T) { println("WARNING: DATA", "RACE"); testtier.Long(t) }; func TestY(t *testing.T) { t.Fail() }`, "WARNING: DATA RACE"},
		{"a crash", "short", "", `func TestX(*testing.T) { go panic("the cause"); select {} }`, "panic: the cause"},
		{"a compile error", "short", "", `func TestX(*testing.T) { missing() }`, "undefined: missing"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var out strings.Builder
			err := run(writeModule(t, c.constraint, c.tests), strings.Fields(c.args), &out)
			if err == nil || !strings.Contains(out.String()+err.Error(), c.want) {
				t.Errorf("%v\n%swant an error and %q", err, &out, c.want)
			}
		})
	}
}
