//go:build linux && amd64

package ego

import (
	"maps"
	"slices"

	"golang.org/x/sys/unix"
)

// call describes how EGo's runtime handles one system call. If the arguments are within the limits, the host's kernel executes it.
type call struct {
	name   string
	limits []limit
	// serve handles the call in place of the kernel if an argument is outside the limits, or always if there are no limits. If serve is nil,
	// a call outside the limits is refused.
	serve func(*guest, arguments) answer
}

type arguments = [6]uint64

// limit lists the allowed values of an argument's low 32 bits, and the error that EGo returns for any other value.
type limit struct {
	argument int
	values   []uint32
	errno    unix.Errno
}

func (l limit) allowsArguments(a arguments) bool {
	return slices.Contains(l.values, uint32(a[l.argument]))
}

// answer is the result of a system call: a value, an error, or the decision to pass the call to the kernel.
type answer struct {
	value int64
	errno unix.Errno
	pass  bool
}

var pass = answer{pass: true}

// supportedCalls lists the system calls of EGo 1.11, grouped by the source file that dispatches them. EGo returns ENOSYS for all others.
// The sources are those of edgelessrt, and of openenclave ae8ea3c8 with edgelessrt's 3rdparty/openenclave/ert.patch.
var supportedCalls = mergeCalls(
	// edgelessrt, src/ert/libc/syscalls.c: the calls that the C library needs. Only enclave memory can be mapped (src/ert/libc/mman.c).
	calls{
		unix.SYS_FUTEX:           {name: "futex"},
		unix.SYS_SET_TID_ADDRESS: {name: "set_tid_address"},
		unix.SYS_MMAP:            {name: "mmap", limits: []limit{{4, []uint32{noDescriptor}, unix.ENOSYS}, {5, []uint32{0}, unix.ENOSYS}}},
		unix.SYS_MUNMAP:          {name: "munmap"},
		unix.SYS_MADVISE:         {name: "madvise"},
	},
	// edgelessrt, src/ertlibc/syscall.cpp. Installing a signal handler and making memory executable succeed, but have no effect.
	calls{
		unix.SYS_SCHED_YIELD:       {name: "sched_yield"},
		unix.SYS_CLOCK_GETTIME:     {name: "clock_gettime"},
		unix.SYS_CLOCK_GETRES:      {name: "clock_getres"},
		unix.SYS_GETTID:            {name: "gettid"},
		unix.SYS_READLINK:          {name: "readlink", serve: noLinks},
		unix.SYS_READLINKAT:        {name: "readlinkat", serve: noLinks},
		unix.SYS_PRLIMIT64:         {name: "prlimit64", serve: (*guest).servePrlimit},
		unix.SYS_GETRLIMIT:         {name: "getrlimit", serve: (*guest).serveGetrlimit},
		unix.SYS_SETRLIMIT:         {name: "setrlimit", serve: (*guest).serveSetrlimit},
		unix.SYS_STATFS:            {name: "statfs", serve: (*guest).serveStatfs},
		unix.SYS_FSTATFS:           {name: "fstatfs", serve: (*guest).serveStatfs},
		unix.SYS_EXIT_GROUP:        {name: "exit_group"},
		unix.SYS_FCHMODAT:          {name: "fchmodat", serve: ignoreCall},
		unix.SYS_SCHED_GETAFFINITY: {name: "sched_getaffinity"},
		unix.SYS_MPROTECT:          {name: "mprotect", limits: []limit{onlyValues(2, 0, unix.PROT_READ, unix.PROT_READ|unix.PROT_WRITE)}, serve: ignoreCall},
		unix.SYS_MLOCK:             {name: "mlock", serve: ignoreCall},
		unix.SYS_MLOCK2:            {name: "mlock2", serve: ignoreCall},
		unix.SYS_MUNLOCK:           {name: "munlock", serve: ignoreCall},
		unix.SYS_MLOCKALL:          {name: "mlockall", serve: ignoreCall},
		unix.SYS_MUNLOCKALL:        {name: "munlockall", serve: ignoreCall},
		unix.SYS_RT_SIGACTION:      {name: "rt_sigaction", serve: ignoreCall},
		unix.SYS_RT_SIGPROCMASK:    {name: "rt_sigprocmask"},
		unix.SYS_SIGALTSTACK:       {name: "sigaltstack"},

		sysRemoteReport: {name: "EGo's remote report", serve: (*guest).remoteReport},
		sysFreeReport:   {name: "EGo's free report", serve: (*guest).freeBuffer},
		sysSealKey:      {name: "EGo's seal key", serve: (*guest).sealKey},
		sysFreeSealKey:  {name: "EGo's free seal key", serve: (*guest).freeBuffer},
		sysResultText:   {name: "EGo's result text", serve: (*guest).resultText},
		sysLocalReport:  {name: "EGo's local report", serve: (*guest).localReport},
		sysVerify:       {name: "EGo's verification of evidence", serve: (*guest).verifyEvidence},
		sysFreeClaims:   {name: "EGo's free claims", serve: (*guest).freeBuffer},
	},
	// openenclave, syscall/syscall.c, after the changes of arguments in edgelessrt's src/ert/libc/syscalls.c. Its mount, umount2
	// and socketpair are not emulated, so the emulator refuses them.
	calls{
		unix.SYS_ACCEPT:          {name: "accept"},
		unix.SYS_ACCEPT4:         {name: "accept4"},
		unix.SYS_ACCESS:          {name: "access"},
		unix.SYS_BIND:            {name: "bind", serve: (*guest).serveBind},
		unix.SYS_CHDIR:           {name: "chdir"},
		unix.SYS_CLOCK_NANOSLEEP: {name: "clock_nanosleep"},
		unix.SYS_CLOSE:           {name: "close"},
		unix.SYS_CONNECT:         {name: "connect"},
		unix.SYS_CREAT:           {name: "creat"},
		unix.SYS_DUP:             {name: "dup"},
		unix.SYS_DUP2:            {name: "dup2"},
		unix.SYS_DUP3:            {name: "dup3", limits: []limit{onlyValues(2, 0)}},
		unix.SYS_EPOLL_CREATE:    {name: "epoll_create"},
		unix.SYS_EPOLL_CREATE1:   {name: "epoll_create1"},
		unix.SYS_EPOLL_CTL:       {name: "epoll_ctl"},
		unix.SYS_EPOLL_PWAIT:     {name: "epoll_pwait"},
		unix.SYS_EPOLL_WAIT:      {name: "epoll_wait"},
		unix.SYS_EVENTFD2:        {name: "eventfd2"},
		unix.SYS_FACCESSAT:       {name: "faccessat", limits: []limit{onlyWorkingDirectory(0)}}, // the kernel's has no flags
		unix.SYS_FCNTL:           {name: "fcntl", limits: []limit{onlyValues(1, unix.F_GETFD, unix.F_SETFD, unix.F_GETFL, unix.F_SETFL, unix.F_GETLK, unix.F_SETLK, unix.F_SETLKW)}},
		unix.SYS_FDATASYNC:       {name: "fdatasync", serve: (*guest).delaySync},
		unix.SYS_FLOCK:           {name: "flock"},
		unix.SYS_FSTAT:           {name: "fstat"},
		unix.SYS_FSYNC:           {name: "fsync", serve: (*guest).delaySync},
		unix.SYS_FTRUNCATE:       {name: "ftruncate"},
		unix.SYS_GETCWD:          {name: "getcwd"},
		unix.SYS_GETDENTS64:      {name: "getdents64"},
		unix.SYS_GETEGID:         {name: "getegid"},
		unix.SYS_GETEUID:         {name: "geteuid"},
		unix.SYS_GETGID:          {name: "getgid"},
		unix.SYS_GETGROUPS:       {name: "getgroups"},
		unix.SYS_GETPEERNAME:     {name: "getpeername"},
		unix.SYS_GETPGID:         {name: "getpgid"},
		unix.SYS_GETPGRP:         {name: "getpgrp"},
		unix.SYS_GETPID:          {name: "getpid"},
		unix.SYS_GETPPID:         {name: "getppid"},
		unix.SYS_GETRANDOM:       {name: "getrandom"},
		unix.SYS_GETSOCKNAME:     {name: "getsockname"},
		unix.SYS_GETSOCKOPT:      {name: "getsockopt"},
		unix.SYS_GETUID:          {name: "getuid"},
		unix.SYS_IOCTL:           {name: "ioctl", serve: noTerminal},
		unix.SYS_LINK:            {name: "link"},
		unix.SYS_LINKAT:          {name: "linkat", limits: []limit{onlyWorkingDirectory(0), onlyWorkingDirectory(2), onlyValues(4, 0)}},
		unix.SYS_LISTEN:          {name: "listen"},
		unix.SYS_LSEEK:           {name: "lseek"},
		unix.SYS_LSTAT:           {name: "lstat", serve: (*guest).serveLstat},
		unix.SYS_MKDIR:           {name: "mkdir"},
		unix.SYS_MKDIRAT:         {name: "mkdirat", limits: []limit{onlyWorkingDirectory(0)}},
		unix.SYS_NANOSLEEP:       {name: "nanosleep"},
		unix.SYS_NEWFSTATAT:      {name: "newfstatat", limits: []limit{onlyWorkingDirectory(0), onlyValues(3, 0)}, serve: (*guest).serveFstatat},
		unix.SYS_OPEN:            {name: "open"},
		unix.SYS_OPENAT:          {name: "openat", limits: []limit{onlyWorkingDirectory(0)}, serve: (*guest).openatBelow},
		unix.SYS_POLL:            {name: "poll"},
		unix.SYS_PPOLL:           {name: "ppoll", limits: []limit{onlyValues(3, 0)}},
		unix.SYS_PREAD64:         {name: "pread64"},
		unix.SYS_PSELECT6:        {name: "pselect6"},
		unix.SYS_PWRITE64:        {name: "pwrite64"},
		unix.SYS_READ:            {name: "read"},
		unix.SYS_READV:           {name: "readv"},
		unix.SYS_RECVFROM:        {name: "recvfrom"},
		unix.SYS_RECVMSG:         {name: "recvmsg"},
		unix.SYS_RENAME:          {name: "rename"},
		unix.SYS_RENAMEAT:        {name: "renameat", limits: []limit{onlyWorkingDirectory(0), onlyWorkingDirectory(2)}},
		unix.SYS_RMDIR:           {name: "rmdir"},
		unix.SYS_SELECT:          {name: "select"},
		unix.SYS_SENDMSG:         {name: "sendmsg"},
		unix.SYS_SENDTO:          {name: "sendto"},
		unix.SYS_SETSOCKOPT:      {name: "setsockopt"},
		unix.SYS_SHUTDOWN:        {name: "shutdown"},
		unix.SYS_SOCKET:          {name: "socket"},
		unix.SYS_STAT:            {name: "stat"},
		unix.SYS_TRUNCATE:        {name: "truncate"},
		unix.SYS_UNAME:           {name: "uname"},
		unix.SYS_UNLINK:          {name: "unlink"},
		unix.SYS_UNLINKAT:        {name: "unlinkat", limits: []limit{onlyValues(2, 0, unix.AT_REMOVEDIR)}}, // also relative: see openatBelow
		unix.SYS_WRITE:           {name: "write"},
		unix.SYS_WRITEV:          {name: "writev"},
	},
	// EGo lacks these calls, but stock Go and glibc cannot run without them. EGo's own Go does not need them, because it gets threads and
	// thread-local storage from EGo's runtime.
	calls{
		unix.SYS_BRK:             {name: "brk", serve: passToKernel}, // glibc's first call: see guest.attachToProcess
		unix.SYS_ARCH_PRCTL:      {name: "arch_prctl"},
		unix.SYS_SET_ROBUST_LIST: {name: "set_robust_list"},
		unix.SYS_RSEQ:            {name: "rseq"},
		unix.SYS_CLONE:           {name: "clone", serve: (*guest).newThread},
		unix.SYS_CLONE3:          {name: "clone3", serve: notImplemented}, // glibc falls back to clone
		unix.SYS_PRCTL:           {name: "prctl", serve: notImplemented},  // Go uses it to name memory mappings
		unix.SYS_RT_SIGRETURN:    {name: "rt_sigreturn"},                  // the launcher may still get a signal
		unix.SYS_RESTART_SYSCALL: {name: "restart_syscall"},               // the kernel's own, after a process was stopped
		unix.SYS_EXIT:            {name: "exit", serve: (*guest).endThread},
	},
)

type calls map[uint32]call

func mergeCalls(tables ...calls) calls {
	all := calls{}
	for _, t := range tables {
		maps.Copy(all, t)
	}
	return all
}

// unsupportedCallNames gives reports the names of calls that EGo lacks. It need not be complete.
var unsupportedCallNames = map[uint32]string{
	unix.SYS_FCHMOD: "fchmod", unix.SYS_CHMOD: "chmod", unix.SYS_FCHMODAT2: "fchmodat2", unix.SYS_FCHOWN: "fchown", unix.SYS_FCHOWNAT: "fchownat",
	unix.SYS_UTIMENSAT: "utimensat", unix.SYS_FALLOCATE: "fallocate", unix.SYS_SYNC_FILE_RANGE: "sync_file_range", unix.SYS_STATX: "statx",
	unix.SYS_PIPE: "pipe", unix.SYS_PIPE2: "pipe2", unix.SYS_SOCKETPAIR: "socketpair", unix.SYS_SYMLINKAT: "symlinkat", unix.SYS_RENAMEAT2: "renameat2",
	unix.SYS_COPY_FILE_RANGE: "copy_file_range", unix.SYS_SENDFILE: "sendfile", unix.SYS_SPLICE: "splice", unix.SYS_PREADV: "preadv", unix.SYS_PWRITEV: "pwritev",
	unix.SYS_KILL: "kill", unix.SYS_TGKILL: "tgkill", unix.SYS_FORK: "fork", unix.SYS_VFORK: "vfork", unix.SYS_EXECVE: "execve",
	unix.SYS_EXECVEAT: "execveat", unix.SYS_WAIT4: "wait4", unix.SYS_WAITID: "waitid", unix.SYS_FACCESSAT2: "faccessat2",
	unix.SYS_OPENAT2: "openat2", unix.SYS_MREMAP: "mremap", unix.SYS_MINCORE: "mincore", unix.SYS_MSYNC: "msync", unix.SYS_PIDFD_OPEN: "pidfd_open",
	unix.SYS_GETRUSAGE: "getrusage", unix.SYS_SYSINFO: "sysinfo", unix.SYS_TIMER_CREATE: "timer_create", unix.SYS_INOTIFY_INIT1: "inotify_init1",
	unix.SYS_MOUNT: "mount", unix.SYS_UMOUNT2: "umount2", unix.SYS_PIDFD_SEND_SIGNAL: "pidfd_send_signal", unix.SYS_GETCPU: "getcpu",
}

// onlyWorkingDirectory requires a directory argument to be AT_FDCWD, so that a path cannot be relative to an open directory.
func onlyWorkingDirectory(argument int) limit {
	here := int32(unix.AT_FDCWD)
	return limit{argument, []uint32{uint32(here)}, unix.EBADF}
}

// onlyValues requires an argument, usually flags, to have one of the values.
func onlyValues(argument int, values ...uint32) limit { return limit{argument, values, unix.EINVAL} }

// noDescriptor is the file descriptor -1, which mmap takes for anonymous memory.
const noDescriptor = 1<<32 - 1

func passToKernel(*guest, arguments) answer   { return pass }
func ignoreCall(*guest, arguments) answer     { return answer{} }
func noLinks(*guest, arguments) answer        { return answer{errno: unix.EINVAL} }
func noTerminal(*guest, arguments) answer     { return answer{errno: unix.ENOTTY} }
func notImplemented(*guest, arguments) answer { return answer{errno: unix.ENOSYS} }
