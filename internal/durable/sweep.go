package durable

import (
	"os"
	"path/filepath"
	"sync"
	"time"
)

// Abandoned is the time without a write after which a draft counts as left by a process that was killed.
const Abandoned = 12 * time.Hour

// swept has the time of the last sweep, by directory.
var swept sync.Map

// sweep removes the abandoned drafts of a directory, unless it has done so lately. A failure does not concern the file that is being written.
func sweep(dir string) {
	if last, ok := swept.Load(dir); ok && time.Since(last.(time.Time)) < Abandoned {
		return
	}
	swept.Store(dir, time.Now())
	d, err := os.Open(dir)
	if err != nil {
		return
	}
	defer d.Close()
	for err == nil {
		var names []string
		names, err = d.Readdirnames(1024)
		for _, name := range names {
			if !IsDraft(name) {
				continue
			}
			name = filepath.Join(dir, name)
			if info, err := os.Lstat(name); err == nil && info.Mode().IsRegular() && time.Since(info.ModTime()) > Abandoned {
				_ = os.Remove(name)
			}
		}
	}
}
