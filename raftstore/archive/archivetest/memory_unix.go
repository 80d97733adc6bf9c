//go:build unix

package archivetest

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// maxRSS returns the most memory that a process has had, in bytes on Linux.
func maxRSS(p *os.ProcessState) int64 {
	if u, ok := p.SysUsage().(*syscall.Rusage); ok {
		return int64(u.Maxrss) << 10
	}
	return 0
}

// checkMapping checks that a file cannot be mapped, and anonymous memory can.
func checkMapping(t *testing.T, f *os.File) {
	t.Helper()
	if _, err := syscall.Mmap(int(f.Fd()), 0, 8, syscall.PROT_READ, syscall.MAP_SHARED); !errors.Is(err, syscall.EPERM) {
		t.Errorf("mapping a file: %v", err)
	}
	if b, err := syscall.Mmap(-1, 0, 1<<20, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE); err != nil {
		t.Errorf("anonymous memory: %v", err)
	} else if err := syscall.Munmap(b); err != nil {
		t.Error(err)
	}
}
