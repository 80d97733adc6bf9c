package agenttest

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// Nobody is a user and a group without rights.
const Nobody = 65534

// AsNobody calls f on a thread of the user Nobody, who is in the given groups too. The thread ends afterwards.
func AsNobody(t testing.TB, groups []int, f func()) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can be another user")
	}
	done := make(chan error)
	go onOwnThread(func() {
		err := unix.Setgroups(groups) // unlike package syscall, these calls change one thread
		for _, call := range []uintptr{unix.SYS_SETRESGID, unix.SYS_SETRESUID} {
			if _, _, errno := unix.RawSyscall(call, Nobody, Nobody, Nobody); errno != 0 {
				err = errno
			}
		}
		if err == nil {
			f()
		}
		done <- err
	})
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// onOwnThread avoids the main thread, which never ends, and whose user /proc shows for the process.
func onOwnThread(f func()) {
	if runtime.LockOSThread(); unix.Gettid() != os.Getpid() {
		f()
		return
	}
	defer runtime.UnlockOSThread()
	done := make(chan struct{})
	go onOwnThread(func() { f(); close(done) })
	<-done
}

// Memory returns a directory in memory that all users can enter.
func Memory(t testing.TB) string {
	dir := Must(os.MkdirTemp("/dev/shm", "claviger-test-"))(t)
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir
}
