package hosts

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/testing/processtest"
)

// runProcess starts the test binary as a host, and passes each line of its output to onLine. It kills the host when ctx ends or, if lifetime is
// not 0, that long after the first line. If the host exits by itself, the error wraps the exit error.
func (o hostConfig) runProcess(ctx context.Context, machine string, lifetime time.Duration, onLine func(pid int, line string)) error {
	o.Machine = machine
	raw, err := json.Marshal(o)
	if err != nil {
		return err
	}
	ctx, kill := context.WithCancel(ctx)
	defer kill()
	var errs strings.Builder
	p := &processtest.Process{Cmd: exec.CommandContext(ctx, os.Args[0])}
	p.Cmd.Env, p.Cmd.Stderr = append(os.Environ(), hostVariable+"="+string(raw)), &errs
	startTimer := sync.OnceFunc(func() { // at the first line, because a busy machine starts hosts slowly
		if lifetime > 0 {
			time.AfterFunc(lifetime, kill)
		}
	})
	p.OnLine = func(line string) { startTimer(); onLine(p.Cmd.Process.Pid, line) }
	p.OnExit = func(how error) {
		if ctx.Err() == nil {
			err = fmt.Errorf("%s ended by itself: %w\n%s", machine, how, errs.String())
		}
	}
	if err := p.Start(); err != nil {
		return err
	}
	<-p.Done()
	return err
}
