//go:build unix

package app

import (
	"io"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// sighupWriter sends SIGHUP to this process at each write to the log, as logrotate might.
type sighupWriter struct{ io.Writer }

func (h sighupWriter) Write(p []byte) (int, error) {
	if err := syscall.Kill(os.Getpid(), syscall.SIGHUP); err != nil {
		return 0, err
	}
	return h.Writer.Write(p)
}

// Main must survive SIGHUP. It runs in a child process without a cluster file, so it must end with its own error, not by the signal.
func TestMainOutlivesItsTerminal(t *testing.T) {
	t.Parallel()
	if os.Getenv("APP_TEST_MAIN") != "" {
		Main(Config{Name: "without-a-cluster", Logger: slog.New(slog.NewTextHandler(sighupWriter{os.Stderr}, nil))})
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestMainOutlivesItsTerminal$")
	cmd.Env = append(os.Environ(), "APP_TEST_MAIN=1")
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != 1 || !strings.Contains(string(out), "the app has ended") {
		t.Errorf("Main after SIGHUP: %v, want exit code 1 and its final log line; output: %s", err, out)
	}
}
