//go:build linux

package files

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/internal/lazyregexp"
)

const (
	clockTick = 10 * time.Millisecond // the unit of times in /proc
	timeSlack = 5 * clockTick         // allows for the coarse timestamps of files and processes
	forkTime  = 2 * time.Second       // how long a daemon may take between reading its files and forking the process in its pid file
)

var realUser = lazyregexp.New(`(?m)^Uid:\s+(\d+)`)

// program is the process that a pid file names.
//
// The agent checks the pid file every second. While the file stays the same, the agent refers to the process by a pidfd, so a
// later process that reuses the ID gets no signal. When the agent first sees the file, the process must be older than the file.
// That is the only check that needs the wall clock, which NTP can step forward. So the agent records which process has passed
// the check, and a restarted agent trusts that record.
type program struct {
	signal      syscall.Signal
	pidFilePath string
	recordFile  string // records which process has passed the age check; only the agent's user can write it

	file      pidFile // as of the last check
	process   *os.Process
	started   time.Duration // the start of process, as time since boot
	lookupErr error         // why process is nil; valid until the pid file changes
	problem   error         // lookupErr, or why the pid file cannot be read

	pendingChangeAt time.Duration // the time since boot of a change that has not been signalled yet, or 0
	reported        bool          // the failure to signal that change has been logged
}

// pidFile is the content and the identity of a pid file.
type pidFile struct {
	pid     int
	owner   uint32
	modTime int64 // in nanoseconds since the Unix epoch
}

func parsePrograms(flags []string) (programs []*program, err error) {
	for _, flag := range flags {
		name, file, _ := strings.Cut(flag, ":")
		signal := unix.SignalNum("SIG" + strings.TrimPrefix(strings.ToUpper(name), "SIG"))
		if signal == 0 || file == "" {
			return nil, fmt.Errorf("--files-signal %s: write the name of a signal and a pid file, as in HUP:/run/nginx.pid", flag)
		}
		programs = append(programs, &program{signal: signal, pidFilePath: file})
	}
	return programs, nil
}

// signaller signals programs when files have changed. Changes in quick succession result in one signal.
type signaller struct {
	programs []*program
	log      *slog.Logger
	changes  chan struct{}
}

func (s *signaller) notifyChange() {
	select {
	case s.changes <- struct{}{}:
	default:
	}
}

// signalRunningPrograms signals the programs that were started before this agent. They have loaded a previous agent's files.
func (s *signaller) signalRunningPrograms() {
	for _, p := range s.programs {
		p.refreshProcess()
		if !errors.Is(p.problem, fs.ErrNotExist) {
			p.pendingChangeAt = sinceBoot()
			s.sendPendingSignal(p)
			p.pendingChangeAt = 0 // try only once: a program that starts later reads the new files
		}
	}
}

func (s *signaller) run(ctx context.Context) error {
	for len(s.programs) > 0 { // without programs there is nothing to do; otherwise the loop runs until ctx ends
		var changedAt time.Duration
		select {
		case <-ctx.Done():
			return nil
		case <-s.changes:
			changedAt = sinceBoot()
		case <-time.After(checkInterval):
		}
		for _, p := range s.programs {
			p.refreshProcess()
			if changedAt != 0 {
				p.pendingChangeAt = changedAt
				p.reported = false
			}
			s.sendPendingSignal(p)
		}
	}
	return nil
}

// sendPendingSignal signals a program if a change is pending. If there is no process, the change stays pending, because a
// starting program may have read the old files, but not yet written its pid file.
func (s *signaller) sendPendingSignal(p *program) {
	if p.pendingChangeAt == 0 {
		return
	}
	err := s.signalIfOutdated(p)
	if err == nil {
		p.pendingChangeAt = 0
		return
	}
	if !p.reported {
		p.reported = true
		s.log.Warn("--files: files have changed, but a program could not be signalled", "pid_file", p.pidFilePath, "error", err)
	}
}

// signalIfOutdated signals a program, unless it started so long after the pending change that it has read the new files.
func (s *signaller) signalIfOutdated(p *program) error {
	if p.problem != nil {
		return p.problem
	}
	if p.started > p.pendingChangeAt+forkTime {
		return nil
	}
	if err := p.process.Signal(p.signal); err != nil {
		return err
	}
	s.log.Info("--files: a program was signalled", "signal", unix.SignalName(p.signal), "pid", p.file.pid)
	return nil
}

// refreshProcess reads the pid file, and looks the process up again if the file has changed.
func (p *program) refreshProcess() {
	file, err := readPIDFile(p.pidFilePath)
	if err != nil {
		p.problem = err
		return
	}
	if file != p.file {
		if p.process != nil {
			p.process.Release()
		}
		p.file = file
		p.process, p.started, p.lookupErr = p.findProcess()
	}
	p.problem = p.lookupErr
}

func readPIDFile(name string) (pidFile, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, unix.ELOOP) {
		return pidFile{}, errors.New("the pid file is a link")
	}
	if err != nil {
		return pidFile{}, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return pidFile{}, err
	}
	stat := info.Sys().(*syscall.Stat_t)
	if !info.Mode().IsRegular() || info.Mode()&0o022 != 0 || stat.Nlink > 1 {
		return pidFile{}, errors.New("the pid file must be a regular file with one name, which only its owner can write")
	}
	text, err := io.ReadAll(io.LimitReader(f, 64))
	line, _, _ := strings.Cut(string(text), "\n")                       // PostgreSQL writes more lines
	pid, parseErr := strconv.ParseUint(strings.TrimSpace(line), 10, 31) // 31 bits, because a process ID is a positive int32
	if err != nil || parseErr != nil || pid == 0 {
		return pidFile{}, errors.New("the pid file does not begin with a process id")
	}
	return pidFile{pid: int(pid), owner: stat.Uid, modTime: info.ModTime().UnixNano()}, nil
}

// findProcess returns the process that wrote the pid file, and its start as time since boot.
func (p *program) findProcess() (*os.Process, time.Duration, error) {
	// Open the pidfd before reading /proc. If the ID is reused in between, the pidfd refers to the dead process, and nobody
	// receives the signal.
	process, err := os.FindProcess(p.file.pid)
	if err != nil {
		return nil, 0, err
	}
	started, err := p.verifyProcess(process)
	if err != nil {
		process.Release()
		return nil, 0, err
	}
	return process, started, nil
}

// verifyProcess checks that process is the one that wrote the pid file, and records that it has passed. It returns the start of
// the process.
func (p *program) verifyProcess(process *os.Process) (time.Duration, error) {
	file := p.file
	started, user, err := readProcessInfo(file.pid)
	if err != nil {
		return 0, fmt.Errorf("process %d is not running, or the agent cannot see it: %v", file.pid, err)
	}
	// Without a pidfd, package os would signal by ID, which another process can reuse.
	if err := process.WithHandle(func(uintptr) {}); err != nil { // the empty callback only tests for a pidfd
		return 0, fmt.Errorf("the agent cannot open a pidfd for %d: it is a thread, or Linux is older than 5.4", file.pid)
	}
	// The agent sends no signal that the file's owner could not send.
	if file.owner != 0 && strconv.Itoa(int(file.owner)) != user {
		return 0, fmt.Errorf("the pid file belongs to user %d, and process %d to user %s", file.owner, file.pid, user)
	}

	// The process must be older than its pid file. Skip that check if the record shows that it has passed before.
	identity := fmt.Append(nil, p.pidFilePath, file, started)
	recorded, _ := os.ReadFile(p.recordFile)
	if !bytes.Equal(recorded, identity) {
		processAge := sinceBoot() - started
		fileAge := wallClock() - time.Duration(file.modTime)
		if processAge+timeSlack < fileAge {
			return 0, fmt.Errorf("process %d started after the pid file was written, so it is another program", file.pid)
		}
	}
	_ = os.WriteFile(p.recordFile, identity, 0o600) // if this fails, the next agent relies on the clock
	return started, nil
}

// readProcessInfo returns the start of a process, as time since boot, and its real user ID. See proc_pid_stat(5).
func readProcessInfo(pid int) (started time.Duration, user string, err error) {
	stat, statErr := os.ReadFile(fmt.Sprint("/proc/", pid, "/stat"))
	status, statusErr := os.ReadFile(fmt.Sprint("/proc/", pid, "/status"))

	// Field 2 is the name in parentheses, which can contain any bytes. So split only the text after it, which begins with
	// field 3. Field 22 is the start time.
	const startTimeIndex = 22 - 3
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	owner := realUser.FindSubmatch(status)
	if len(fields) <= startTimeIndex || owner == nil {
		return 0, "", cmp.Or(statErr, statusErr, errors.New("/proc has an unknown format"))
	}
	ticks, err := strconv.ParseInt(fields[startTimeIndex], 10, 64)
	return time.Duration(ticks) * clockTick, string(owner[1]), err
}

func sinceBoot() time.Duration { return kernelClock(unix.CLOCK_BOOTTIME) }
func wallClock() time.Duration { return kernelClock(unix.CLOCK_REALTIME) }

func kernelClock(id int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(id, &now) // every Linux has both clocks
	return time.Duration(now.Nano())
}
