//go:build linux

package benchmarks

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
)

// The kernel's tracepoints that BenchmarkHostCalls counts.
const (
	anyCallEvent = "raw_syscalls:sys_enter"
	clockEvent   = "syscalls:sys_enter_clock_gettime"
	fsyncEvent   = "syscalls:sys_enter_fdatasync"
)

// BenchmarkHostCalls counts the operations that can cause an enclave exit under EGo: system calls and clock readings. It counts them for a
// key release, and for a new client's handshake with its first release, in the leader, a follower and the Go client. The counts include
// Go's scheduler and Raft's heartbeats, so they are higher on a busy machine. One time.Now is two readings.
//
// It needs perf, and permission to use tracepoints:
//
//	go test ./integration/benchmarks -run - -bench HostCalls -benchtime 500x
//
// To measure release 0.10.0, copy hostcalls_bench_test.go, file_cluster_test.go and testdata/hostcalls from release 0.11.0 into its checkout.
func BenchmarkHostCalls(b *testing.B) {
	if out, err := exec.Command("perf", "stat", "-e", clockEvent, "true").CombinedOutput(); err != nil {
		b.Skipf("SKIPPED: perf cannot count system calls: %v\n%s", err, out)
	}
	programs := buildWithCountableClock(b)
	w := testcluster.New(b)
	leader, follower := startFileCluster(w, filepath.Join(programs, "clavigerd-sim"))
	command := exec.Command(filepath.Join(programs, "hostcalls"), leader.APIAddr)
	command.Dir = w.Dir
	app := startPipedProcess(b, command)
	processes := map[string]*os.Process{
		"leader":   w.Nodes[leader.Slot].Cmd.Process,
		"follower": w.Nodes[follower.Slot].Cmd.Process,
		"client":   command.Process,
	}
	for _, operation := range []string{"release", "connect"} {
		for _, clients := range []int{1, 16} {
			b.Run(fmt.Sprint(operation, "/", clients), func(b *testing.B) {
				perClient := (b.N + clients - 1) / clients
				app.exchangeLine(b, operation, clients, 1) // opens the channels, and fills the caches
				counters := map[string]*pipedProcess{}
				for role, p := range processes {
					counters[role] = startCounting(b, p)
				}
				app.exchangeLine(b, operation, clients, perClient)
				reportHostCalls(b, counters, float64(clients*perClient))
			})
		}
	}
}

// buildWithCountableClock builds a key node and a client that read the clock with system calls, and returns their directory.
func buildWithCountableClock(b *testing.B) string {
	dir := b.TempDir()
	added := map[string]string{"../../cmd/clavigerd-sim/countable_clock.go": "testdata/hostcalls/clock.go"}
	overlay, err := json.Marshal(map[string]any{"Replace": added})
	if err != nil {
		b.Fatal(err)
	}
	overlayFile := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(overlayFile, overlay, 0o600); err != nil {
		b.Fatal(err)
	}
	flags := []string{"-overlay", overlayFile, "-ldflags=-checklinkname=0"}
	for _, pkg := range []string{"../../cmd/clavigerd-sim", "./testdata/hostcalls"} {
		program := harness.Program{Package: pkg, Dir: ".", Flags: flags}
		if err := program.Build(filepath.Join(dir, filepath.Base(pkg))); err != nil {
			b.Fatal(err)
		}
	}
	return dir
}

// pipedProcess is a child process that prints one line for each line of input, and exits when its input is closed.
type pipedProcess struct {
	command *exec.Cmd
	input   io.WriteCloser
	output  *bufio.Scanner
	stderr  bytes.Buffer
}

func startPipedProcess(b *testing.B, command *exec.Cmd) *pipedProcess {
	input, err := command.StdinPipe()
	if err != nil {
		b.Fatal(err)
	}
	output, err := command.StdoutPipe()
	if err != nil {
		b.Fatal(err)
	}
	p := &pipedProcess{command: command, input: input, output: bufio.NewScanner(output)}
	command.Stderr = &p.stderr
	if err := command.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { p.closeAndWait() })
	return p
}

func (p *pipedProcess) exchangeLine(b *testing.B, words ...any) {
	fmt.Fprintln(p.input, words...)
	if !p.output.Scan() {
		b.Fatalf("%s exited without a response: %s", p.command, p.closeAndWait())
	}
}

// closeAndWait ends the process, and returns its standard error.
func (p *pipedProcess) closeAndWait() string {
	p.input.Close()
	_ = p.command.Wait() // the callers check the output instead
	return p.stderr.String()
}

// startCounting attaches perf to a process. perf counts for as long as its child runs, which is cat.
func startCounting(b *testing.B, p *os.Process) *pipedProcess {
	events := strings.Join([]string{anyCallEvent, clockEvent, fsyncEvent}, ",")
	perf := startPipedProcess(b, exec.Command("perf", "stat", "-x", ";", "-e", events, "-p", strconv.Itoa(p.Pid), "--", "cat"))
	perf.exchangeLine(b, "ready")
	return perf
}

func reportHostCalls(b *testing.B, counters map[string]*pipedProcess, operations float64) {
	for _, perf := range counters {
		perf.input.Close() // all stop counting at the same time
	}
	for role, perf := range counters {
		report := perf.closeAndWait()
		readings := parseEventCount(b, report, clockEvent)
		if readings == 0 {
			b.Fatalf("the %s reads the clock without a system call; adapt testdata/hostcalls/clock.go to this Go release", role)
		}
		b.ReportMetric(readings/operations, role+"-clock/op")
		b.ReportMetric((parseEventCount(b, report, anyCallEvent)-readings)/operations, role+"-syscalls/op")
		if role == "leader" {
			b.ReportMetric(parseEventCount(b, report, fsyncEvent)/operations, "leader-fsyncs/op")
		}
	}
	b.ReportMetric(0, "ns/op")
}

// parseEventCount finds an event in the output of perf stat, whose lines begin with "COUNT;UNIT;EVENT;".
func parseEventCount(b *testing.B, report, event string) float64 {
	for line := range strings.Lines(report) {
		number, _, found := strings.Cut(line, ";;"+event+";")
		count, err := strconv.ParseFloat(number, 64)
		if found && err == nil {
			return count
		}
	}
	b.Fatalf("perf has not counted %s:\n%s", event, report)
	return 0
}
