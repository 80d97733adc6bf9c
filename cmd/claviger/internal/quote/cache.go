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
	maxCacheSize = 64 << 20 // bytes; one set of collateral is about 30 KiB

	// settleTime is how long ago a file must have been modified before it is cached. File system timestamps are coarse, so a
	// second change within the same tick would go unnoticed.
	settleTime = 2 * time.Second
)

// fileCache holds the collateral files that a batch has read. It reads a file again if it has changed, because a program may
// rewrite the files, send a line, and wait for the answer. It is safe for concurrent use.
type fileCache struct {
	s     *cli.Streams
	mu    sync.Mutex
	files map[cacheKey]*cachedFile
	size  int64
}

type cacheKey struct {
	name string
	as   *files.Form[[]byte]
}

type cachedFile struct {
	info      fs.FileInfo // taken before the file was read
	read      func() ([]byte, error)
	checkedAt time.Time // when the file was last found unchanged; guarded by fileCache.mu
}

// read is like files.Read, but uses the cache. The result reflects every change that was made to the file before notBefore.
// The caller must not modify it.
func (k *fileCache) read(name string, as *files.Form[[]byte], notBefore time.Time) ([]byte, error) {
	key := cacheKey{name, as}
	if f := k.checkedSince(key, notBefore); f != nil {
		return f.read()
	}

	fresh := func() ([]byte, error) { return files.Read(k.s, name, *as) }
	now := time.Now()
	info, err := os.Stat(name)
	if err != nil || !info.Mode().IsRegular() || time.Since(info.ModTime()) < settleTime {
		return fresh()
	}

	raw, err := k.lookupOrAdd(key, info, now, fresh).read()
	if err != nil {
		// Do not cache a failure. A later read may succeed, for example once the permissions are corrected.
		k.mu.Lock()
		defer k.mu.Unlock()
		delete(k.files, key)
	}
	return raw, err
}

// checkedSince returns the cached file if it was found unchanged at or after the given time, and nil otherwise. So when
// several lines arrive together, only the first one needs to stat the file.
func (k *fileCache) checkedSince(name cacheKey, since time.Time) *cachedFile {
	k.mu.Lock()
	defer k.mu.Unlock()
	if f := k.files[name]; f != nil && !f.checkedAt.Before(since) {
		return f
	}
	return nil
}

// lookupOrAdd returns the cache entry for a file, given its info and the time at which that was taken. It adds a new entry if
// there is none, or if the file has changed. The first caller of an entry's read function reads the file, and the others
// wait for it.
func (k *fileCache) lookupOrAdd(name cacheKey, info fs.FileInfo, now time.Time, fresh func() ([]byte, error)) *cachedFile {
	k.mu.Lock()
	defer k.mu.Unlock()
	if f := k.files[name]; f != nil && isUnchanged(f.info, info) {
		f.checkedAt = now
		return f
	}

	// A full cache is simply emptied.
	k.size += info.Size()
	if k.files == nil || k.size > maxCacheSize {
		k.files = map[cacheKey]*cachedFile{}
		k.size = info.Size()
	}
	f := &cachedFile{info: info, read: sync.OnceValues(fresh), checkedAt: now}
	k.files[name] = f
	return f
}

func isUnchanged(before, after fs.FileInfo) bool {
	return os.SameFile(before, after) && before.Size() == after.Size() && before.ModTime().Equal(after.ModTime())
}
