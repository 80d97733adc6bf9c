//go:build linux

package chaos

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// The flags of TestProcessChaos. doc.go describes the test, and defines its terms.
//
//	CLAVIGER_TEST_ALL=1 go test ./integration/chaos -run TestProcessChaos -v -timeout 40m -args -chaos.minutes=30 -chaos.seed=1 -chaos.nodes=5
//
// The seed determines the nemesis's choices, but not the timing of processes. Two runs with one seed are similar, not identical.
var (
	chaosMinutes = flag.Float64("chaos.minutes", 0.12, "minutes of rounds; starting and checking come on top")
	chaosSeed    = flag.Uint64("chaos.seed", 1, "seed of the nemesis")
	chaosNodes   = flag.Int("chaos.nodes", 3, "key nodes: 3 or 5")
	chaosOnly    = flag.String("chaos.only", "", "comma-separated kinds of faults, to look at them alone; empty: all")
	chaosQuote   = flag.Duration("chaos.quote", 100*time.Millisecond, "how long every machine takes for a quote, one at a time; a TDX guest under Linux needs 1020ms")
	chaosKeep    = flag.String("chaos.keep", "", "directory to leave logs and data in; empty: a temporary one, kept after a violation")
	chaosRace    = flag.Bool("chaos.race", false, "build the nodes with the race detector")
	chaosBlind   = flag.Bool("chaos.blind", false, "read without proof that the answer is current: a run must then fail, which shows that it can")
	chaosPlain   = flag.Bool("chaos.plain", false, "use loopback addresses even where namespaces can be had")
)

// The environment variables of the runner, the child process that performs the run.
const (
	chaosInsideEnv = "CLAVIGER_CHAOS_INSIDE" // the mode: full (with namespaces), plain (without) or probe
	chaosBinEnv    = "CLAVIGER_CHAOS_BIN"    // where the commands are
	chaosDirEnv    = "CLAVIGER_CHAOS_DIR"
)

// TestMain acts as the runner instead of running tests, if TestProcessChaos has started this process.
func TestMain(m *testing.M) {
	flag.Parse()
	switch mode := os.Getenv(chaosInsideEnv); mode {
	case "":
		os.Exit(harness.Run(m))
	case "probe":
		os.Exit(chaosProbe())
	default:
		os.Exit(runnerMain(mode == "full"))
	}
}

// chaosReserve is the time that a run needs besides its rounds: for the build, the bootstrap, the last recovery and the report.
const chaosReserve = 90 * time.Second

// TestProcessChaos checks that a cluster stays consistent under random faults. It starts the test binary again as the runner, in four new
// namespaces: user, so that it needs no root; network, for the virtual switch; mount, for small disks; and PID, so that the kernel kills
// all processes of the run when the runner exits.
func TestProcessChaos(t *testing.T) {
	testtier.Release(t)
	if *chaosNodes != 3 && *chaosNodes != 5 {
		t.Fatalf("-chaos.nodes=%d: use 3 or 5", *chaosNodes)
	}
	length := time.Duration(*chaosMinutes * float64(time.Minute))
	ctx := t.Context()
	if end, ok := t.Deadline(); ok {
		if room := time.Until(end); length > time.Minute && room < length+chaosReserve {
			t.Fatalf("%v of chaos do not fit into go test's limit; run with -timeout %v", length, (length + 2*chaosReserve).Round(time.Minute))
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-5*time.Second))
		defer cancel()
	}
	for _, name := range []string{"claviger", "clavigerd-sim"} {
		program := harness.Program{Package: "./cmd/" + name}
		if *chaosRace {
			program.Flags = []string{"-race"}
		}
		program.Install(t, name)
	}
	bin := harness.CommandDir(t)
	dir, keep := chaosDir(t)
	mode := "full"
	if *chaosPlain {
		mode = "plain"
	} else if err := checkIsolation(); err != nil {
		fmt.Printf("chaos: no namespaces here: %v\n", err)
		mode = "plain"
	}
	if err := superviseRunner(ctx, mode, dir, bin); err != nil {
		t.Fatalf("%v; logs and data are in %s", err, keep())
	}
}

// chaosDir returns a directory with a short path for the run. Calling keep prevents its removal, and returns the path.
func chaosDir(t *testing.T) (dir string, keep func() string) {
	dir = *chaosKeep
	if dir != "" {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		return dir, func() string { return dir }
	}
	dir, err := os.MkdirTemp("", "claviger-chaos-")
	if err != nil {
		t.Fatal(err)
	}
	kept := false
	t.Cleanup(func() {
		if !kept {
			if err := os.RemoveAll(dir); err != nil {
				t.Error(err)
			}
		}
	})
	return dir, func() string { kept = true; return dir }
}

// superviseRunner starts the runner, and copies its output until it exits or ctx ends.
func superviseRunner(ctx context.Context, mode, dir, bin string) error {
	runtime.LockOSThread() // Pdeathsig kills the child when this thread exits
	defer runtime.UnlockOSThread()
	cmd := runnerCommand(mode)
	cmd.Env = append(cmd.Env, chaosBinEnv+"="+bin, chaosDirEnv+"="+dir)
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = cmd.Process.Kill() })() // this also kills the nodes
	for scan := bufio.NewScanner(out); scan.Scan(); {
		fmt.Println(scan.Text())
	}
	if err := cmd.Wait(); err != nil {
		return errors.Join(err, context.Cause(ctx))
	}
	return nil
}

// runnerCommand returns the command that starts this test binary as the runner.
func runnerCommand(mode string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe")
	flag.VisitAll(func(f *flag.Flag) {
		if strings.HasPrefix(f.Name, "chaos.") {
			cmd.Args = append(cmd.Args, "-"+f.Name+"="+f.Value.String())
		}
	})
	cmd.Env = append(os.Environ(), chaosInsideEnv+"="+mode)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if mode != "plain" {
		cmd.SysProcAttr.Cloneflags = syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWPID
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	return cmd
}

// checkIsolation returns an error unless this machine lets the runner create namespaces, a TUN device and a small disk.
func checkIsolation() error {
	if _, err := exec.LookPath("ip"); err != nil {
		return err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := runnerCommand("probe")
	cmd.Env = append(cmd.Env, chaosDirEnv+"="+os.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}
