package quote

import (
	"io/fs"
	"os"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

const (
	maxKept = 64 << 20 // bytes; a set of collateral has some 30 KiB
	// settled is how old a change has to be before a file counts as unchanged afterwards: clocks of file systems are coarse,
	// and another change within one tick of theirs would not show.
	settled = 2 * time.Second
)

// keptFiles are the files of collateral that a batch has read. A file that changes is read again, because a program may
// write files, send a line, and wait for the answer. It is safe for concurrent use.
type keptFiles struct {
	s     *cli.Streams
	mu    sync.Mutex
	files map[keptName]*keptFile
	size  int64
}

type keptName struct {
	name string
	as   *files.Form[[]byte]
}

type keptFile struct {
	info fs.FileInfo // before it was read
	read func() ([]byte, error)
	seen time.Time // when it was found unchanged; guarded by keptFiles.mu
}

// read is files.Read for files that are named again and again, as they were at the time since or later. Nobody may change what it
// returns.
func (k *keptFiles) read(name string, as *files.Form[[]byte], since time.Time) ([]byte, error) {
	if f := k.unchanged(keptName{name, as}, since); f != nil {
		return f.read()
	}
	fresh := func() ([]byte, error) { return files.Read(k.s, name, *as) }
	now := time.Now()
	info, err := os.Stat(name)
	if err != nil || !info.Mode().IsRegular() || time.Since(info.ModTime()) < settled {
		return fresh()
	}
	key := keptName{name, as}
	raw, err := k.find(key, info, now, fresh).read()
	if err != nil { // the next one may be allowed to read it
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.files, key)
	}
	return raw, err
}

// unchanged returns a file that somebody has looked at since then, so that nobody needs to look again: of lines that arrive together
// the first one does. It returns nil if there is none.
func (k *keptFiles) unchanged(name keptName, since time.Time) *keptFile {
	k.mu.Lock()
	defer k.mu.Unlock()
	if f := k.files[name]; f != nil && !f.seen.Before(since) {
		return f
	}
	return nil
}

// find returns the file that info describes, as of now. Whoever comes first reads it, and the others wait.
func (k *keptFiles) find(name keptName, info fs.FileInfo, now time.Time, fresh func() ([]byte, error)) *keptFile {
	k.mu.Lock()
	defer k.mu.Unlock()
	if f := k.files[name]; f != nil && os.SameFile(f.info, info) && f.info.Size() == info.Size() && f.info.ModTime().Equal(info.ModTime()) {
		f.seen = now
		return f
	}
	if k.size += info.Size(); k.files == nil || k.size > maxKept {
		k.files, k.size = map[keptName]*keptFile{}, info.Size()
	}
	f := &keptFile{info, sync.OnceValues(fresh), now}
	k.files[name] = f
	return f
}
