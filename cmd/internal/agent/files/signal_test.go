//go:build linux

package files

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// startChild starts a process that waits, and writes its pid file.
func startChild(t *testing.T, pidFile string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), "sleep", "60")
	agenttest.Must(0, cmd.Start())(t)
	t.Cleanup(func() { cmd.Wait() })
	agenttest.Must(0, os.WriteFile(pidFile, fmt.Appendf(nil, " %d\r\nmore lines\n", cmd.Process.Pid), 0o644))(t)
	return cmd
}

func endedBy(cmd *exec.Cmd) syscall.Signal {
	_ = cmd.Wait()
	return cmd.ProcessState.Sys().(syscall.WaitStatus).Signal()
}

func TestSignalAtAChange(t *testing.T) {
	testtier.Long(t)
	w, file := newFixture(t), t.TempDir()+"/pid"
	w.Change(func(s *state) { s.Lifetime = 2 * time.Second })
	running := startChild(t, file)
	w.startAgent("--files-signal", "usr1:"+file)
	if got := endedBy(running); got != syscall.SIGUSR1 {
		t.Errorf("a program with the files of an earlier agent got %v; want SIGUSR1", got)
	}
	if got := endedBy(startChild(t, file)); got != syscall.SIGUSR1 || w.Change(nil).Issued < 2 {
		t.Errorf("the next program got %v, with %d certificates; want SIGUSR1 after at least 2", got, w.Change(nil).Issued)
	}
}

func TestNoSignalToAnotherProcess(t *testing.T) {
	testtier.Long(t)
	p := &program{signal: syscall.SIGUSR1, pidFilePath: t.TempDir() + "/pid"}
	s := &signaller{programs: []*program{p}, log: slog.New(slog.DiscardHandler)}
	other, earlier := startChild(t, p.pidFilePath), time.Now().Add(-time.Minute)
	agenttest.Must(0, os.Chtimes(p.pidFilePath, earlier, earlier))(t)
	s.signalRunningPrograms()
	wantRefusal(t, "the id in an old pid file belongs to a new process", p.problem, "started after the pid file")
	other.Process.Kill()
	if endedBy(other) != syscall.SIGKILL {
		t.Error("the unrelated process received the agent's signal")
	}

	held := startChild(t, p.pidFilePath)
	p.refreshProcess()
	held.Process.Kill()
	endedBy(held)
	p.refreshProcess()
	if p.process.WithHandle(func(uintptr) {}) != nil || !errors.Is(p.process.Signal(syscall.Signal(0)), os.ErrProcessDone) {
		t.Error("the agent does not hold the process that has ended by a pidfd")
	}
}

// Linux gives no pidfd for a thread. The owner of the pid file could end the thread, and wait until root's process has its id.
func TestNoSignalToTheIDOfAThread(t *testing.T) {
	for _, thread := range agenttest.Must(os.ReadDir("/proc/self/task"))(t) {
		if thread.Name() != fmt.Sprint(os.Getpid()) {
			p := &program{pidFilePath: t.TempDir() + "/pid"}
			agenttest.Must(0, os.WriteFile(p.pidFilePath, []byte(thread.Name()), 0o644))(t)
			p.refreshProcess()
			wantRefusal(t, "the pid file names a thread", p.problem, "cannot open a pidfd")
			return
		}
	}
	t.Fatal("the test has one thread")
}

// Signals still arrive after the clock steps forward, which makes a pid file seem older than its process. A test cannot step the
// clock, so it backdates the file.
func TestSignalsOutlastAStepOfTheClock(t *testing.T) {
	testtier.Long(t)
	dir := t.TempDir()
	running := startChild(t, dir+"/pid")
	first := &program{pidFilePath: dir + "/pid", recordFile: dir + "/record"}
	first.refreshProcess()
	step := time.Unix(0, first.file.modTime).Add(-time.Minute)
	agenttest.Must(0, os.Chtimes(first.pidFilePath, step, step))(t)
	restart := func() *program {
		p := &program{signal: syscall.SIGUSR1, pidFilePath: first.pidFilePath, recordFile: first.recordFile}
		(&signaller{programs: []*program{p}, log: slog.New(slog.DiscardHandler)}).signalRunningPrograms()
		return p
	}
	wantRefusal(t, "the record is of another pid file", restart().problem, "started after the pid file")

	record := strings.Replace(string(agenttest.Must(os.ReadFile(first.recordFile))(t)), fmt.Sprint(first.file.modTime), fmt.Sprint(step.UnixNano()), 1)
	agenttest.Must(0, os.WriteFile(first.recordFile, []byte(record), 0o600))(t)
	if p := restart(); p.problem != nil || endedBy(running) != syscall.SIGUSR1 {
		t.Errorf("the next agent gave no signal: %v", p.problem)
	}
}
