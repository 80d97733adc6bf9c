package repo

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
)

// PreviousRelease returns the commit of the newest release that the compatibility suite has recorded.
func PreviousRelease(t testing.TB) string {
	t.Helper()
	words := strings.Fields(ReadFile(t, "integration/compat/data/releases.txt"))
	return words[len(words)-1]
}

// BuildRelease builds commands of an earlier commit, and returns their names for harness.Command.
func BuildRelease(t testing.TB, released string, programs ...string) (names []string) {
	t.Helper()
	return BuildExtracted(t, ExtractRelease(t, released), released, programs...)
}

// ExtractRelease returns a temporary folder with the sources of a commit. It skips the test if the clone lacks that commit.
func ExtractRelease(t testing.TB, released string) string {
	t.Helper()
	if err := exec.Command("git", "cat-file", "-e", released+"^{commit}").Run(); err != nil {
		t.Skipf("SKIPPED: this checkout has no commit %.7s: fetch the whole history", released)
	}
	dir := t.TempDir()
	extract := exec.Command("sh", "-c", `git archive "$0" -- ':!integration/compat/data' | tar -x -C "$1"`, released, dir)
	extract.Dir = harness.Checkout()
	if out, err := extract.CombinedOutput(); err != nil {
		t.Fatalf("extract commit %.7s: %v\n%s", released, err, out)
	}
	return dir
}

// BuildExtracted is like BuildRelease, for sources that ExtractRelease has put into dir.
func BuildExtracted(t testing.TB, dir, released string, programs ...string) (names []string) {
	t.Helper()
	for _, program := range programs {
		name := program + "-" + released[:7]
		harness.Program{Package: "./cmd/" + program, Dir: dir}.Install(t, name)
		names = append(names, name)
	}
	return names
}
