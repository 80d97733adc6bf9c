package stores

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/register"
)

// ErrOutdated means that the store was handed over, and that these files are older than the handover.
var ErrOutdated = errors.New("it was handed over to a policy, but its files predate the handover")

// ErrRegisterGone means that a store has a rollback register, but the handover runs without registers. That is refused, because the
// host decides whether a process uses registers. The host must not be able to remove a store's rollback protection.
var ErrRegisterGone = fmt.Errorf("%w: it has a rollback register in the cluster, but this host runs without registers", persist.ErrRolledBack)

// Handover transfers a store from the running build to a policy. Only this build can do that, because the keys of a build
// without a policy are bound to its own code. The store may be in files or in a database. Its copy is always in files.
type Handover struct {
	// From has the options that open the build's store, and To those for the policy's. Either both have a Register, or neither
	// has. From.Register must be removable.
	From, To persist.Options
	// Copied is a second register of the build, which holds the digest of the copy. It is nil without registers.
	Copied persist.Register
	// Arriving is the directory in which the copy is made. The function Arrive moves a file from that directory into To.Files, and
	// replaces any file with the same name.
	Arriving persist.Files
	Arrive   func(file string) error
	// Begin and End are optional. Begin changes the copy while it is empty, and End changes it when it is complete.
	Begin, End func(context.Context, *persist.Map) error
}

// Move hands the store over, or continues an interrupted handover. Its error matches persist.ErrWrongKey if the store does not
// (or no longer) belong to the build.
//
// The host may run several builds at once, stop them anywhere, and show each of them any file. So the order of the steps matters:
//
//  1. The policy's register is reserved before a copy exists, so that no build accepts a partial copy.
//  2. The store is copied, and the digest of the complete copy is written to Copied.
//  3. Only then is the register of the old store removed.
//  4. The digest is written to the policy's register, which from then on accepts only that copy, and no older one.
//
// Data that the policy already has is not touched.
func (s *Handover) Move(ctx context.Context) error {
	// Read Copied before opening the old store, so that the later Swap detects a concurrent handover.
	copiedVersion, err := s.readCopiedVersion(ctx)
	if err != nil {
		return err
	}

	old, err := persist.Open(ctx, s.From)
	switch {
	case errors.Is(err, persist.ErrRemoved):
		// An earlier attempt has completed the copy, and removed the old register.
	case err != nil:
		return err
	default:
		if err := s.copyAndRemoveOld(ctx, old, copiedVersion+1); err != nil {
			return err
		}
	}

	copyExists, err := persist.Exists(s.Arriving, s.To.Name)
	if err != nil {
		return err
	}
	if !copyExists {
		return ErrOutdated
	}
	if err := s.confirmCopy(ctx); err != nil {
		return err
	}
	storeFile := s.To.Name + ".a" // package persist keeps a store in one file with this suffix
	return errors.Join(s.Arrive(storeFile), s.To.Files.Sync())
}

// readCopiedVersion returns the version of the register Copied, or 0 if the handover runs without registers.
func (s *Handover) readCopiedVersion(ctx context.Context) (uint64, error) {
	if s.Copied == nil {
		return 0, nil
	}
	version, _, err := s.Copied.Read(register.AsReader(ctx))
	if err == nil {
		return version, nil
	}
	// If the store does not belong to this build, the register's error does not matter.
	if openErr := tryOpen(ctx, s.From); errors.Is(openErr, persist.ErrWrongKey) {
		return 0, openErr
	}
	return 0, err
}

// The policy's register has these versions during a handover.
const (
	reservedVersion  = 1 // with reservedDigest
	confirmedVersion = 2 // with the digest of the copy
)

// reservedDigest is in the policy's register during a handover. No state of a store has this digest.
var reservedDigest = sha256.Sum256([]byte("claviger/handover/expected/v1"))

// reserveRegister tries to reserve the policy's register for the copy. The result reserved says whether the register now holds the
// reservation. If it does not, the policy already has newer or other data, which opening the store will report.
func (s *Handover) reserveRegister(ctx context.Context) (reserved bool, err error) {
	if err := ignoreError(persist.ErrConflict, s.To.Register.Swap(ctx, reservedVersion, reservedDigest)); err != nil {
		return false, err
	}
	version, digest, err := s.To.Register.Read(register.AsReader(ctx))
	if err != nil {
		return false, err
	}
	return version == reservedVersion && digest == reservedDigest, nil
}

// confirmCopy writes the digest of the copy into the policy's register.
func (s *Handover) confirmCopy(ctx context.Context) error {
	if s.Copied == nil {
		return nil
	}
	_, digest, err := s.Copied.Read(register.AsReader(ctx))
	if err != nil {
		return err
	}
	// Reserve the register here too. A build of an earlier release may have made the copy without a reservation.
	reserved, err := s.reserveRegister(ctx)
	if err != nil || !reserved {
		return err
	}
	return ignoreError(persist.ErrConflict, s.To.Register.Swap(ctx, confirmedVersion, digest))
}

func ignoreError(expected, err error) error {
	if errors.Is(err, expected) {
		return nil
	}
	return err
}

// copyAndRemoveOld copies the old store and closes it. It then writes the digest of the copy to the register s.Copied, as version
// nextCopiedVersion, and removes the old store's register.
func (s *Handover) copyAndRemoveOld(ctx context.Context, old *persist.Map, nextCopiedVersion uint64) error {
	oldStats, copyDigest, err := s.reserveAndCopy(ctx, old)
	if err := errors.Join(err, old.Close()); err != nil {
		return err
	}
	if s.Copied == nil {
		return nil // without registers, the host can restore any old state anyway
	}

	if err := s.Copied.Swap(ctx, nextCopiedVersion, copyDigest); err != nil {
		return err
	}
	oldDigest, err := digestOf(&oldStats)
	if err != nil {
		return err
	}
	return s.From.Register.(persist.RemovableRegister).Remove(ctx, oldStats.Registered, oldDigest)
}

// reserveAndCopy reserves the policy's register, if there is one, and copies the old store.
func (s *Handover) reserveAndCopy(ctx context.Context, old *persist.Map) (oldStats persist.Stats, copyDigest [32]byte, err error) {
	oldStats, err = old.Stats()
	if err != nil {
		return oldStats, copyDigest, err
	}
	if s.Copied == nil && oldStats.Registered > 0 {
		return oldStats, copyDigest, ErrRegisterGone
	}
	if s.Copied != nil {
		if _, err := s.reserveRegister(ctx); err != nil {
			return oldStats, copyDigest, err
		}
	}
	copyDigest, err = s.makeCopy(ctx, old)
	return oldStats, copyDigest, err
}

// makeCopy copies a store, and returns the digest of the copy. It replaces any partial copy that a crash has left.
func (s *Handover) makeCopy(ctx context.Context, from *persist.Map) (digest [32]byte, err error) {
	o := s.To
	o.Files = s.Arriving
	if o.Register != nil {
		o.Register = new(draftRegister)
	}
	if err := persist.Remove(o.Files, o.Name); err != nil {
		return digest, err
	}

	to, err := persist.Create(ctx, o)
	if err != nil {
		return digest, err
	}
	fillErr := s.fillCopy(ctx, to, from)
	stats, statsErr := to.Stats()
	if err := errors.Join(fillErr, statsErr, to.Close()); err != nil {
		return digest, err
	}
	return digestOf(&stats)
}

// fillCopy copies all entries into an empty store. It calls s.Begin before that, and s.End afterwards.
func (s *Handover) fillCopy(ctx context.Context, to, from *persist.Map) error {
	if s.Begin != nil {
		if err := s.Begin(ctx, to); err != nil {
			return err
		}
	}
	if err := copyEntries(ctx, to, from); err != nil {
		return err
	}
	if s.End != nil {
		return s.End(ctx, to)
	}
	return nil
}

// draftRegister is an in-memory register that is used while the copy is made. With it, the copy records that it has a register,
// so that a process without registers refuses to open the copy.
type draftRegister struct {
	version uint64
	digest  [32]byte
}

func (r *draftRegister) Read(context.Context) (uint64, [32]byte, error) {
	return r.version, r.digest, nil
}

func (r *draftRegister) Swap(_ context.Context, version uint64, digest [32]byte) error {
	r.version = version
	r.digest = digest
	return nil
}

func digestOf(s *persist.Stats) (digest [32]byte, err error) {
	raw, err := hex.DecodeString(s.Digest)
	copy(digest[:], raw)
	return digest, err
}

// copyBatchBytes is the approximate number of bytes that one transaction copies.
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
		batch = batch[:0]
		size = 0
		return err
	}

	err := from.View(ctx, func(tx *persist.Tx) error {
		for key, value := range tx.Prefix(nil) {
			batch = append(batch, entry{bytes.Clone(key), bytes.Clone(value)})
			size += len(key) + len(value)
			if size >= copyBatchBytes {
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
