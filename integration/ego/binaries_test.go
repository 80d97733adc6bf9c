//go:build linux && amd64

package ego

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/internal/testing/harness"
)

// guestTags are the build tags of the guest that the tests run.
var guestTags = "ego"

var checkStaticC = sync.OnceValue(noStaticC)

// buildGuest returns the path of egoguest, linked statically with the given build tags. It skips the test if this system cannot link it.
func buildGuest(t testing.TB, tags string) string {
	t.Helper()
	if reason := checkStaticC(); reason != "" {
		t.Skip("SKIPPED: " + reason)
	}
	flags := []string{"-tags=" + tags, "-ldflags=-linkmode=external -extldflags=-static"}
	return harness.Program{Package: "./cmd/internal/egoguest", Flags: flags}.Install(t, "egoguest-"+tags)
}

// noStaticC returns the reason why this system cannot link C code statically, or "" if it can. EGo's package is partly written in C.
func noStaticC() string {
	settings, err := exec.Command("go", "env", "CGO_ENABLED", "CC").Output()
	if err != nil {
		return fmt.Sprintf("go env: %v", err)
	}
	enabled, compiler, _ := strings.Cut(strings.TrimSpace(string(settings)), "\n")
	words := strings.Fields(compiler)
	if enabled != "1" || len(words) == 0 {
		return "cgo is off; it needs a C compiler"
	}
	cmd := exec.Command(words[0], append(words[1:], "-static", "-x", "c", "-o", os.DevNull, "-")...)
	cmd.Stdin = strings.NewReader("int main(void) { return 0; }")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Sprintf("no C compiler that links programs without libraries: %s: %v: %.200s", compiler, err, out)
	}
	return ""
}
