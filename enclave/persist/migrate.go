package persist

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/enclave/persist/internal/v1"
	"github.com/claviger/claviger/enclave/secret"
)

// openV1 opens a store in the format of the first release and moves it into the present one. The new file replaces the first one in
// one step, as the version after the newest of the old: a crash before leaves the old store, one after it a version that the
// register has not confirmed yet.
func (m *Map) openV1(ctx context.Context, opts *Options, files [2]File) error {
	a, err := sizeOf(files[0])
	if err != nil {
		return err
	}
	b, err := sizeOf(files[1])
	switch {
	case err != nil:
		return err
	case a+b == 0 && files[0] == nil:
		return ErrNotFound
	case a+b == 0:
		return fmt.Errorf("%w: its files are empty", ErrCorrupt)
	}
	var in [2]v1.File
	for i, f := range files {
		if f != nil {
			in[i] = f
		}
	}
	var old *v1.State
	var seal *sealer
	err = opts.tryKeys(ctx, func(key secret.Key, version uint64) (err error) {
		if old, err = v1.Read(in, key, opts.Name); err == nil {
			seal, err = freshSealer(key, version, opts.Name)
		}
		return err
	})
	if err != nil {
		return err
	}
	first, err := m.acceptV1(ctx, opts, old)
	if err != nil {
		return err
	}
	if first.seal = seal; opts.ReadOnly {
		return m.showV1(ctx, opts, first, old)
	}
	v, err := m.found(opts, measure(first, old), fill(ctx, old))
	if err != nil {
		return err
	}
	if err := confirm(ctx, m.register, v.registered, v.digest); err != nil {
		return fmt.Errorf("persist: the store was moved to the present format but not confirmed: %w", err)
	}
	// Else the first release, if somebody goes back to it, takes what is left for the store.
	if err := truncate(files[1], 0); err != nil {
		return fmt.Errorf("persist: the store was moved to the present format, and its old file stays: %w", err)
	}
	m.publish(v)
	return nil
}

// measure says in a head how much there is.
func measure(h head, old *v1.State) head {
	old.Ascend(func(key string, value []byte) bool {
		h.entries, h.bytes = h.entries+1, h.bytes+cost(len(key), len(value))
		return true
	})
	return h
}

// fill puts all that there is into a tree.
func fill(ctx context.Context, old *v1.State) func(*tree.Tree) error {
	return func(t *tree.Tree) (err error) {
		old.Ascend(func(key string, value []byte) bool {
			err = t.Put(ctx, []byte(key), value)
			return err == nil
		})
		return err
	}
}

// acceptV1 compares a store of the first format with the register, by the rules of that format, and returns the head of what follows
// it.
func (m *Map) acceptV1(ctx context.Context, opts *Options, old *v1.State) (first head, err error) {
	seq, hash, before := old.Head()
	first = head{version: seq + 1, prev: hash}
	if m.register == nil {
		return first, nil
	}
	first.registered = seq + 1
	n, digest, err := read(ctx, m.register)
	switch {
	case err != nil:
		return first, err
	case digest == hash:
		if first.registered = n + 1; n != seq { // people have accepted this state
			first.writtenAs = seq
		}
		return first, nil
	case n == seq-1 && digest == before:
		if opts.ReadOnly {
			return first, nil
		}
		err := confirm(ctx, m.register, seq, hash)
		if errors.Is(err, ErrConflict) {
			return first, fmt.Errorf("%w: another writer took version %d", ErrRolledBack, seq)
		}
		return first, err
	case n == 0 && opts.AdoptRegister:
		first.registered = 1
		return first, nil
	}
	return first, rolledBack(&version{head: head{registered: seq}, digest: hash}, n)
}
