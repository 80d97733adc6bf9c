//go:build !linux

package postgrestest

import (
	"os"
	"syscall"
	"testing"
)

func place() string { return "" }

func asUser(t testing.TB, _ string) *syscall.SysProcAttr {
	t.Helper()
	if os.Getuid() == 0 {
		t.Skip("SKIPPED: PostgreSQL does not run as root")
	}
	return nil
}

func politely(as *syscall.SysProcAttr) *syscall.SysProcAttr { return as }

func readAs(*syscall.SysProcAttr) (undo func()) { return func() {} }

// Small skips the test, because it can create a small disk only on Linux.
func (s *Server) Small(t testing.TB, _ int) string {
	t.Helper()
	t.Skip("SKIPPED: small disks are made on Linux only")
	return ""
}
