package postgrestest

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
)

// place returns the parent directory for servers. It prefers a file system in memory with enough space, to avoid disk latency.
func place() string {
	const shm, plenty = "/dev/shm", 1 << 30
	var fs syscall.Statfs_t
	if syscall.Statfs(shm, &fs) == nil && fs.Bavail*uint64(fs.Bsize) >= plenty && syscall.Access(shm, 2) == nil {
		return shm
	}
	return ""
}

// asUser returns attributes with which a program runs as an ordinary user, who then owns dir, and ends with this process.
func asUser(t testing.TB, dir string) *syscall.SysProcAttr {
	t.Helper()
	attributes := &syscall.SysProcAttr{Pdeathsig: syscall.SIGQUIT}
	if os.Getuid() != 0 {
		return attributes
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		u, err = user.Lookup("nobody")
	}
	if err != nil {
		t.Skip("SKIPPED: PostgreSQL does not run as root, and there is neither a user postgres nor nobody")
	}
	uid, _ := strconv.ParseUint(u.Uid, 10, 32)
	gid, _ := strconv.ParseUint(u.Gid, 10, 32)
	if err := os.Chown(dir, int(uid), int(gid)); err != nil {
		t.Fatal(err)
	}
	attributes.Credential = &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
	return attributes
}

// politely returns the attributes for a program that must stop others when the tests are killed: it gets SIGTERM then.
func politely(as *syscall.SysProcAttr) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Credential: as.Credential, Pdeathsig: syscall.SIGTERM}
}

// readAs lets this goroutine use files as the user of a server, until undo is called. Root in a container lacks CAP_SYS_PTRACE, and /proc then
// hides from it where the processes of other users work.
func readAs(as *syscall.SysProcAttr) (undo func()) {
	if as.Credential == nil {
		return func() {}
	}
	runtime.LockOSThread()
	become := func(uid, gid int) { _, _ = syscall.Setfsgid(gid), syscall.Setfsuid(uid) } // they report no failure
	become(int(as.Credential.Uid), int(as.Credential.Gid))
	return func() {
		become(os.Geteuid(), os.Getegid())
		runtime.UnlockOSThread()
	}
}

// Small returns the URL of a new database with only a few megabytes of disk. That needs a separate file system, so the test is
// skipped unless it runs as root.
func (s *Server) Small(t testing.TB, megabytes int) string {
	t.Helper()
	if s.as.Credential == nil {
		t.Skip("SKIPPED: only root can make a small disk")
	}
	dir := filepath.Join(s.Dir, "small")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	options := fmt.Sprintf("size=%dm,mode=700,uid=%d,gid=%d", megabytes, s.as.Credential.Uid, s.as.Credential.Gid)
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, options); err != nil {
		t.Skipf("SKIPPED: no small disk can be made here: %v", err)
	}
	t.Cleanup(func() {
		s.Exec(t, "drop database small with (force)")
		s.Exec(t, "drop tablespace small")
		// The drop does not wait until the terminated backends have exited, so they may still have files open.
		if err := syscall.Unmount(dir, syscall.MNT_DETACH); err != nil {
			t.Error(err)
		}
		_ = os.Remove(dir)
	})
	s.Exec(t, "create tablespace small location '"+dir+"'")
	s.Exec(t, "create database small owner "+Role+" tablespace small")
	// PostgreSQL 15 creates the files of a database with holes, and keeps their content in its buffers. Write it while there is room.
	s.Exec(t, "checkpoint")
	return s.url(Role, "small", port)
}
