package verification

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
	form *files.Form[[]byte]
}

type cachedFile struct {
	info      fs.FileInfo // taken before the file was read
	read      func() ([]byte, error)
	checkedAt time.Time // when the file was last found unchanged; guarded by fileCache.mu
}

// read is like files.Read, but uses the cache. The result reflects every change that was made to the file before notBefore.
// The caller must not modify it.
func (c *fileCache) read(name string, form *files.Form[[]byte], notBefore time.Time) ([]byte, error) {
	key := cacheKey{name, form}
	if f := c.checkedSince(key, notBefore); f != nil {
		return f.read()
	}

	readFromDisk := func() ([]byte, error) { return files.Read(c.s, name, *form) }
	now := time.Now()
	info, err := os.Stat(name)
	if err != nil || !info.Mode().IsRegular() || time.Since(info.ModTime()) < settleTime {
		return readFromDisk()
	}

	raw, err := c.lookupOrAdd(key, info, now, readFromDisk).read()
	if err != nil {
		// Do not cache a failure. A later read may succeed, for example once the permissions are corrected.
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.files, key)
	}
	return raw, err
}

// checkedSince returns the cached file if it was found unchanged at or after the given time, and nil otherwise. So when
// several lines arrive together, only the first one needs to stat the file.
func (c *fileCache) checkedSince(key cacheKey, since time.Time) *cachedFile {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.files[key]; f != nil && !f.checkedAt.Before(since) {
		return f
	}
	return nil
}

// lookupOrAdd returns the cache entry for a file, given its info and the time at which that was taken. It adds a new entry if
// there is none, or if the file has changed. The first caller of an entry's read function reads the file, and the others
// wait for it.
func (c *fileCache) lookupOrAdd(key cacheKey, info fs.FileInfo, now time.Time, readFromDisk func() ([]byte, error)) *cachedFile {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.files[key]; f != nil && isUnchanged(f.info, info) {
		f.checkedAt = now
		return f
	}

	// A full cache is simply emptied.
	c.size += info.Size()
	if c.files == nil || c.size > maxCacheSize {
		c.files = map[cacheKey]*cachedFile{}
		c.size = info.Size()
	}
	f := &cachedFile{info: info, read: sync.OnceValues(readFromDisk), checkedAt: now}
	c.files[key] = f
	return f
}

func isUnchanged(before, after fs.FileInfo) bool {
	return os.SameFile(before, after) && before.Size() == after.Size() && before.ModTime().Equal(after.ModTime())
}
