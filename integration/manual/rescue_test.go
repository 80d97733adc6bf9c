package manual

import (
	"os/exec"
	"regexp"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// examples/rescue was written from docs/reference/formats.md alone. Its tests check that page's vectors, and open data of release 0.12.0.
func TestRescueExample(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if err := exec.Command(debianPython, "-c", "import cryptography").Run(); err != nil {
		t.Skip("SKIPPED: python3-cryptography is not installed")
	}
	tests := exec.CommandContext(t.Context(), debianPython, "-B", "-m", "unittest", "-v")
	tests.Dir = harness.Checkout("examples/rescue")
	out, err := tests.CombinedOutput()
	t.Logf("%s", out)
	if err != nil || !regexp.MustCompile(`\nRan [1-9]\d* tests .*\n\nOK\n`).Match(out) {
		t.Errorf("want some tests, and all of them passed: %v", err)
	}
}
