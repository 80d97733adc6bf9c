package durable

import (
	"os"
	"path/filepath"
	"sync"
	"time"
)

// Abandoned is how long a temporary file (a Draft) must go without a write before it counts as the leftover of a killed
// process.
const Abandoned = 12 * time.Hour

// lastSweep maps a directory to the time when removeAbandonedDrafts last searched it.
var lastSweep sync.Map

// removeAbandonedDrafts removes the abandoned drafts (temporary files) in a directory. It skips a directory that it has
// searched within the last 12 hours. It ignores errors, because they do not affect the file that the caller is writing.
func removeAbandonedDrafts(dir string) {
	if last, ok := lastSweep.Load(dir); ok && time.Since(last.(time.Time)) < Abandoned {
		return
	}
	lastSweep.Store(dir, time.Now())
	d, err := os.Open(dir)
	if err != nil {
		return
	}
	defer d.Close()
	for err == nil {
		var names []string
		const namesPerRead = 1024
		names, err = d.Readdirnames(namesPerRead)
		for _, name := range names {
			if IsDraft(name) {
				removeIfAbandoned(filepath.Join(dir, name))
			}
		}
	}
}

func removeIfAbandoned(draft string) {
	info, err := os.Lstat(draft)
	if err == nil && info.Mode().IsRegular() && time.Since(info.ModTime()) > Abandoned {
		_ = os.Remove(draft)
	}
}
