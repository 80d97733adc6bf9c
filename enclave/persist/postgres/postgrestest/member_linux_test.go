package postgrestest

import (
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// In a container, root lacks CAP_SYS_PTRACE. It must still find the processes of a member, or they would outlast the test.
func TestProcessesAreFoundInAContainer(t *testing.T) {
	s := create(t, nil)
	defer s.remove(t)
	server := s.tool("sleep", "600")
	s.process = s.spawn(t, server)
	defer s.end(t, unix.SIGKILL)
	program, err := filepath.EvalSymlinks(server.Path)
	if err != nil {
		t.Fatal(err)
	}
	s.programs = filepath.Dir(program)
	found := make(chan []int, 1)
	go func() {
		defer close(found)
		runtime.LockOSThread() // capabilities belong to the thread, which ends with this goroutine
		header, sets := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, [2]unix.CapUserData{}
		err := unix.Capget(&header, &sets[0])
		if err == nil {
			sets[0].Effective &^= 1 << unix.CAP_SYS_PTRACE
			err = unix.Capset(&header, &sets[0])
		}
		if err != nil {
			t.Logf("this thread keeps its capabilities: %v", err)
		}
		found <- (&Member{files: s}).processes()
	}()
	if pids := <-found; !slices.Contains(pids, s.process.Pid) {
		t.Errorf("the server is process %d, and %v are found", s.process.Pid, pids)
	}
}
