package stores

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
)

// ErrOutdated means that the store was handed over, and that these files are older than the handover.
var ErrOutdated = errors.New("it was handed over to a policy, but its files predate the handover")

// ErrRegisterGone means that a store has a register, but the handover runs without registers. That is refused, because the host
// decides whether a process uses registers. The host must not be able to remove a store's rollback protection.
var ErrRegisterGone = fmt.Errorf("%w: it has a rollback register in the cluster, but this host runs without registers", persist.ErrRolledBack)

// Handover gives a store of the running build to a policy. Only this build can do that, because the keys of a build without a policy are bound
// to its own code. The store may be in files or in a database. Its copy is always in files.
type Handover struct {
	// From opens the build's store, and To opens the policy's. Either both have a Register, or both have no Register. From.Register
	// must be removable.
	From, To persist.Options
	// Copied is a second register of the build, which holds the digest of the copy. It is nil without registers.
	Copied persist.Register
	// Arriving is the directory in which the copy is made. Arrive moves a file from Arriving into To.Files, and replaces any file
	// with the same name.
	Arriving persist.Files
	Arrive   func(file string) error
	// Begin and End are optional. Begin changes the copy while it is empty, and End changes it when it is complete.
	Begin, End func(context.Context, *persist.Map) error
}

// Move hands the store over, or continues an interrupted handover. Its error matches persist.ErrWrongKey if the store does not (or
// no longer) belong to the build.
//
// The host may run several builds at once, stop them anywhere, and show each of them any file. So the order matters. First, the
// policy's register is reserved before a copy exists, so that no build accepts a partial copy. Then the digest of the complete copy
// goes into Copied. Only then is the register of the old store removed. From then on, the policy's register accepts only that copy,
// and no older copy. Data that the policy already has is not touched.
func (s *Handover) Move(ctx context.Context) error {
	tries := uint64(0)
	if s.Copied != nil { // read before opening the old store; the later Swap then detects a concurrent handover
		var err error
		if tries, _, err = s.Copied.Read(ctx); err != nil {
			if wrong := tryOpen(ctx, s.From); errors.Is(wrong, persist.ErrWrongKey) { // the store is not this build's, so the register's error does not matter
				return wrong
			}
			return err
		}
	}
	old, err := persist.Open(ctx, s.From)
	switch {
	case errors.Is(err, persist.ErrRemoved): // the copy is complete
	case err != nil:
		return err
	default:
		if err := s.copyAndRemoveOld(ctx, old, tries+1); err != nil {
			return err
		}
	}
	there, err := persist.Exists(s.Arriving, s.To.Name)
	if err == nil && !there {
		err = ErrOutdated
	}
	if err == nil {
		err = s.confirmCopy(ctx)
	}
	if err != nil {
		return err
	}
	return errors.Join(s.Arrive(s.To.Name+".a"), s.To.Files.Sync())
}

// reservedDigest is in the policy's register during a handover. No state of a store has this digest.
var reservedDigest = sha256.Sum256([]byte("claviger/handover/expected/v1"))

// reserveRegister reserves the policy's register for the copy, and reports whether the register is still reserved. If not, the
// policy already has newer or other data. Opening the store then reports that.
func (s *Handover) reserveRegister(ctx context.Context) (waits bool, err error) {
	if err := ignoreError(persist.ErrConflict, s.To.Register.Swap(ctx, 1, reservedDigest)); err != nil {
		return false, err
	}
	n, digest, err := s.To.Register.Read(ctx)
	return err == nil && n == 1 && digest == reservedDigest, err
}

// confirmCopy writes the digest of the copy into the policy's register.
func (s *Handover) confirmCopy(ctx context.Context) error {
	if s.Copied == nil {
		return nil
	}
	_, digest, err := s.Copied.Read(ctx)
	if err != nil {
		return err
	}
	// Reserve the register here too. A build of an earlier release may have made the copy without a reservation.
	waits, err := s.reserveRegister(ctx)
	if err != nil || !waits {
		return err
	}
	return ignoreError(persist.ErrConflict, s.To.Register.Swap(ctx, 2, digest))
}

func ignoreError(expected, err error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

// copyAndRemoveOld copies the old store, closes it, and removes its register.
func (s *Handover) copyAndRemoveOld(ctx context.Context, old *persist.Map, try uint64) error {
	last, err := old.Stats()
	if err == nil && s.Copied == nil && last.Registered > 0 {
		err = ErrRegisterGone
	}
	if err == nil && s.Copied != nil {
		_, err = s.reserveRegister(ctx)
	}
	var made [32]byte
	if err == nil {
		made, err = s.makeCopy(ctx, old)
	}
	if err := errors.Join(err, old.Close()); err != nil || s.Copied == nil { // without registers the host can restore any old state anyway
		return err
	}
	if err := s.Copied.Swap(ctx, try, made); err != nil {
		return err
	}
	digest, err := digestOf(&last)
	if err != nil {
		return err
	}
	return s.From.Register.(persist.RemovableRegister).Remove(ctx, last.Registered, digest)
}

// makeCopy copies a store, and returns the digest of the copy. It replaces any partial copy that a crash has left.
func (s *Handover) makeCopy(ctx context.Context, from *persist.Map) (digest [32]byte, err error) {
	o := s.To
	if o.Files = s.Arriving; o.Register != nil {
		o.Register = new(draftRegister)
	}
	if err := persist.Remove(o.Files, o.Name); err != nil {
		return digest, err
	}
	to, err := persist.Create(ctx, o)
	if err != nil {
		return digest, err
	}
	for _, step := range []func(context.Context, *persist.Map) error{
		s.Begin, func(ctx context.Context, to *persist.Map) error { return copyEntries(ctx, to, from) }, s.End,
	} {
		if step != nil && err == nil {
			err = step(ctx, to)
		}
	}
	made, serr := to.Stats()
	if err := errors.Join(err, serr, to.Close()); err != nil {
		return digest, err
	}
	return digestOf(&made)
}

// draftRegister is an in-memory register that is used while the copy is made. It makes the copy record that it has a register. So a
// process without registers refuses to open the copy.
type draftRegister struct {
	version uint64
	digest  [32]byte
}

func (r *draftRegister) Read(context.Context) (uint64, [32]byte, error) {
	return r.version, r.digest, nil
}

func (r *draftRegister) Swap(_ context.Context, version uint64, digest [32]byte) error {
	r.version, r.digest = version, digest
	return nil
}

func digestOf(s *persist.Stats) (digest [32]byte, err error) {
	raw, err := hex.DecodeString(s.Digest)
	copy(digest[:], raw)
	return digest, err
}

// copyBatchBytes is about how much one transaction copies.
const copyBatchBytes = 4 << 20

func copyEntries(ctx context.Context, to, from *persist.Map) error {
	type entry struct{ key, value []byte }
	var batch []entry
	size := 0
	flush := func() error {
		err := to.Update(ctx, func(tx *persist.Tx) (err error) {
			for _, e := range batch {
				err = errors.Join(err, tx.Put(e.key, e.value))
			}
			return err
		})
		batch, size = batch[:0], 0
		return err
	}
	err := from.View(ctx, func(tx *persist.Tx) error {
		for key, value := range tx.Prefix(nil) {
			batch = append(batch, entry{bytes.Clone(key), bytes.Clone(value)})
			if size += len(key) + len(value); size >= copyBatchBytes {
				if err := flush(); err != nil {
					return err
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return flush()
}
