//go:build linux && amd64

package ego

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/testing/harness"
)

// launcherVariable makes the test binary act as the launcher, which sets up a guest's mounts, limits and seccomp filter, and then
// executes the guest's program. Its value is a launchPlan in JSON.
const launcherVariable = "CLAVIGER_EGO_INSIDE"

// launchPlan tells the launcher which program to run, and in which environment.
type launchPlan struct {
	Binary string
	Args   []string
	Env    []string
	Root   string            // an empty directory, to mount the root on
	Mounts map[string]string // the host's directory for each mount point in the enclave

	OpenFiles uint64 // the soft limit, as far as the hard limit allows
}

// exitLaunchFailed is the launcher's exit code if it cannot execute the guest's program.
const exitLaunchFailed = 77

// skipOrFail ends a test whose guest did not start. It skips if the system forbids private mounts or seccomp filters, as containers often
// do.
func skipOrFail(t testing.TB, err error, output string) {
	t.Helper()
	switch {
	case errors.Is(err, errNoListener), errors.Is(err, unix.EPERM), errors.Is(err, unix.ENOSPC):
		t.Skipf("SKIPPED: this system does not let a process have a root, a seccomp filter and a supervisor of its own: %v: %s", err, output)
	case err != nil:
		t.Fatalf("start the guest: %v\n%s", err, output)
	}
}

func TestMain(m *testing.M) {
	raw, inside := os.LookupEnv(launcherVariable)
	if !inside {
		os.Exit(harness.Run(m))
	}
	fmt.Fprintln(os.Stderr, execGuest(raw))
	os.Exit(exitLaunchFailed)
}

// execGuest replaces this process with the guest's program. It returns only if it fails.
func execGuest(raw string) error {
	runtime.LockOSThread() // the filter applies to one thread, which must also call execveat
	var p launchPlan
	if err := json.Unmarshal([]byte(raw), &p); err != nil {
		return err
	}
	binary, err := unix.Open(p.Binary, unix.O_PATH|unix.O_CLOEXEC, 0) // the new root will not have it
	if err != nil {
		return fmt.Errorf("%s: %w", p.Binary, err)
	}
	if err := changeRoot(p.Root, p.Mounts); err != nil {
		return fmt.Errorf("no private root: %w", err)
	}
	if err := limitOpenFiles(p.OpenFiles); err != nil {
		return err
	}
	signal.Ignore(unix.SIGPIPE) // as EGo's host does
	args, err := syscall.SlicePtrFromStrings(append([]string{"guest"}, p.Args...))
	if err != nil {
		return err
	}
	env, err := syscall.SlicePtrFromStrings(append(p.Env, heapVariable+"="+strings.Repeat("x", heapSize)))
	if err != nil {
		return err
	}
	if err := installFilter(guestSocket); err != nil {
		return err
	}
	// What this thread does from here on is answered by the supervisor.
	empty := []byte{0}
	_, _, errno := unix.RawSyscall6(unix.SYS_EXECVEAT, uintptr(binary), uintptr(unsafe.Pointer(&empty[0])),
		uintptr(unsafe.Pointer(&args[0])), uintptr(unsafe.Pointer(&env[0])), unix.AT_EMPTY_PATH, 0)
	return fmt.Errorf("execveat: %w", errno)
}

func limitOpenFiles(soft uint64) error {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	limit.Cur = min(soft, limit.Max)
	return unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
}

// changeRoot makes an empty file system in memory, with the declared mounts, the root of this process.
func changeRoot(root string, mounts map[string]string) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount("ego", root, "tmpfs", 0, "size=64m,mode=700"); err != nil {
		return err
	}
	for target, source := range mounts {
		at := filepath.Join(root, target)
		if err := os.MkdirAll(at, 0o700); err != nil {
			return err
		}
		if err := unix.Mount(source, at, "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("%s: %w", target, err)
		}
	}
	if err := unix.Chdir(root); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return err
	}
	return errors.Join(unix.Unmount(".", unix.MNT_DETACH), unix.Chdir("/"))
}

// guestSocket is the first of exec.Cmd's ExtraFiles.
const guestSocket = 3

// installFilter puts this thread under the seccomp filter, and sends the notification descriptor to the supervisor. A filtered call would
// block until the supervisor has that descriptor. So everything is allocated first, and Go's runtime makes no call between seccomp and
// sendmsg.
func installFilter(socket int) error {
	filter := buildFilter()
	prog := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	one, rights := []byte{0}, unix.UnixRights(0)
	content := unix.Iovec{Base: &one[0], Len: 1}
	message := unix.Msghdr{Iov: &content, Iovlen: 1, Control: &rights[0], Controllen: uint64(len(rights))}
	sent := (*int32)(unsafe.Pointer(&rights[unix.CmsgLen(0)]))
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("no_new_privs: %w", err)
	}
	fd, _, errno := unix.RawSyscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&prog)))
	if errno == 0 {
		*sent = int32(fd)
		_, _, errno = unix.RawSyscall(unix.SYS_SENDMSG, uintptr(socket), uintptr(unsafe.Pointer(&message)), 0)
	}
	runtime.KeepAlive(filter)
	if errno != 0 {
		return fmt.Errorf("no seccomp filter with a supervisor: %w", errno)
	}
	return nil
}

// buildFilter returns a BPF program that allows the calls that behave in EGo as on Linux, and sends all others to the supervisor.
// Frequent calls must be decided in the filter: the supervisor is slow, and Go may start another thread while one waits for it.
func buildFilter() []unix.SockFilter {
	const (
		load  = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		equal = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		ret   = unix.BPF_RET | unix.BPF_K
	)
	const number, architecture, firstArgument = 0, 4, 16 // offsets in struct seccomp_data
	notify := unix.SockFilter{Code: ret, K: unix.SECCOMP_RET_USER_NOTIF}
	p := []unix.SockFilter{
		{Code: load, K: architecture},
		{Code: equal, Jt: 1, K: unix.AUDIT_ARCH_X86_64},
		{Code: ret, K: unix.SECCOMP_RET_KILL_PROCESS},
	}
	for nr, c := range supportedCalls {
		if c.serve != nil && len(c.limits) == 0 {
			continue
		}
		var check []unix.SockFilter
		for _, l := range c.limits {
			check = append(check, unix.SockFilter{Code: load, K: uint32(firstArgument + 8*l.argument)})
			for i, v := range l.values {
				check = append(check, unix.SockFilter{Code: equal, Jt: uint8(len(l.values) - i), K: v}) // a match jumps to the next limit
			}
			check = append(check, notify)
		}
		check = append(check, unix.SockFilter{Code: ret, K: unix.SECCOMP_RET_ALLOW})
		p = append(p, unix.SockFilter{Code: load, K: number}, unix.SockFilter{Code: equal, Jf: uint8(len(check)), K: nr})
		p = append(p, check...)
	}
	return append(p, notify)
}
