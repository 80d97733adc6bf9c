//go:build linux

package launcher

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
)

// Tests with real containers run in a simulated guest, which is a set of new namespaces. There, the test binary also acts as the
// launcher.
const (
	imageVariable   = "CLAVIGER_TEST_PACKED_IMAGE"
	serviceVariable = "CLAVIGER_TEST_SERVICE"
	credentialsDir  = "/run/credentials"
	reportPrefix    = "report: "
	canary          = "canary-5b1e" // must appear in no report
	testTimeout     = time.Minute
)

var testImage = "sha256:" + strings.Repeat("ab", 32)

func TestMain(m *testing.M) {
	if service := os.Getenv(serviceVariable); service != "" {
		os.Exit(runLauncher(service))
	}
	os.Exit(m.Run())
}

func runLauncher(service string) int {
	ctx, stop := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer stop()
	report := func(message string) { fmt.Println(reportPrefix + message) }
	if err := Run(ctx, Config{Service: service, CredentialsDir: credentialsDir, Output: os.Stdout, Report: report}); err != nil {
		report(err.Error())
		return ExitCode(err)
	}
	return 0
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func runShell(t *testing.T, script string, args ...string) string {
	t.Helper()
	output, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, output)
	}
	return strings.TrimSpace(string(output))
}

func needRootAndPrograms(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can pack and run containers")
	}
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		t.Skip("no loop devices")
	}
	for _, program := range strings.Fields("busybox catatonit crun ip jq mkfs.erofs nft umoci zstd") {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip(err)
		}
	}
}

// enterGuest reports whether the test is running in the simulated guest. If not, it runs the test again in a new one, and the caller must
// return. All processes of that guest end with its PID namespace.
func enterGuest(t *testing.T) bool {
	if os.Getenv(imageVariable) != "" && os.Getppid() == 1 {
		unix.Umask(0o022)
		runShell(t, `mount -n -t proc proc /proc
			mount -n -t tmpfs tmpfs /run
			mount -t cgroup2 cgroup2 /sys/fs/cgroup || [ -e /sys/fs/cgroup/cgroup.procs ]
			mount -t tmpfs -o size=4m,nosuid,nodev,noexec tmpfs /srv
			mkdir /run/credentials
			ip link set lo up`)
		return true
	}
	needRootAndPrograms(t)
	layout, digest := writeLayout(t)
	// Like systemd, catatonit reaps the processes that crun leaves behind.
	inner := exec.CommandContext(t.Context(), "catatonit", "--", os.Args[0], "-test.v", "-test.timeout=5m", "-test.run=^"+t.Name()+"$")
	inner.Env = append(os.Environ(), imageVariable+"="+runShell(t, packCommand, layout, digest, t.TempDir()))
	inner.SysProcAttr = &unix.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNET | unix.CLONE_NEWCGROUP, Unshareflags: unix.CLONE_NEWNS}
	output, err := inner.CombinedOutput()
	if err != nil || !strings.Contains(string(output), "--- PASS: "+t.Name()) {
		t.Fatalf("the test did not pass in the simulated guest: %v\n%s", err, output)
	}
	return false
}

// installApplication writes the application and its secrets into the simulated guest, and loads the firewall as its systemd unit would.
func installApplication(t *testing.T, app *container.Application, secrets map[string]string) {
	for i := range app.Services {
		app.Services[i].Image = testImage
	}
	const root = "/run/root"
	runShell(t, `mkdir -p "$1/site" && echo copied >"$1/site/index"`, root+container.CopiesDir)
	must(t, app.WriteFiles(root, app.Development))
	runShell(t, `install -D "$1" "$2"`, os.Getenv(imageVariable), root+container.ImageFile(testImage))
	runShell(t, `mount -t overlay -o "lowerdir=$1/usr/lib:/usr/lib" overlay /usr/lib
		nft --file "$2"
		echo 1 >/proc/sys/net/ipv4/ip_forward`, root, container.FirewallFile)
	for name, value := range secrets {
		must(t, os.WriteFile(filepath.Join(credentialsDir, app.CredentialID(name)), []byte(value), 0o400))
	}
}

func shellArgs(text string) []container.Text {
	return []container.Text{container.Literal("sh"), container.Literal("-c"), container.Literal(text)}
}

// idle is a suffix for scripts. It prints "ready", and keeps the container running until it is stopped.
const idle = "\ntrap exit TERM; echo ready; while :; do sleep 1000 & wait; done"

// unit is a running launcher.
type unit struct {
	t      *testing.T
	cmd    *exec.Cmd
	socket *os.File
	lines  *bufio.Scanner
	log    string
}

// startService runs a launcher as systemd does: in a mount namespace, and with a socket for its output.
func startService(t *testing.T, service string) *unit {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	must(t, unix.SetNonblock(pair[0], true))
	theirs := os.NewFile(uintptr(pair[1]), "output")
	defer theirs.Close()
	u := &unit{t: t, cmd: exec.Command(os.Args[0]), socket: os.NewFile(uintptr(pair[0]), "journal")}
	u.lines = bufio.NewScanner(u.socket)
	u.cmd.Env = append(os.Environ(), serviceVariable+"="+service)
	u.cmd.Stdout = theirs
	u.cmd.Stderr = theirs
	u.cmd.SysProcAttr = &unix.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	must(t, u.cmd.Start())
	t.Cleanup(func() { u.socket.Close() })
	return u
}

// expectOutput reads the output until it contains all texts.
func (u *unit) expectOutput(texts ...string) *unit {
	u.t.Helper()
	must(u.t, u.socket.SetReadDeadline(time.Now().Add(testTimeout)))
	for _, text := range texts {
		for !strings.Contains(u.log, text) {
			if !u.lines.Scan() {
				u.t.Fatalf("the output lacks %q (%v):\n%s", text, u.lines.Err(), u.log)
			}
			line := u.lines.Text()
			if strings.HasPrefix(line, reportPrefix) && strings.Contains(line, canary) {
				u.t.Errorf("the host would see a secret: %s", line)
			}
			u.log += line + "\n"
		}
	}
	return u
}

func (u *unit) stopService() *unit {
	u.t.Helper()
	must(u.t, u.cmd.Process.Signal(unix.SIGTERM))
	u.expectOutput(" stopped\n")
	must(u.t, u.cmd.Wait())
	return u
}

// pidOf returns the ID of a container's first process.
func pidOf(t *testing.T, service string) string {
	return runShell(t, `crun --root "$1" state "$2" | jq .pid`, crunStateDir, service)
}
