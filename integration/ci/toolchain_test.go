//go:build linux

package ci_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// withFakeGo runs the check with a go command that knows three major releases, and fails for any other.
const withFakeGo = `
go() {
  case ${!#} in
    go@1.25) echo 1.25.14 ;;
    go@1.26) echo 1.26.12 ;;
    go@1.27 | go@latest) echo 1.27.5 ;;
    *) echo "no answer from the proxy" >&2; return 1 ;;
  esac
}
. ../../.ci/check-toolchain "$PIN"
`

func TestStaleToolchainFailsTheRelease(t *testing.T) {
	testtier.Long(t)
	for pin, want := range map[string]struct {
		code int
		text string
	}{
		"go1.26.12": {0, "is current"},
		"go1.27.5":  {0, "is current"},
		"go1.26.8":  {1, "lacks the fixes of go1.26.12"},
		"go1.25.14": {1, "no more security fixes"},
		"go1.28.0":  {1, "no answer"},
		"":          {2, "usage"},
	} {
		check := exec.CommandContext(t.Context(), "bash", "-c", withFakeGo)
		check.Env = append(os.Environ(), "PIN="+pin)
		out, err := check.CombinedOutput()
		if check.ProcessState.ExitCode() != want.code || !strings.Contains(string(out), want.text) {
			t.Errorf("the pin %q: %v, want exit code %d and %q:\n%s", pin, err, want.code, want.text, out)
		}
	}
}
