package integration

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// process is a daemon or a host that a test starts, and that it may kill: a node of the process chaos, a host of a store, a service of a guide.
type process struct {
	cmd   *exec.Cmd
	each  func(line string) // gets what it says, line by line; may be nil
	ended func(error)       // gets how it ended; may be nil
	done  chan struct{}     // closed after that

	mu  sync.Mutex
	log strings.Builder
}

// launch starts the process with start, mostly cmd.Start, and listens at out, one of its pipes.
func (p *process) launch(out func() (io.ReadCloser, error), start func() error) error {
	said, err := out()
	if err != nil {
		return err
	}
	if err := start(); err != nil {
		return err
	}
	p.done = make(chan struct{})
	go func() {
		defer close(p.done)
		for lines := bufio.NewScanner(said); lines.Scan(); {
			p.mu.Lock()
			fmt.Fprintln(&p.log, lines.Text())
			p.mu.Unlock()
			if p.each != nil {
				p.each(lines.Text())
			}
		}
		if err := p.cmd.Wait(); p.ended != nil {
			p.ended(err)
		}
	}()
	return nil
}

// tail is the end of what the process has said.
func (p *process) tail() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	text := p.log.String()
	return text[max(0, len(text)-8000):]
}

// lives reports whether the process runs, stopped or not.
func (p *process) lives() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// kill is kill -9.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // it may have ended
	<-p.done
}

// stop asks the process to end and returns its exit code.
func (p *process) stop(t testing.TB) int {
	t.Helper()
	if err := p.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	<-p.done
	return p.cmd.ProcessState.ExitCode()
}

// live runs a host on a machine until ctx ends or, where life is not 0, that long after the host has begun to speak. The host must not end by
// itself; *exec.ExitError is how it did.
func (o hostOrder) live(ctx context.Context, machine string, life time.Duration, each func(pid int, line string)) error {
	o.Machine = machine
	raw, err := json.Marshal(o)
	if err != nil {
		return err
	}
	ctx, kill := context.WithCancel(ctx)
	defer kill()
	var errs strings.Builder
	p := &process{cmd: exec.CommandContext(ctx, os.Args[0])}
	p.cmd.Env, p.cmd.Stderr = append(os.Environ(), hostVariable+"="+string(raw)), &errs
	speaks := sync.OnceFunc(func() { // not from its start: a busy machine starts hosts slowly
		if life > 0 {
			time.AfterFunc(life, kill)
		}
	})
	p.each = func(line string) { speaks(); each(p.cmd.Process.Pid, line) }
	p.ended = func(how error) {
		if ctx.Err() == nil {
			err = fmt.Errorf("%s ended by itself: %w\n%s", machine, how, errs.String())
		}
	}
	if err := p.launch(p.cmd.StdoutPipe, p.cmd.Start); err != nil {
		return err
	}
	<-p.done
	return err
}
