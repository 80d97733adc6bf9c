//go:build linux && amd64

package ego

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/enclave/sim"
)

// maxThreads is the 32 threads that 'ego sign' gives an enclave, minus the two that EGo reserves (_set_concurrency_limits in EGo's
// src/enc.cpp). At that limit, EGo's Go queues further work. Stock Go cannot, so the emulator kills a guest that needs another thread.
const maxThreads = 30

// guest is a process that runs under this package's emulation of EGo's runtime. A seccomp filter sends its system calls to a supervisor
// in the test process, which answers them as EGo would.
type guest struct {
	cmd      *exec.Cmd
	host     host
	listener int // the descriptor for seccomp notifications
	done     chan struct{}

	begun  bool // the guest's program has replaced the launcher
	memory *memory

	mu                   sync.Mutex
	threads, peakThreads int
	refused              map[refusal]int
	pretended            map[uint64]unix.Rlimit // the limits that getrlimit reports to the guest, by resource
	fault                error                  // an error of the emulator, or its reason for killing the guest
	clockErr             error                  // why the emulator could not make the guest's clock coarse
}

// host describes the machine on which an enclave runs.
type host struct {
	program   string            // the binary to run; empty means egoguest
	enclave   *sim.Enclave      // the guest's identity on the simulator; nil means EGo's simulation mode
	mounts    map[string]string // the host's directory for each mount point in the enclave
	syncDelay time.Duration     // how long fsync blocks the guest's thread
	openFiles uint64            // the soft limit with which the host starts the enclave; zero: that of the guide

	environment []string // variables that the host adds; they take precedence over the declared ones
}

// guideOpenFiles returns the limit of the systemd unit in the SGX guide.
func guideOpenFiles(t testing.TB) uint64 {
	t.Helper()
	const unit = "deploy/ego/clavigerd/clavigerd.service"
	setting := regexp.MustCompile(`(?m)^LimitNOFILE=(\d+)$`).FindStringSubmatch(readSource(t, unit))
	if setting == nil {
		t.Fatal(unit + " no longer raises the limit on open files, which a program in EGo cannot do itself")
	}
	limit, err := strconv.ParseUint(setting[1], 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return limit
}

// refusal is a system call that EGo refuses, with the error that it returns.
type refusal struct {
	call  string
	errno unix.Errno
}

func (r refusal) String() string { return r.call + ": " + unix.ErrnoName(r.errno) }

// environment stands for the variables that an enclave's configuration declares. EGo's Go does not preempt goroutines with signals, and
// GOMAXPROCS has the value that EGo sets on a large host.
var environment = []string{"GODEBUG=asyncpreemptoff=1", "GOMAXPROCS=28"}

// launchGuest starts a guest. Its standard output and error are those of cmd, whose path and arguments are the guest's.
func launchGuest(t testing.TB, cmd *exec.Cmd, h host) (*guest, error) {
	t.Helper()
	p := launchPlan{Binary: cmd.Path, Args: cmd.Args[1:], Env: slices.Concat(h.environment, environment), Root: t.TempDir(), Mounts: h.mounts, OpenFiles: cmp.Or(h.openFiles, guideOpenFiles(t))}
	raw, err := json.Marshal(p)
	if err != nil {
		return nil, err
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer ours.Close()
	cmd.Path = "/proc/self/exe"
	cmd.Args = []string{"guest"}
	cmd.Env = append(environment, launcherVariable+"="+string(raw))
	cmd.ExtraFiles = []*os.File{theirs}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL} // a guest without a supervisor would hang
	if uid := os.Getuid(); uid != 0 {
		cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{HostID: uid, Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	if err := errors.Join(cmd.Start(), theirs.Close()); err != nil {
		return nil, err
	}
	g := &guest{cmd: cmd, host: h, done: make(chan struct{}), threads: 1, peakThreads: 1, refused: map[refusal]int{}, pretended: initialLimits()}
	if g.listener, err = receiveListener(ours); err != nil {
		_ = cmd.Wait() // the launcher has printed the reason
		return nil, err
	}
	go g.superviseCalls()
	return g, nil
}

func socketPair() (ours, theirs *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, err
	}
	return os.NewFile(uintptr(fds[0]), "supervisor"), os.NewFile(uintptr(fds[1]), "guest"), nil
}

var errNoListener = errors.New("the guest has not put itself under a filter")

// receiveListener waits for the launcher to send the descriptor for seccomp notifications.
func receiveListener(socket *os.File) (int, error) {
	one, rights := make([]byte, 1), make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := unix.Recvmsg(int(socket.Fd()), one, rights, unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return 0, err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) != 1 {
		return 0, errNoListener
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil || len(fds) != 1 {
		return 0, errNoListener
	}
	return fds[0], nil
}

// The kernel's struct seccomp_notif and seccomp_notif_resp.
type (
	notification struct {
		id         uint64
		pid, flags uint32
		number     uint32
		arch       uint32
		pointer    uint64
		arguments  arguments
	}
	response struct {
		id    uint64
		value int64
		errno int32
		flags uint32
	}
)

// superviseCalls answers the guest's system calls until it ends.
func (g *guest) superviseCalls() {
	var slow sync.WaitGroup
	defer func() {
		slow.Wait()
		if g.memory != nil {
			_ = g.memory.file.Close()
		}
		_ = unix.Close(g.listener)
		close(g.done)
	}()
	for {
		waiting := []unix.PollFd{{Fd: int32(g.listener), Events: unix.POLLIN}}
		if _, err := unix.Poll(waiting, -1); errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil {
			g.killWithFault(err)
			return
		}
		if waiting[0].Revents&unix.POLLIN == 0 {
			return // the guest has ended
		}
		var n notification
		if err := g.ioctlListener(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n)); errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EINTR) {
			continue // the calling thread has been killed
		} else if err != nil {
			g.killWithFault(err)
			return
		}
		switch n.number {
		case sysRemoteReport, unix.SYS_FSYNC, unix.SYS_FDATASYNC: // these are slow, and must not block other calls
			slow.Go(func() { g.sendResponse(&n) })
		default:
			g.sendResponse(&n)
		}
	}
}

func (g *guest) sendResponse(n *notification) {
	a := g.emulateCall(n)
	r := response{id: n.id, value: a.value, errno: -int32(a.errno)}
	if a.pass {
		r.flags = unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE
	}
	if err := g.ioctlListener(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r)); err != nil && !errors.Is(err, unix.ENOENT) {
		g.killWithFault(err) // ENOENT only means that the calling thread has been killed
	}
}

func (g *guest) ioctlListener(request uintptr, argument unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(g.listener), request, uintptr(argument)); errno != 0 {
		return errno
	}
	return nil
}

// emulateCall returns EGo's answer to a system call.
func (g *guest) emulateCall(n *notification) answer {
	if !g.begun {
		// Calls come from the launcher until execveat has replaced it. The first call of the guest's program is brk.
		if n.number != unix.SYS_BRK {
			return pass
		}
		if err := g.attachToProcess(n); err != nil {
			g.killWithFault(err)
		}
	}
	c, known := supportedCalls[n.number]
	if !known {
		c.name = unsupportedCallNames[n.number]
		if c.name == "" {
			c.name = fmt.Sprintf("system call %d", n.number)
		}
		return g.refuseCall(c.name, unix.ENOSYS)
	}
	if c.serve != nil {
		return c.serve(g, n.arguments)
	}
	for _, l := range c.limits {
		if !l.allowsArguments(n.arguments) {
			return g.refuseCall(c.name, l.errno)
		}
	}
	return pass // all arguments are within the limits
}

// attachToProcess opens the guest's memory and patches its clock. It runs at the guest's first system call.
func (g *guest) attachToProcess(n *notification) (err error) {
	g.begun = true
	if g.memory, err = openMemory(n.pid); err != nil {
		return err
	}
	if err := g.memory.makeClockCoarse(n.pid); err != nil {
		g.mu.Lock()
		g.clockErr = err
		g.mu.Unlock()
	}
	id := n.id // if the notification is still valid, the PID has not been reused
	return g.ioctlListener(unix.SECCOMP_IOCTL_NOTIF_ID_VALID, unsafe.Pointer(&id))
}

func (g *guest) refuseCall(name string, errno unix.Errno) answer {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refused[refusal{name, errno}]++
	return answer{errno: errno}
}

// newThread counts a new thread, and kills the guest if that exceeds maxThreads. It refuses new processes.
func (g *guest) newThread(a arguments) answer {
	if a[0]&unix.CLONE_THREAD == 0 {
		return g.refuseCall("clone of a process", unix.ENOSYS)
	}
	g.mu.Lock()
	g.threads++
	threads := g.threads
	g.peakThreads = max(g.peakThreads, threads)
	g.mu.Unlock()
	if threads > maxThreads {
		g.killWithFault(fmt.Errorf("%w: it needs thread %d, and EGo has %d", errThreads, threads, maxThreads))
	}
	return pass
}

var errThreads = errors.New("out of threads")

// delaySync simulates a slow disk.
func (g *guest) delaySync(arguments) answer {
	time.Sleep(g.host.syncDelay)
	return pass
}

func (g *guest) endThread(arguments) answer {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.threads--
	return pass
}

// killWithFault kills the guest. Only the first fault is recorded.
func (g *guest) killWithFault(fault error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.fault == nil {
		g.fault = fault
	}
	_ = g.cmd.Process.Kill() // it may have ended
}

// result is what the supervisor has recorded about a guest that has ended.
type result struct {
	threads  int // the peak number
	refused  map[refusal]int
	fault    error
	clockErr error // see guest.clockErr
}

func (g *guest) awaitResult() result {
	<-g.done
	g.mu.Lock()
	defer g.mu.Unlock()
	return result{g.peakThreads, maps.Clone(g.refused), g.fault, g.clockErr}
}

// formatRefusals returns one line for each refused call, with its count.
func formatRefusals(refused map[refusal]int) string {
	var lines []string
	for r, n := range refused {
		lines = append(lines, fmt.Sprintf("%s, %d times", r, n))
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
