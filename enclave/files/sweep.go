package files

import (
	"encoding/binary"
	"fmt"
	"strings"
)

// sweep removes orphans in steps. An orphan is an unlinked file or directory, or the data beyond the end of a truncated
// file. An unlinked file that is still open is skipped. The orphan's record is deleted last, so after a crash the next sweep
// continues the removal.
func (s *store) sweep() error {
	if s.outer != nil {
		return nil // a joint transaction starts a sweep when it ends
	}
	s.sweepMu.Lock()
	defer s.sweepMu.Unlock()
	for {
		inode, kind, err := s.nextOrphan()
		if err != nil || inode == 0 {
			return err
		}
		for more := true; more; {
			more, err = s.sweepStep(inode, kind)
			if err != nil {
				return err
			}
		}
	}
}

// nextOrphan returns the inode number and the kind of the first orphan that can be removed. The number is 0 if there is none.
func (s *store) nextOrphan() (found uint64, kind byte, err error) {
	err = s.read(func(v *view) error {
		orphanPrefix := s.prefix + string(byte(keyOrphan))
		var corrupt error
		v.scan(orphanPrefix, orphanPrefix+keyUpperBound, func(key string, value []byte) bool {
			raw := strings.TrimPrefix(key, orphanPrefix)
			validKind := len(value) == 1 && (value[0] == orphanUnlinked || value[0] == orphanTruncated)
			if len(raw) != 8 || !validKind { // the rest of the key is an inode number
				corrupt = fmt.Errorf("%w: the list of pending deletions", ErrCorrupt)
				return false
			}
			inode := binary.BigEndian.Uint64([]byte(raw))
			n := v.nodes[inode]
			isOpen := (n != nil && !n.dir) || v.joint.hasOpenFile(inode)
			if isOpen && value[0] == orphanUnlinked {
				return true // another sweep starts when its last handle closes, or when the joint transaction ends
			}
			found = inode
			kind = value[0]
			return false
		})
		return corrupt
	})
	return found, kind, err
}

// sweepStep removes part of an orphan, and reports whether more may remain.
func (s *store) sweepStep(inode uint64, kind byte) (more bool, err error) {
	if kind == orphanTruncated {
		const background = true
		return s.trimTailStep(inode, background)
	}
	err = s.update(func(o *op) error {
		o.freesSpace = true
		o.background = true
		more = o.deleteChunks(inode, 0)
		if more {
			return nil
		}
		var err error
		more, err = o.deleteEntries(inode)
		if more || err != nil {
			return err
		}
		o.delete(o.key(keyOrphan, inode, ""))
		return nil
	})
	return more, err
}

// trimTail removes part of the data beyond the end of a truncated file, and reports whether more may remain.
func (s *store) trimTail(inode uint64) (more bool, err error) {
	const foreground = false
	return s.trimTailStep(inode, foreground)
}

// trimTailStep implements trimTail. background is true if a sweep calls it; see op.background.
func (s *store) trimTailStep(inode uint64, background bool) (more bool, err error) {
	err = s.update(func(o *op) error {
		o.freesSpace = true
		o.background = background
		more = false
		key := o.key(keyOrphan, inode, "")
		kind, err := o.get(key)
		if err != nil {
			return err
		}
		n := o.nodes[inode]
		if n == nil && (len(kind) != 1 || kind[0] != orphanTruncated) {
			return nil // the file and its data were removed in the meantime
		}
		a, err := o.attr(inode)
		if err != nil {
			return err
		}
		more = o.deleteChunks(inode, chunkCount(a.size))
		if more {
			return nil
		}
		a.truncating = false
		o.setAttr(inode, a)
		if n == nil || !n.unlinked { // an unlinked file keeps its orphan record, so that a sweep removes the rest of its data
			o.delete(key)
		}
		return nil
	})
	return more, err
}

// deleteChunks deletes up to chunksPerStep chunks of a file, starting at firstIndex. It reports whether more may remain.
func (o *op) deleteChunks(inode uint64, firstIndex int64) bool {
	count := 0
	after := ""
	if firstIndex > 0 {
		after = o.chunkKey(inode, firstIndex-1) // scanKeys begins after this key
	}
	o.scanKeys(o.key(keyData, inode, ""), after, func(key string) bool {
		o.delete(key)
		count++
		return count < o.limits.chunksPerStep
	})
	return count == o.limits.chunksPerStep
}

// deleteEntries deletes up to entriesPerStep entries of an unlinked directory, and discards their files and directories. It
// reports whether more may remain.
func (o *op) deleteEntries(dir uint64) (bool, error) {
	count := 0
	var err error
	o.scan(o.key(keyEntry, dir, ""), o.key(keyEntry, dir, keyUpperBound), func(key string, value []byte) bool {
		var e entry
		e, err = parseEntry(value)
		if err != nil {
			return false
		}
		o.delete(key)
		err = o.discardInode(e)
		if err != nil {
			return false
		}
		if e.dir {
			o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanUnlinked})
		}
		count++
		return count < o.limits.entriesPerStep
	})
	o.needsSweep = false // the running sweep finds the new orphans
	return count == o.limits.entriesPerStep, err
}
