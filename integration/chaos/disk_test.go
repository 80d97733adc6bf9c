//go:build linux

package chaos

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// This file has the operations on the nodes' data directories that disk faults use. doc.go defines the terms.

// emptyDir removes the contents of a directory. It keeps the directory itself, which may be a mount point.
func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if err := os.RemoveAll(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}

// copyData replaces the contents of the directory to with a copy of from. It skips files that a running node removes meanwhile.
func copyData(to, from string) error {
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	if err := emptyDir(to); err != nil {
		return err
	}
	return filepath.WalkDir(from, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return nil // gone meanwhile
		}
		rel, err := filepath.Rel(from, name)
		if err != nil {
			return err
		}
		at := filepath.Join(to, rel)
		if d.IsDir() {
			return os.MkdirAll(at, 0o700)
		}
		raw, err := os.ReadFile(name)
		if err != nil || d.Name() == chaosFiller {
			return nil
		}
		return os.WriteFile(at, raw, 0o600)
	})
}

// chaosFiller is the name of the file that fills a disk.
const chaosFiller = "filler"

func (e *nodeHost) fillDisk() error {
	f, err := os.Create(filepath.Join(e.data, chaosFiller))
	if err != nil {
		return err
	}
	defer f.Close()
	block := bytes.Repeat([]byte{1}, 64<<10)
	for len(block) > 0 {
		if _, err := f.Write(block); errors.Is(err, syscall.ENOSPC) {
			block = block[:len(block)/2]
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (e *nodeHost) freeDisk() error {
	err := os.Remove(filepath.Join(e.data, chaosFiller))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// pruneDisk empties a stopped node's disk if at least half of it is used, as an operator would prune old archives.
func (e *nodeHost) pruneDisk() error {
	if _, err := os.Stat(filepath.Join(e.data, chaosFiller)); !e.disk || err == nil {
		return nil // the disk has no size limit, or is full on purpose
	}
	var st syscall.Statfs_t
	if err := syscall.Statfs(e.data, &st); err != nil || st.Bavail > st.Blocks/2 {
		return err
	}
	return emptyDir(e.data)
}
