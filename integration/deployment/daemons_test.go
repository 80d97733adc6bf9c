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

// TestDaemonsCheckTheirConfiguration: what 'claviger sim init' writes is right for the one start that is due, and not for the others.
func TestDaemonsCheckTheirConfiguration(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	tour := filepath.Join(t.TempDir(), "tour")
	ask := func(want int, name string, args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), harness.Command(t, name), args...)
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState == nil {
			t.Fatal(err)
		}
		if code := cmd.ProcessState.ExitCode(); code != want {
			t.Errorf("%s %v: exit code %d, want %d\n%s", name, args, code, want, out)
		}
		return string(out)
	}
	ask(0, "claviger", "sim", "init", tour)
	before := filesBelow(t, tour)
	ask(0, "clavigerd-sim", "--genesis", "--check", filepath.Join(tour, "a.yaml"))
	for name, file := range map[string]string{"clavigerd-sim": "b.yaml", "claviger-fn-sim": "fn.yaml"} {
		if out := ask(2, name, "--check", filepath.Join(tour, file)); !strings.Contains(out, "cluster.json does not exist") || !strings.Contains(out, file+":") {
			t.Errorf("%s: %s", file, out)
		}
	}
	guest := filepath.Join(tour, "guest.yaml")
	if err := os.WriteFile(guest, []byte("policy: nonsense\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := ask(2, "claviger-guest", "--check", guest); !strings.Contains(out, "guest.yaml:1: policy: ") || !strings.Contains(out, "cluster.json") {
		t.Error(out)
	}
	archive := filepath.Join(tour, "archive.yaml")
	if err := os.WriteFile(archive, []byte("listen: 127.0.0.1:0\ndata: archives\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	ask(0, "claviger-archive", "--check", archive)
	if after := filesBelow(t, tour); len(after) != len(before)+2 {
		t.Errorf("the checks have written: %v", after)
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

// TestDaemonsSayWhatIsWrong looks at every command and flag of the binaries that run as services.
func TestDaemonsSayWhatIsWrong(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, name := range []string{"clavigerd", "clavigerd-sim", "claviger-fn", "claviger-fn-sim", "claviger-guest"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := harness.Command(t, name)
			run := func(ctx context.Context, args, _ []string, stdin io.Reader, stdout, stderr io.Writer) int {
				if _, err := stdout.Write(nil); err != nil { // the process gets a file, and not a pipe that this test reads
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
					t.Fatal(err)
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
		if c.Exe != daemon || c.Debug || c.ExecutableHeap || len(c.Mounts) != 1 || c.Mounts[0].Source != folder || c.Mounts[0].Target != folder {
			t.Errorf("%s: %+v", daemon, c)
		}
		for _, variable := range c.Env {
			if variable.FromHost {
				t.Errorf("%s takes a variable from the host", daemon)
			}
		}
	}
}
