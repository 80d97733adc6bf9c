package deployment

import (
	"context"
	"encoding/json"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/commandtest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// --check reports whether a daemon could start, and writes nothing. After 'claviger sim init' it passes for the bootstrap of node a. It
// fails for node b and the function host, because the cluster file does not exist yet.
func TestDaemonsCheckTheirConfiguration(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "tour")
	expectExit := func(want int, name string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), harness.Command(t, name), args...)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Fatalf("start %s: %v", name, err)
		}
		if code := cmd.ProcessState.ExitCode(); code != want {
			t.Errorf("%s %v: exit code %d, want %d\n%s", name, args, code, want, out)
		}
		return string(out)
	}
	expectExit(0, "claviger", "sim", "init", dir)
	before := filesBelow(t, dir)
	expectExit(0, "clavigerd-sim", "--genesis", "--check", filepath.Join(dir, "a.yaml"))
	for name, file := range map[string]string{"clavigerd-sim": "b.yaml", "claviger-fn-sim": "fn.yaml"} {
		if out := expectExit(2, name, "--check", filepath.Join(dir, file)); !strings.Contains(out, "cluster.json does not exist") || !strings.Contains(out, file+":") {
			t.Errorf("--check %s: want an error that names this file and the missing cluster.json, got:\n%s", file, out)
		}
	}
	guest := filepath.Join(dir, "guest.yaml")
	if err := os.WriteFile(guest, []byte("policy: nonsense\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := expectExit(2, "claviger-guest", "--check", guest); !strings.Contains(out, "guest.yaml:1: policy: ") || !strings.Contains(out, "cluster.json") {
		t.Errorf("--check guest.yaml printed %q, want errors for the policy in line 1 and for cluster.json", out)
	}
	archive := filepath.Join(dir, "archive.yaml")
	if err := os.WriteFile(archive, []byte("listen: 127.0.0.1:0\ndata: archives\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	expectExit(0, "claviger-archive", "--check", archive)
	if after := filesBelow(t, dir); len(after) != len(before)+2 {
		t.Errorf("after --check the folder has %v, want no new files except the test's two", after)
	}
}

func filesBelow(t *testing.T, dir string) (list []string) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		list = append(list, path)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	return list
}

// Every command of the daemons refuses a flag with an empty value, and fails if it cannot write its output.
func TestDaemonsReportEmptyFlagsAndWriteErrors(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, name := range []string{"clavigerd", "clavigerd-sim", "claviger-fn", "claviger-fn-sim", "claviger-guest"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := harness.Command(t, name)
			run := func(ctx context.Context, args, _ []string, stdin io.Reader, stdout, stderr io.Writer) int {
				if _, err := stdout.Write(nil); err != nil { // exec would hide a failing writer behind a pipe, so use /dev/full
					full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
					if err != nil {
						t.Skip(err)
					}
					defer full.Close()
					stdout = full
				}
				cmd := exec.CommandContext(ctx, path, args...)
				cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env = stdin, stdout, stderr, []string{}
				if err := cmd.Run(); cmd.ProcessState == nil {
					t.Fatalf("start %s: %v", name, err)
				}
				return cmd.ProcessState.ExitCode()
			}
			commandtest.RefusesEmptyFlags(t, run)
			commandtest.FailsWithoutOutput(t, run)
		})
	}
}

// The daemons' enclave.json lets the host neither debug the enclave nor set its environment, and mounts only the daemon's folder.
// The heap is not executable.
func TestEnclaveFilesOfTheDaemons(t *testing.T) {
	t.Parallel()
	for _, daemon := range []string{"clavigerd", "claviger-fn"} {
		raw, err := os.ReadFile("../../deploy/ego/" + daemon + "/enclave.json")
		if err != nil {
			t.Fatal(err)
		}
		var c struct {
			Exe            string
			Debug          bool
			ExecutableHeap bool
			Mounts         []struct{ Source, Target string }
			Env            []struct{ FromHost bool }
		}
		if err := json.Unmarshal(raw, &c); err != nil {
			t.Fatal(err)
		}
		folder := "/var/lib/" + daemon
		if c.Exe != daemon {
			t.Errorf("%s: exe = %q, want the daemon's name", daemon, c.Exe)
		}
		if c.Debug {
			t.Errorf("%s: debug = true, want false", daemon)
		}
		if c.ExecutableHeap {
			t.Errorf("%s: executableHeap = true, want false", daemon)
		}
		if len(c.Mounts) != 1 || c.Mounts[0].Source != folder || c.Mounts[0].Target != folder {
			t.Errorf("%s: mounts = %+v, want only %s at the same path", daemon, c.Mounts, folder)
		}
		for _, variable := range c.Env {
			if variable.FromHost {
				t.Errorf("%s takes a variable from the host", daemon)
			}
		}
	}
}
