package repository

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// requirement matches the line in a nested module's go.mod that requires the main module. In a checkout, a replace directive overrides that
// version, so only users outside the checkout would notice a wrong one.
var requirement = regexp.MustCompile(`(?m)^\s*` + repo.Module + ` (v\S+)$`)

// A nested module requires a release or a real commit of the main module. Otherwise 'go get' could not fetch it.
func TestModulesNameAVersionThatExists(t *testing.T) {
	t.Parallel()
	found := 0
	for _, dir := range []string{"enclave/files/sqlite"} {
		raw, err := os.ReadFile(harness.Checkout(dir, "go.mod"))
		if err != nil {
			t.Fatal(err)
		}
		match := requirement.FindStringSubmatch(string(raw))
		if match == nil {
			t.Errorf("%s does not require %s", dir, repo.Module)
			continue
		}
		found++
		version := match[1]
		when, commit, pseudo := strings.Cut(strings.TrimPrefix(version, "v0.0.0-"), "-")
		if !pseudo {
			if version == "v0.0.0" {
				t.Errorf("%s requires %s, which was never released", dir, version)
			}
			continue
		}
		show := exec.Command("git", "show", "--no-patch", "--date=format-local:%Y%m%d%H%M%S", "--format=%cd-%H", commit)
		show.Env = append(os.Environ(), "TZ=UTC")
		out, err := show.Output()
		if err != nil {
			t.Logf("cannot check commit %s, which this clone lacks: %v", commit, err)
			continue
		}
		if !strings.HasPrefix(string(out), when+"-"+commit) || len(commit) != 12 {
			t.Errorf("%s requires %s, which does not match the commit's time and hash %s", dir, version, out)
		}
	}
	if found != 1 {
		t.Errorf("checked %d nested modules, want 1", found)
	}
}

// enclave/files/sqlite builds against the version of the main module that it requires. Its users get that version, not this checkout.
func TestSQLiteBuildsWithWhatItRequires(t *testing.T) {
	testtier.Release(t) // it compiles much of an earlier commit
	t.Parallel()
	dir, old := harness.Checkout("enclave", "files", "sqlite"), t.TempDir()
	mod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	version := requirement.FindStringSubmatch(string(mod))
	if version == nil {
		t.Fatal("the go.mod of enclave/files/sqlite does not require the main module")
	}
	commit := version[1][strings.LastIndex(version[1], "-")+1:]
	archive := exec.Command("sh", "-c", `git archive "$0" | tar -x -C "$1"`, commit, old)
	archive.Dir = harness.Checkout()
	if err := exec.Command("git", "cat-file", "-e", commit).Run(); err != nil {
		t.Skipf("this is no whole clone, which would know commit %s", commit)
	}
	if out, err := archive.CombinedOutput(); err != nil {
		t.Fatalf("extract the required commit: %v: %s", err, out)
	}
	sum, err := os.ReadFile(filepath.Join(dir, "go.sum"))
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "go.mod")
	for name, text := range map[string]string{
		file: texttest.ReplaceOnce(t, string(mod), "=> ../../..", "=> "+old), strings.TrimSuffix(file, ".mod") + ".sum": string(sum),
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	build := exec.Command("go", "build", "-modfile="+file, ".")
	build.Dir, build.Env = dir, append(os.Environ(), "GOWORK=off")
	if out, err := build.CombinedOutput(); err != nil {
		t.Errorf("enclave/files/sqlite does not build against commit %s; require a later one: %v\n%s", commit, err, out)
	}
}
