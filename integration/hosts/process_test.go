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
	p := &processtest.Process{Cmd: exec.CommandContext(ctx, os.Args[0])}
	p.Cmd.Env, p.Cmd.Stderr = append(os.Environ(), hostVariable+"="+string(raw)), &errs
	speaks := sync.OnceFunc(func() { // not from its start: a busy machine starts hosts slowly
		if life > 0 {
			time.AfterFunc(life, kill)
		}
	})
	p.OnLine = func(line string) { speaks(); each(p.Cmd.Process.Pid, line) }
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
