// Package swtpmtest runs swtpm, an independent TPM implementation, for tests.
package swtpmtest

import (
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// Start runs a new swtpm until the test ends, and returns a function that connects to it. The test skips without the program.
func Start(t *testing.T) func() (io.ReadWriteCloser, error) {
	t.Helper()
	program, err := exec.LookPath("swtpm")
	if err != nil {
		t.Skip("SKIPPED: swtpm is not installed")
	}
	dir, err := os.MkdirTemp("", "tpm") // t.TempDir is too long for a socket's name
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket := filepath.Join(dir, "s")
	command := exec.CommandContext(t.Context(), program, "socket", "--tpm2", "--tpmstate", "dir="+dir, "--flags", "not-need-init,startup-clear",
		"--server", "type=unixio,path="+socket, "--ctrl", "type=unixio,path="+socket+"c")
	command.Stderr = t.Output()
	if err := command.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = command.Wait() })
	return func() (io.ReadWriteCloser, error) {
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) { // swtpm needs time to open its socket
			c, err := net.Dial("unix", socket)
			if err == nil || time.Now().After(deadline) {
				return c, err
			}
		}
	}
}
