//go:build unix

package postgrestest

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"
)

// Boot starts Patroni on a machine that is off. Patroni decides whether PostgreSQL runs there, and in which role.
func (m *Member) Boot(t testing.TB) {
	t.Helper()
	m.patroni = m.files.spawn(t, m.files.tool("patroni", m.file()))
}

// Kill ends Patroni and PostgreSQL at the same moment, with kill -9. Connections to them are refused from then on.
func (m *Member) Kill(t testing.TB) { t.Helper(); m.end(t, syscall.SIGKILL) }

// Freeze suspends Patroni and PostgreSQL until thaw is called. Clients get no response, as from a machine without power. A resumed
// primary keeps acting as the primary until its Patroni notices that it was replaced.
func (m *Member) Freeze() (thaw func()) {
	pids := m.stop()
	return func() { signal(pids, syscall.SIGCONT) }
}

// end kills Patroni, sends a signal to the other processes of the machine, and waits until they are gone.
func (m *Member) end(t testing.TB, with syscall.Signal) {
	t.Helper()
	if m.patroni == nil {
		return
	}
	pids := m.stop()
	m.patroni.end(t, m.files, syscall.SIGKILL)
	m.patroni = nil
	signal(pids, with)
	signal(pids, syscall.SIGCONT)
	again := time.NewTicker(20 * time.Millisecond)
	defer again.Stop()
	for limit := time.Now().Add(waitTimeout); len(m.processes()) > 0; <-again.C {
		if time.Now().After(limit) {
			t.Fatalf("processes %v of %s do not end", m.processes(), m.Name)
		}
	}
	// Remove the lock files that kill -9 leaves. Their process id may belong to a zombie or to another process, unlike after a reboot.
	locks, _ := filepath.Glob(filepath.Join(m.files.Dir, ".s.PGSQL.*.lock")) // fails for bad patterns only
	for _, name := range append(locks, filepath.Join(m.files.data(), "postmaster.pid")) {
		_ = os.Remove(name) // after other signals it is gone
	}
}

// stop stops all processes of the machine, also those that are started meanwhile, and returns them.
func (m *Member) stop() (stopped []int) {
	for {
		more := slices.DeleteFunc(m.processes(), func(pid int) bool { return slices.Contains(stopped, pid) })
		if len(more) == 0 {
			return stopped
		}
		signal(more, syscall.SIGSTOP)
		stopped = append(stopped, more...)
	}
}

func signal(pids []int, s syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, s) // it may have ended
	}
}

// processes returns Patroni and the processes that it has started. Patroni detaches PostgreSQL, so the parent and the process group
// do not identify them. They are found by their working directory and program instead.
func (m *Member) processes() (pids []int) {
	dir, _ := filepath.EvalSymlinks(m.files.Dir)
	all, _ := filepath.Glob("/proc/[0-9]*") // fails for bad patterns only
	defer readAs(m.files.as)()
	for _, proc := range all {
		if at, err := os.Readlink(proc + "/cwd"); err != nil || dir == "" || !strings.HasPrefix(at+"/", dir+"/") {
			continue
		}
		program, _ := os.Readlink(proc + "/exe")
		if filepath.Dir(program) == m.files.programs || strings.HasPrefix(filepath.Base(program), "python") {
			pid, _ := strconv.Atoi(filepath.Base(proc))
			pids = append(pids, pid)
		}
	}
	return pids
}
