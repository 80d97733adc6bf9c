//go:build ego

package durable

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// CheckOnDisk returns an error if the named file or folder, which need not exist yet, is in an EGo enclave's memory.
//
// Every path outside a hostfs mount is in Mystikos's ramfs, which reports the device 0 (kernel/ramfs.c, _stat, in Edgeless RT 0.5.7).
// A hostfs mount reports the host's device, and Linux has no device 0. The host is not asked about a path in memory.
func CheckOnDisk(name string) error {
	existing := name
	info, err := os.Lstat(existing)
	for errors.Is(err, fs.ErrNotExist) && existing != filepath.Dir(existing) {
		existing = filepath.Dir(existing)
		info, err = os.Lstat(existing)
	}
	if err != nil {
		return err
	}
	if info.Sys().(*syscall.Stat_t).Dev == 0 {
		return fmt.Errorf("%s is in the enclave's memory, and would be lost when the program exits: "+
			"use a path in a hostfs mount of enclave.json", name)
	}
	return nil
}
