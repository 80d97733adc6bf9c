package persist

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/persist/internal/v1"
	"github.com/claviger/claviger/enclave/secret"
)

// openV1 opens a store in the v1 format of the first release, and converts it to the current format. The new file
// atomically replaces the first of the old files, as the successor of their newest version. A crash before the rename
// leaves the old store. A crash after it leaves a version that the register has not confirmed yet.
func (m *Map) openV1(ctx context.Context, opts *Options, files [2]File) error {
	sizeA, err := sizeOf(files[0])
	if err != nil {
		return err
	}
	sizeB, err := sizeOf(files[1])
	switch {
	case err != nil:
		return err
	case sizeA == 0 && sizeB == 0 && files[0] == nil:
		return ErrNotFound
	case sizeA == 0 && sizeB == 0:
		return fmt.Errorf("%w: its files are empty", ErrCorrupt)
	}

	var in [2]v1.File
	for i, f := range files {
		if f != nil { // a missing file stays nil
			in[i] = f
		}
	}
	var old *v1.State
	var seal *sealer
	err = opts.tryKeys(ctx, func(key secret.Key, version uint64) (err error) {
		old, err = v1.Read(in, key, opts.Name)
		if err != nil {
			return err
		}
		seal, err = freshSealer(key, version, opts.Name)
		return err
	})
	if err != nil {
		return err
	}
	first, err := m.reconcileV1(ctx, opts, old)
	if err != nil {
		return err
	}
	first.seal = seal
	if opts.ReadOnly {
		return m.openV1ReadOnly(ctx, opts, first, old)
	}

	v, err := m.writeNewFile(opts, withV1Totals(first, old), fillFromV1(ctx, old))
	if err != nil {
		return err
	}
	if err := advanceRegister(ctx, m.register, v.registered, v.digest); err != nil {
		return fmt.Errorf("persist: the store was converted to the current format, but its register did not confirm it: %w", err)
	}
	// Empty the second file. After a downgrade, the first release would otherwise mistake its contents for the store.
	if err := truncateAndSync(files[1], 0); err != nil {
		return fmt.Errorf("persist: the store was converted to the current format, but its old file could not be emptied: %w", err)
	}
	m.publishVersion(v)
	return nil
}

// withV1Totals returns h with the entry count and accounted size of the old store.
func withV1Totals(h head, old *v1.State) head {
	old.Ascend(func(key string, value []byte) bool {
		h.entries++
		h.bytes += accountedSize(len(key), len(value))
		return true
	})
	return h
}

// fillFromV1 returns a function that copies all entries of the old store into a tree.
func fillFromV1(ctx context.Context, old *v1.State) func(*tree.Tree) error {
	return func(t *tree.Tree) (err error) {
		old.Ascend(func(key string, value []byte) bool {
			err = t.Put(ctx, []byte(key), value)
			return err == nil
		})
		return err
	}
}

// reconcileV1 compares a v1 store with the register by the rules of that format, and returns the head of the next version.
func (m *Map) reconcileV1(ctx context.Context, opts *Options, old *v1.State) (first head, err error) {
	seq, hash, previousHash := old.Head()
	first = head{version: seq + 1, prev: hash}
	if m.register == nil {
		return first, nil
	}
	first.registered = seq + 1
	regVersion, regDigest, err := readRegister(ctx, m.register)
	switch {
	case err != nil:
		return first, err
	case regDigest == hash:
		// The store is current. If the numbers differ, signers have accepted this state.
		first.registered = regVersion + 1
		if regVersion != seq {
			first.writtenAs = seq
		}
		return first, nil
	case regVersion == seq-1 && regDigest == previousHash:
		// The store's newest version was written, but not confirmed.
		if opts.ReadOnly {
			return first, nil
		}
		err := advanceRegister(ctx, m.register, seq, hash)
		if errors.Is(err, ErrConflict) {
			return first, fmt.Errorf("%w: another writer committed version %d", ErrRolledBack, seq)
		}
		return first, err
	case regVersion == 0 && opts.AdoptRegister:
		first.registered = 1
		return first, nil
	}
	return first, newRollbackError(&version{head: head{registered: seq}, digest: hash}, regVersion)
}
