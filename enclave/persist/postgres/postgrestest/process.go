package postgrestest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// waitTimeout is the timeout of each wait in this package.
const waitTimeout = time.Minute

// process is a program that runs beside the tests.
type process struct {
	*os.Process
	ended chan struct{} // closed when it is gone
}

// spawn starts a program, which writes to the server's log.
func (s *Server) spawn(t testing.TB, cmd *exec.Cmd) *process {
	t.Helper()
	log, err := os.OpenFile(filepath.Join(s.Dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	started, ended := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread() // the program ends with the thread that started it
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait()
		}
		close(ended)
	}()
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	return &process{Process: cmd.Process, ended: ended}
}

// ready waits until the program takes connections.
func (p *process) ready(t testing.TB, s *Server, url string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	again := time.NewTicker(10 * time.Millisecond)
	defer again.Stop()
	for {
		c, err := pgx.Connect(ctx, url)
		if err == nil {
			_ = c.Close(ctx)
			return
		}
		select {
		case <-again.C:
		case <-p.ended:
			t.Fatalf("%s ended:\n%s", url, s.Log())
		case <-ctx.Done():
			t.Fatalf("%s takes no connections: %v\n%s", url, err, s.Log())
		}
	}
}

// end sends a signal and waits until the program is gone.
func (p *process) end(t testing.TB, s *Server, signal os.Signal) {
	t.Helper()
	if err := p.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		t.Fatal(err)
	}
	select {
	case <-p.ended:
	case <-time.After(waitTimeout):
		t.Fatalf("a program does not end:\n%s", s.Log())
	}
}
