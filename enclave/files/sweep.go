package files

import (
	"encoding/binary"
	"fmt"
	"strings"
)

// sweep removes all orphans that nobody has open, in steps. A crash between two
// steps leaves the orphan's record, so the next sweep goes on.
func (s *store) sweep() error {
	if s.outer != nil {
		return nil // after the transaction
	}
	s.sweeping.Lock()
	defer s.sweeping.Unlock()
	for {
		inode, kind, err := s.orphan()
		if err != nil || inode == 0 {
			return err
		}
		for more := true; more; {
			if more, err = s.step(inode, kind); err != nil {
				return err
			}
		}
	}
}

// orphan returns the first orphan that can go, or 0.
func (s *store) orphan() (found uint64, kind byte, err error) {
	err = s.read(func(v *view) error {
		from := s.prefix + string(byte(keyOrphan))
		var bad error
		v.scan(from, from+last, func(key string, value []byte) bool {
			raw := strings.TrimPrefix(key, from)
			if len(raw) != 8 || len(value) != 1 || (value[0] != orphanGone && value[0] != orphanCut) {
				bad = fmt.Errorf("%w: the list of pending deletions", ErrCorrupt)
				return false
			}
			inode := binary.BigEndian.Uint64([]byte(raw))
			if n := v.nodes[inode]; ((n != nil && !n.dir) || v.store.joint.opened(inode)) && value[0] == orphanGone {
				return true // its last handle starts a sweep, or the end of the transaction
			}
			found, kind = inode, value[0]
			return false
		})
		return bad
	})
	return found, kind, err
}

// step removes a part of an orphan and reports whether there is more.
func (s *store) step(inode uint64, kind byte) (more bool, err error) {
	if kind == orphanCut {
		return s.clipBy(inode, true)
	}
	err = s.update(func(o *op) error {
		o.frees, o.idle = true, true
		if more = o.deleteChunks(inode, 0); more {
			return nil
		}
		var err error
		if more, err = o.deleteEntries(inode); more || err != nil {
			return err
		}
		o.delete(o.key(keyOrphan, inode, ""))
		return nil
	})
	return more, err
}

// clip removes a part of the data beyond a file's end and reports whether there
// is more.
func (s *store) clip(inode uint64) (more bool, err error) { return s.clipBy(inode, false) }

func (s *store) clipBy(inode uint64, idle bool) (more bool, err error) {
	err = s.update(func(o *op) error {
		o.frees, o.idle, more = true, idle, false
		key := o.key(keyOrphan, inode, "")
		kind, err := o.get(key)
		if err != nil {
			return err
		}
		n := o.nodes[inode]
		if n == nil && (len(kind) != 1 || kind[0] != orphanCut) {
			return nil // removed meanwhile, with its data
		}
		a, err := o.attr(inode)
		if err != nil {
			return err
		}
		if more = o.deleteChunks(inode, chunks(a.size)); more {
			return nil
		}
		a.cut = false
		o.setAttr(inode, a)
		if n == nil || !n.gone {
			o.delete(key)
		}
		return nil
	})
	return more, err
}

// deleteChunks removes some of a file's data from a chunk on and reports whether
// there may be more.
func (o *op) deleteChunks(inode uint64, from int64) bool {
	count := 0
	after := ""
	if from > 0 {
		after = o.chunkKey(inode, from-1)
	}
	o.scanKeys(o.key(keyData, inode, ""), after, func(key string) bool {
		o.delete(key)
		count++
		return count < o.pace.chunks
	})
	return count == o.pace.chunks
}

// deleteEntries removes some entries of a directory that is gone, and what they
// name. It reports whether there may be more.
func (o *op) deleteEntries(dir uint64) (bool, error) {
	count := 0
	var bad error
	o.scan(o.key(keyEntry, dir, ""), o.key(keyEntry, dir, last), func(key string, value []byte) bool {
		var e entry
		if e, bad = parseEntry(value); bad != nil {
			return false
		}
		o.delete(key)
		if bad = o.discard(e); bad != nil {
			return false
		}
		if e.dir {
			o.put(o.key(keyOrphan, e.inode, ""), []byte{orphanGone})
		}
		count++
		return count < o.pace.entries
	})
	o.sweep = false // the running sweep finds the new orphans
	return count == o.pace.entries, bad
}
