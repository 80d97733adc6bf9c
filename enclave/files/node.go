package files

import (
	"math"
	"slices"
	"sync"

	"golang.org/x/sync/semaphore"
)

// node is a file or directory with open handles.
type node struct {
	inode    uint64
	dir      bool
	attr     attr
	handles  int
	unlinked bool                // the file has no name; its data is removed when the last handle closes
	lock     *semaphore.Weighted // the advisory lock of File.Lock and File.RLock

	contents sync.RWMutex // held exclusively by File.Commit and File.TruncateSync, whose changes may be undone

	once   sync.Once
	shared any // see File.Shared
}

// Weights in the semaphore node.lock.
const (
	exclusiveWeight = math.MaxInt64
	sharedWeight    = 1
)

func newNode(inode uint64, a attr) *node {
	return &node{inode: inode, dir: a.dir, attr: a, lock: semaphore.NewWeighted(exclusiveWeight)}
}

// releaseHandle drops one handle of n. After the last handle of an unlinked file, it removes the file's data.
func (s *store) releaseHandle(n *node) {
	s.mu.Lock()
	n.handles--
	if n.handles > 0 || s.nodes[n.inode] != n {
		s.mu.Unlock()
		return
	}
	delete(s.nodes, n.inode)
	sweepNow := n.unlinked && !n.dir && s.stopErr == nil
	// If a transaction (see FS.In) still has the file open, the data is removed when that transaction ends.
	if j := s.joint; sweepNow && j.hasOpenFile(n.inode) {
		j.sweepDeferred = true
		sweepNow = false
	}
	s.mu.Unlock()
	if sweepNow {
		_ = s.sweep() // after a failure, the data is removed after the next Open
	}
}

// write writes p at off, and returns attrs with the new size. The caller limits the length of p, to keep the operation small.
func (o *op) write(n *node, attrs attr, p []byte, off int64) (attr, error) {
	end := off + int64(len(p))
	if attrs.truncating && end > attrs.size {
		return attrs, errTruncationPending
	}
	for len(p) > 0 {
		index, start := off/chunkSize, int(off%chunkSize)
		length := min(chunkSize-start, len(p))
		key := o.chunkKey(n.inode, index)
		// The old chunk need not be read if the write covers all of it, or all of it up to the end of the file.
		replacesChunk := start == 0 && (length == chunkSize || off+int64(length) >= attrs.size)
		var chunk []byte
		if replacesChunk {
			chunk = slices.Clone(p[:length])
		} else {
			old, err := o.get(key)
			if err != nil {
				return attrs, err
			}
			chunk = make([]byte, max(len(old), start+length))
			copy(chunk, old)
			copy(chunk[start:], p[:length])
		}
		o.put(key, chunk)
		p = p[length:]
		off += int64(length)
	}
	attrs.size = max(attrs.size, end)
	return attrs, nil
}

// resize returns attrs with the new size, and removes the data beyond it. If there are too many chunks for one step, it only
// marks the file as truncating, and trimTail removes them later.
func (o *op) resize(n *node, attrs attr, size int64) (attr, error) {
	if size > attrs.size {
		if attrs.truncating {
			return attrs, errTruncationPending
		}
		attrs.size = size
		return attrs, nil
	}
	o.freesSpace = true
	if tail := size % chunkSize; tail != 0 { // the new end lies inside a chunk, so shorten that chunk
		key := o.chunkKey(n.inode, size/chunkSize)
		old, err := o.get(key)
		if err != nil {
			return attrs, err
		}
		if int64(len(old)) > tail {
			o.put(key, slices.Clone(old[:tail]))
		}
	}
	from, to := chunkCount(size), chunkCount(attrs.size)
	if to-from > int64(o.limits.chunksPerStep) {
		attrs.truncating = true
		if !n.unlinked { // an unlinked file already has an orphan record
			o.put(o.key(keyOrphan, n.inode, ""), []byte{orphanTruncated})
		}
	} else {
		for i := from; i < to; i++ {
			o.delete(o.chunkKey(n.inode, i))
		}
	}
	attrs.size = size
	return attrs, nil
}

// readAt fills p with the file's contents from off, and returns the number of bytes read. That is less than len(p) if the
// file ends earlier.
func (v *view) readAt(n *node, p []byte, off int64) (int, error) {
	p = p[:max(0, min(int64(len(p)), n.attr.size-off))] // read no further than the end of the file
	for done := 0; done < len(p); {
		pos := off + int64(done)
		index, start := pos/chunkSize, int(pos%chunkSize)
		part := p[done:min(len(p), done+chunkSize-start)]
		chunk, err := v.get(v.chunkKey(n.inode, index))
		if err != nil {
			return done, err
		}
		if len(chunk) > chunkSize {
			return done, ErrCorrupt
		}
		copied := copy(part, chunk[min(start, len(chunk)):])
		clear(part[copied:]) // bytes that the chunk does not store read as zeros
		done += len(part)
	}
	return len(p), nil
}
