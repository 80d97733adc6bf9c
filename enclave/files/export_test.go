package files

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
)

// Hurry lowers the batch limits, so that small workloads need several commits and cleanup steps.
func (f *FS) Hurry() {
	f.s.sweepMu.Lock()
	defer f.s.sweepMu.Unlock()
	f.s.mu.Lock()
	defer f.s.mu.Unlock()
	f.s.limits = batchLimits{buffer: 512, maxBuffer: 1 << 10, chunksPerStep: 8, entriesPerStep: 3}
}

// Settle waits for the removals that Open began.
func (f *FS) Settle() { f.s.sweeper.Wait() }

// Forget removes f from the process's list of open file systems, so that a test can open it again as a second process would.
func Forget(f *FS) *FS {
	f.s.unmarkInUse()
	return f
}

// CutOnly sets the file's size but leaves the chunks beyond it, as a crash in the middle of Truncate would.
func (f *File) CutOnly(size int64) error {
	return f.changeContents(func(o *op, a attr) (attr, error) { return o.resize(f.node, a, size) })
}

// Audit lists the records of a closed file system in m that no path refers to.
func Audit(ctx context.Context, m *persist.Map, prefix string) (lost []string, err error) {
	kind := func(k byte) []byte { return append([]byte(prefix), k) }
	err = m.View(ctx, func(tx *persist.Tx) error {
		for key := range tx.Keys(kind(keyStaged)) {
			lost = append(lost, fmt.Sprintf("changes %x", key))
		}
		named := map[uint64]bool{rootInode: true}
		for _, value := range tx.Prefix(kind(keyEntry)) {
			e, err := parseEntry(value)
			if err != nil {
				return err
			}
			named[e.inode] = true
		}
		size := map[uint64]int64{}
		for key, value := range tx.Prefix(kind(keyInode)) {
			a, err := parseAttr(value)
			if err != nil {
				return err
			}
			inode := binary.BigEndian.Uint64(key[len(prefix)+1:])
			size[inode] = a.size
			if !named[inode] || a.truncating {
				lost = append(lost, fmt.Sprintf("file %d", inode))
			}
		}
		for key := range tx.Keys(kind(keyData)) {
			inode, index := binary.BigEndian.Uint64(key[len(prefix)+1:]), binary.BigEndian.Uint32(key[len(prefix)+9:])
			if int64(index) >= chunkCount(size[inode]) {
				lost = append(lost, fmt.Sprintf("chunk %d of file %d", index, inode))
			}
		}
		for key := range tx.Keys(kind(keyOrphan)) {
			lost = append(lost, fmt.Sprintf("orphan %x", key[len(prefix)+1:]))
		}
		return nil
	})
	return lost, err
}
