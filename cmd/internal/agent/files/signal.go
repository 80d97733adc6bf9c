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
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	clockTick = 10 * time.Millisecond // the unit of times in /proc
	timeSlack = 5 * clockTick         // the times of files and of processes are coarse
	forkTime  = 2 * time.Second       // a daemon reads its files, and then forks the process of its pid file
)

var realUser = regexp.MustCompile(`(?m)^Uid:\s+(\d+)`)

// program is the process that a pid file names.
//
// The agent looks at the file every second, and holds the process by a pidfd while the file stays the same. So a process that gets the
// same id later gets no signal. At the first look, the process must be older than the file. Only that check needs the wall clock,
// and NTP can step it forward. So a record tells the next agent which process has passed.
type program struct {
	signal  syscall.Signal
	pidFile string
	record  string // a file that only the agent's user can write

	file    pidFile // at the last look
	process *os.Process
	started time.Duration // since the boot
	verdict error         // why process is nil; it stands as long as the file does
	problem error         // the verdict, or why the file cannot be read

	pending  time.Duration // the time of a change that it has not heard of, since the boot; or 0
	reported bool          // the log says that it has not
}

// pidFile is the content and the identity of a pid file.
type pidFile struct {
	pid     int
	owner   uint32
	written int64
}

func parsePrograms(flags []string) (programs []*program, err error) {
	for _, flag := range flags {
		name, file, _ := strings.Cut(flag, ":")
		signal := unix.SignalNum("SIG" + strings.TrimPrefix(strings.ToUpper(name), "SIG"))
		if signal == 0 || file == "" {
			return nil, fmt.Errorf("--files-signal %s: write the name of a signal and a pid file, as in HUP:/run/nginx.pid", flag)
		}
		programs = append(programs, &program{signal: signal, pidFile: file})
	}
	return programs, nil
}

// signaller tells programs of changes. Changes that come quickly share one signal.
type signaller struct {
	programs []*program
	log      *slog.Logger
	changes  chan struct{}
}

func (s *signaller) changed() {
	select {
	case s.changes <- struct{}{}:
	default:
	}
}

// first signals the programs that run already. They have the files of an agent before this one.
func (s *signaller) first() {
	for _, p := range s.programs {
		if p.look(); !errors.Is(p.problem, fs.ErrNotExist) {
			p.pending = sinceBoot()
			s.deliver(p)
			p.pending = 0
		}
	}
}

func (s *signaller) run(ctx context.Context) error {
	for len(s.programs) > 0 {
		var change time.Duration
		select {
		case <-ctx.Done():
			return nil
		case <-s.changes:
			change = sinceBoot()
		case <-time.After(lookEvery):
		}
		for _, p := range s.programs {
			if p.look(); change != 0 {
				p.pending, p.reported = change, false
			}
			s.deliver(p)
		}
	}
	return nil
}

// deliver sends a pending signal. The signal stays pending without a process, because a program may be between its read and its pid file.
func (s *signaller) deliver(p *program) {
	if p.pending == 0 {
		return
	}
	err := p.problem
	if err == nil && p.started <= p.pending+forkTime { // a later process has read the new files
		if err = p.process.Signal(p.signal); err == nil {
			s.log.Info("--files: a program was signalled", "signal", unix.SignalName(p.signal), "pid", p.file.pid)
		}
	}
	if err == nil {
		p.pending = 0
	} else if !p.reported {
		p.reported = true
		s.log.Warn("--files: files have changed, but a program could not be signalled", "pid_file", p.pidFile, "error", err)
	}
}

func (p *program) look() {
	file, err := readPIDFile(p.pidFile)
	if err != nil {
		p.problem = err
		return
	}
	if file != p.file {
		if p.process != nil {
			p.process.Release()
		}
		p.file = file
		p.process, p.started, p.verdict = p.findProcess()
	}
	p.problem = p.verdict
}

func readPIDFile(name string) (pidFile, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, unix.ELOOP) {
		return pidFile{}, errors.New("the pid file is a link")
	} else if err != nil {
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
	line, _, _ := strings.Cut(string(text), "\n") // PostgreSQL writes more lines
	pid, bad := strconv.ParseUint(strings.TrimSpace(line), 10, 31)
	if err != nil || bad != nil || pid == 0 {
		return pidFile{}, errors.New("the pid file does not begin with a process id")
	}
	return pidFile{pid: int(pid), owner: stat.Uid, written: info.ModTime().UnixNano()}, nil
}

// findProcess returns the process that has written the pid file, and the time of its start.
func (p *program) findProcess() (*os.Process, time.Duration, error) {
	file := p.file
	process, err := os.FindProcess(file.pid) // first the pidfd: if /proc then shows a later process, no signal arrives
	if err != nil {
		return nil, 0, err
	}
	started, user, err := describe(file.pid)
	identity := fmt.Append(nil, p.pidFile, file, started)
	passed, _ := os.ReadFile(p.record)
	switch {
	case err != nil:
		err = fmt.Errorf("process %d is not running, or the agent cannot see it: %v", file.pid, err)
	case process.WithHandle(func(uintptr) {}) != nil: // package os would signal by the id, which another process can get
		err = fmt.Errorf("the agent cannot open a pidfd for %d: it is a thread, or Linux is older than 5.4", file.pid)
	case file.owner != 0 && strconv.Itoa(int(file.owner)) != user: // the agent sends no signal that the owner could not send
		err = fmt.Errorf("the pid file belongs to user %d, and process %d to user %s", file.owner, file.pid, user)
	case !bytes.Equal(passed, identity) && sinceBoot()-started+timeSlack < wallClock()-time.Duration(file.written):
		err = fmt.Errorf("process %d started after the pid file was written, so it is another program", file.pid)
	default:
		_ = os.WriteFile(p.record, identity, 0o600) // without it, the next agent goes by the clock
		return process, started, nil
	}
	process.Release()
	return nil, 0, err
}

// describe reads the start and the real user of a process. See proc_pid_stat(5).
func describe(pid int) (started time.Duration, user string, err error) {
	stat, noStat := os.ReadFile(fmt.Sprint("/proc/", pid, "/stat"))
	status, noStatus := os.ReadFile(fmt.Sprint("/proc/", pid, "/status"))
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:])) // from field 3 on; the name before can have any bytes
	owner := realUser.FindSubmatch(status)
	if len(fields) < 20 || owner == nil {
		return 0, "", cmp.Or(noStat, noStatus, errors.New("/proc has an unknown format"))
	}
	ticks, err := strconv.ParseInt(fields[22-3], 10, 64)
	return time.Duration(ticks) * clockTick, string(owner[1]), err
}

func sinceBoot() time.Duration { return kernelClock(unix.CLOCK_BOOTTIME) }
func wallClock() time.Duration { return kernelClock(unix.CLOCK_REALTIME) }

func kernelClock(id int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(id, &now) // every Linux has both clocks
	return time.Duration(now.Nano())
}
