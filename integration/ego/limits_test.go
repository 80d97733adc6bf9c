//go:build linux && amd64

package ego

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// runProbe runs a guest to its end, in EGo's simulation mode.
func runProbe(t *testing.T, args ...string) (output string, r result, ended error) {
	t.Helper()
	testtier.Long(t)
	cmd := exec.Command(buildGuest(t, guestTags), args...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	data := t.TempDir()
	if err := os.Symlink(".", filepath.Join(data, "link of the host")); err != nil {
		t.Fatal(err)
	}
	g, err := launchGuest(t, cmd, host{mounts: map[string]string{"/data": data}, openFiles: 64})
	skipOrFail(t, err, out.String())
	ended = cmd.Wait()
	return out.String(), g.awaitResult(), ended
}

// TestEmulatorEnforcesEGoLimits checks that the emulator refuses what EGo refuses, and allows a sample of what EGo allows. The other
// tests would prove nothing if the emulator were more permissive than EGo.
func TestEmulatorEnforcesEGoLimits(t *testing.T) {
	t.Parallel()
	out, r, ended := runProbe(t, "probe", "/data")
	if ended != nil || r.fault != nil {
		t.Fatalf("the probe ended with %v (emulator fault: %v), want success:\n%s", ended, r.fault, out)
	}
	want := map[string]string{
		"write, sync and rename": "", "list a directory": "", "mode by name": "", "time": "", "environment": "", "empty root": "",
		"mode by descriptor": unix.ENOSYS.Error(), "map a file": unix.ENOSYS.Error(), "symbolic link": unix.ENOSYS.Error(),
		"pipe": unix.ENOSYS.Error(), "child": unix.ENOSYS.Error(), "signal": unix.ENOSYS.Error(),
		"below a descriptor": unix.EBADF.Error(), "open below a descriptor": unix.EBADF.Error(), "remove a full directory": "",
		"lstat follows links": "", "invented free space": "", "Unix socket": unix.ENOENT.Error(), "TLS roots": "",
		"raise the limit on open files": "", "open many files": unix.EMFILE.Error(),

		// The product refuses to keep data where EGo would lose it.
		"state in a mount": "", "store in a mount": "", "data in a mount": "",
		"state in memory": "hostfs", "store in memory": "hostfs", "sender in memory": "hostfs", "data in memory": "hostfs",
	}
	if r.clockErr != nil { // some kernels forbid changing the code of another process
		t.Logf("SKIPPED: the clock is not coarse: %v", r.clockErr)
		want["time"] = "finer"
	}
	for line := range strings.Lines(out) {
		name, got, _ := strings.Cut(strings.TrimSpace(line), ": ")
		wantText, known := want[name]
		delete(want, name)
		failedUnexpectedly := wantText == "" && got != "<nil>"
		if !known || failedUnexpectedly || !strings.Contains(got, wantText) {
			t.Errorf("%s: %s, want %q", name, got, wantText)
		}
	}
	if len(want) > 0 {
		t.Errorf("the probe printed no result for %q", slices.Sorted(maps.Keys(want)))
	}
	if r.refused[refusal{"fchmod", unix.ENOSYS}] != 1 {
		t.Errorf("want one refused fchmod, but the emulator recorded:\n%s", formatRefusals(r.refused))
	}
}

// The emulator kills a program that needs more threads than EGo has, and runs one that needs fewer.
func TestTooManyThreads(t *testing.T) {
	t.Parallel()
	if out, r, ended := runProbe(t, "probe", "15"); ended != nil || r.fault != nil || r.threads < 16 {
		t.Errorf("with 15 threads, the probe ended with %v (emulator fault: %v) and a peak of %d; want success and at least 16: %s", ended, r.fault, r.threads, out)
	}
	if out, r, ended := runProbe(t, "probe", "40"); ended == nil || !errors.Is(r.fault, errThreads) || strings.Contains(out, "alive") {
		t.Errorf("with 40 threads, the probe ended with %v (emulator fault: %v), want it killed with errThreads: %s", ended, r.fault, out)
	}
}

// A nil dereference kills the process. EGo delivers no signals, so Go cannot turn the fault into a panic.
func TestNilDereference(t *testing.T) {
	t.Parallel()
	_, _, ended := runProbe(t, "probe", "nil")
	exit, ok := errors.AsType[*exec.ExitError](ended)
	if !ok || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGSEGV {
		t.Errorf("after a nil dereference, the probe ended with %v, want SIGSEGV", ended)
	}
}
