package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/register"
)

// Register is the rollback register of one store: a cell outside the host's control that holds the number and digest of
// the newest version. An unused register holds version 0 and a zero digest.
type Register interface {
	// Read returns the value of the cell.
	Read(ctx context.Context) (version uint64, digest [32]byte, err error)
	// Swap sets the cell to (version, digest) if it currently holds version-1. It also succeeds if the cell already
	// holds exactly (version, digest). If the cell holds anything else, Swap leaves it unchanged and returns an error
	// that matches ErrConflict. After any other error the outcome is unknown.
	Swap(ctx context.Context, version uint64, digest [32]byte) error
}

// Prover is a Register that issues signed receipts, and that can fall behind when its cluster is recovered from an
// earlier state. The register is then unconfirmed: Read returns the possibly outdated value together with
// ErrUnconfirmed, and Swap returns that error and changes nothing. The register is confirmed again by a receipt, or
// by a statement of its signers, the people who may override its value.
type Prover interface {
	Register
	// Receipt returns the signed receipt for the newest version that this Prover has read or swapped in, or nil. It has at
	// most MaxReceipt bytes. The store keeps it with its data.
	Receipt() []byte
	// Prove presents a receipt to an unconfirmed register. If the receipt is newer than the register's value, the register
	// adopts it and is confirmed. If the register stays unconfirmed, Prove returns ErrUnconfirmed.
	Prove(ctx context.Context, receipt []byte) error
}

// Acceptor is a Register whose signers can accept an earlier state of the store, such as a restored backup, by its digest.
type Acceptor interface {
	Register
	// HowToAccept explains who can accept the state, and with which command.
	HowToAccept(state [32]byte) string
}

// RemovableRegister is a Register that can be removed permanently, together with its store.
type RemovableRegister interface {
	Register
	// Remove removes the register if it holds exactly this version and digest. All later calls fail with ErrRemoved.
	Remove(ctx context.Context, version uint64, digest [32]byte) error
}

// MaxReceipt bounds a receipt in bytes.
const MaxReceipt = register.MaxReceipt

// registerTimeout limits each register call that decides the outcome of a transaction that is already written. Such calls
// ignore the caller's cancellation, which would only leave the outcome unknown.
const registerTimeout = 15 * time.Second

// receiptOf returns the register's latest receipt, or nil.
func receiptOf(r Register) []byte {
	if p, ok := r.(Prover); ok {
		if receipt := p.Receipt(); len(receipt) <= MaxReceipt {
			return receipt
		}
	}
	return nil
}

// isProvisional reports whether a newer receipt can still move the register, after a recovery of its cluster.
func isProvisional(r Register) bool {
	s, ok := r.(register.Settler)
	return ok && s.Provisional()
}

// receiptForSuccessor returns the receipt to store in the successor of v. After a recovery of the cluster, it first tells the register
// that v is being continued.
func receiptForSuccessor(ctx context.Context, r Register, v *version) ([]byte, error) {
	if s, ok := r.(register.Settler); ok && s.Provisional() && v.registered > 0 {
		ctx, cancel := context.WithTimeout(ctx, registerTimeout)
		defer cancel()
		if err := s.Settle(ctx, v.registered, v.digest); err != nil {
			return nil, registerError{fmt.Errorf("persist: the transaction was not written: %w", err)}
		}
	}
	return receiptOf(r), nil
}

// registerError is an ErrRegister with its reason.
type registerError struct{ error }

// Is matches ErrRegister.
func (e registerError) Is(target error) bool { return target == ErrRegister }

func (e registerError) Unwrap() error { return e.error }

// readRegister reads the register, and confirms it with a receipt if it has fallen behind.
func readRegister(ctx context.Context, r Register, receipts ...[]byte) (uint64, [32]byte, error) {
	const readOnly = false
	return readRegisterFor(ctx, r, readOnly, receipts)
}

// readRegisterFor is like readRegister. For a read-only store it presents receipts only to a register that stays provisional, because
// any other would refuse the newer ones afterwards.
func readRegisterFor(ctx context.Context, r Register, readOnly bool, receipts [][]byte) (uint64, [32]byte, error) {
	// Force a current read. The register may itself be stored in a Map, and later transactions rely on the result.
	ctx = Since(ctx, Instant{})
	n, digest, err := r.Read(register.AsReader(ctx, receipts...))
	if p, ok := r.(Prover); ok && errors.Is(err, ErrUnconfirmed) && !readOnly {
		for _, receipt := range receipts {
			if len(receipt) > 0 && p.Prove(ctx, receipt) == nil {
				n, digest, err = r.Read(ctx)
				break
			}
		}
	}
	if err != nil {
		return n, digest, registerError{fmt.Errorf("persist: reading the rollback register: %w", err)}
	}
	return n, digest, nil
}

// freshness is the result of comparing a version with the register.
type freshness int

const (
	versionStale        freshness = iota // older than the register, or from another history
	versionCurrent                       // the version that the register holds
	versionPending                       // its direct successor: written, but not confirmed or acknowledged
	versionUnregistered                  // the store has had no register, and the register is unused
	versionAhead                         // further ahead: other hosts committed meanwhile, or a recovery has set the register back
)

// compareToRegister classifies v against the register's value.
//
// If the digests match, it also modifies v: it sets v.registered to regVersion, and keeps the original number in
// v.writtenAs. The two numbers differ after signers have accepted an earlier state.
//
// A pending version must have the right number as well as the right predecessor, so that the former successors of an
// accepted state are not mistaken for its next version.
func (v *version) compareToRegister(regVersion uint64, regDigest [32]byte) freshness {
	switch {
	case v.digest == regDigest:
		if v.registered != regVersion {
			v.writtenAs = cmp.Or(v.writtenAs, v.registered)
		}
		v.registered = regVersion
		return versionCurrent
	case v.registered == 0 && regVersion == 0 && regDigest == [32]byte{}:
		return versionUnregistered
	case v.registered == 0: // v was written without a register, but the register is in use now
		return versionStale
	case v.registered == regVersion+1 && (regVersion == 0 || v.prev == regDigest): // an unused register has no digest to compare
		return versionPending
	case v.registered > regVersion+1:
		return versionAhead
	}
	return versionStale
}

// rollbackError is the ErrRolledBack for a state that signers can accept.
type rollbackError struct {
	version, register uint64
	digest            [32]byte
	advice            string // how to accept the state, including its digest
}

func newRollbackError(v *version, regVersion uint64) error {
	return &rollbackError{version: v.registered, register: regVersion, digest: v.digest}
}

// StoreIsNewer reports whether the store is ahead of its register by more than the one version that may be pending; see
// versionAhead. Package internal/workload/stores detects this method with errors.As.
func (e *rollbackError) StoreIsNewer() bool { return e.version > e.register+1 }

func (e *rollbackError) Error() string {
	problem := fmt.Sprintf("%v: it holds version %d, but the register holds version %d with another digest", ErrRolledBack, e.version, e.register)
	condition := "look for the newest copy first, because the host can cause this error on purpose; " +
		"accepting this copy ROLLS BACK the store, or RESETS it if the copy is empty; " +
		"if it is a backup that was restored on purpose, or an empty store because everything was lost"
	if e.StoreIsNewer() {
		problem = fmt.Sprintf("persist: the store is newer than its register: it holds version %d, but the register holds version %d, "+
			"probably because a recovery of the cluster has lost updates. Do not replace the store with a backup", e.version, e.register)
		condition = "if no other copy has later writes"
	}
	if e.advice == "" {
		return fmt.Sprintf("%s; the digest of its state is %x", problem, e.digest)
	}
	return problem + "; " + condition + ", " + e.advice
}

func (e *rollbackError) Unwrap() error { return ErrRolledBack }

// withAcceptAdvice adds instructions for accepting the state to a rollbackError.
func withAcceptAdvice(r Register, err error) error {
	rollback, isRollback := errors.AsType[*rollbackError](err)
	needsAdvice := isRollback && rollback.advice == "" && !isHeadsError(err)
	if a, ok := r.(Acceptor); ok && needsAdvice {
		rollback.advice = a.HowToAccept(rollback.digest)
	}
	return err
}

// advanceRegister confirms a version that is already durable. Swap is idempotent, so it is retried once if the outcome
// is unknown.
func advanceRegister(ctx context.Context, r Register, version uint64, digest [32]byte) error {
	if r == nil {
		return nil
	}
	withTimeout := func(do func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registerTimeout)
		defer cancel()
		return do(ctx)
	}
	swap := func(ctx context.Context) error { return r.Swap(ctx, version, digest) }
	err := withTimeout(swap)
	if err == nil || errors.Is(err, ErrConflict) {
		return err
	}
	if p, ok := r.(Prover); ok && errors.Is(err, ErrUnconfirmed) {
		if proveErr := withTimeout(func(ctx context.Context) error { return p.Prove(ctx, p.Receipt()) }); proveErr != nil {
			return err
		}
	}
	return withTimeout(swap)
}
