package persist

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/register"
)

// Register is the freshness of one store: a cell outside the host's reach that
// holds the newest version number and the digest of the state at it. A register
// never used holds version 0 and a zero digest.
type Register interface {
	// Read returns the cell.
	Read(ctx context.Context) (version uint64, digest [32]byte, err error)
	// Swap sets the cell to (version, digest) if it holds version-1 now, and
	// succeeds again when it already holds exactly (version, digest). When the
	// cell holds anything else it returns an error that is ErrConflict and the
	// cell is unchanged. After any other error the outcome is unknown.
	Swap(ctx context.Context, version uint64, digest [32]byte) error
}

// Prover is a Register that signs what it holds and can fall behind: a cluster that was recovered from an earlier state of
// its own knows its registers as they were then. Such a register is unconfirmed: Read returns what it knows, which may be old,
// with an error that is ErrUnconfirmed, and Swap returns that error and changes nothing. A newer receipt confirms it, or the
// word of people who may give it.
type Prover interface {
	Register
	// Receipt returns the register's signed word on the newest version that this Prover has read or swapped in, of up to
	// MaxReceipt bytes; nil if it has none. The store keeps it beside its data.
	Receipt() []byte
	// Prove shows an unconfirmed register a receipt. If that is newer than what the register holds, the register takes it over
	// and is confirmed. Otherwise Prove returns an error that is ErrUnconfirmed. A confirmed register changes nothing.
	Prove(ctx context.Context, receipt []byte) error
}

// Acceptor is a Register that people can let take an earlier state of the store, such as a restored backup, by its digest.
type Acceptor interface {
	Register
	// HowToAccept says who can do so for a state, and with which command.
	HowToAccept(state [32]byte) string
}

// RemovableRegister is a Register that can end for good, with the store that it belongs to.
type RemovableRegister interface {
	Register
	// Remove removes the register if it holds exactly this. From then on everything that is asked of it fails with an error that is ErrRemoved.
	Remove(ctx context.Context, version uint64, digest [32]byte) error
}

// MaxReceipt bounds a receipt in bytes.
const MaxReceipt = register.MaxReceipt

// registerTimeout bounds each call that decides a written transaction. The
// caller's cancellation does not: giving up there would only leave the outcome
// unknown.
const registerTimeout = 15 * time.Second

// receiptOf returns what a register has signed last.
func receiptOf(r Register) []byte {
	if p, ok := r.(Prover); ok {
		if receipt := p.Receipt(); len(receipt) <= MaxReceipt {
			return receipt
		}
	}
	return nil
}

// ofRegister is an ErrRegister with its reason.
type ofRegister struct{ error }

// Is matches ErrRegister.
func (e ofRegister) Is(target error) bool { return target == ErrRegister }

func (e ofRegister) Unwrap() error { return e.error }

// read reads the register, and confirms it with a receipt if it has fallen behind.
func read(ctx context.Context, r Register, receipts ...[]byte) (uint64, [32]byte, error) {
	ctx = Since(ctx, Instant{}) // the register may be in a Map as well, and later transactions rely on its answer
	n, digest, err := r.Read(ctx)
	if p, ok := r.(Prover); ok && errors.Is(err, ErrUnconfirmed) {
		for _, receipt := range receipts {
			if len(receipt) > 0 && p.Prove(ctx, receipt) == nil {
				n, digest, err = r.Read(ctx)
				break
			}
		}
	}
	if err != nil {
		return n, digest, ofRegister{fmt.Errorf("persist: reading the freshness register: %w", err)}
	}
	return n, digest, nil
}

// freshness says whether a version is the one that a register holds.
type freshness int

const (
	stale   freshness = iota // of another time or history
	newest                   // the register's own
	pending                  // the next: written, and nobody was told
	unknown                  // the store had no register yet, nor had the register a store
	beyond                   // later than the next: others went on meanwhile, or the register is another
)

// against compares a version with the register. One that the register holds takes over its number, which is another one after
// people have accepted an earlier state. For pending the number counts: what followed that state once does not follow it now.
func (v *version) against(n uint64, digest [32]byte) freshness {
	switch {
	case v.digest == digest:
		if v.registered != n {
			v.writtenAs = cmp.Or(v.writtenAs, v.registered)
		}
		v.registered = n
		return newest
	case v.registered == 0 && n == 0 && digest == [32]byte{}:
		return unknown
	case v.registered == 0:
		return stale
	case v.registered == n+1 && (n == 0 || v.prev == digest):
		return pending
	case v.registered > n+1:
		return beyond
	}
	return stale
}

// oldState is the ErrRolledBack of a state that people can accept.
type oldState struct {
	version, register uint64
	digest            [32]byte
	how               string // with the digest
}

func rolledBack(v *version, n uint64) error {
	return &oldState{version: v.registered, register: n, digest: v.digest}
}

func (e *oldState) Error() string {
	text := fmt.Sprintf("%v: it holds version %d, the register version %d with another digest; ", ErrRolledBack, e.version, e.register)
	if e.how != "" {
		return text + e.how
	}
	return text + fmt.Sprintf("the digest of its state is %x", e.digest)
}

func (e *oldState) Unwrap() error { return ErrRolledBack }

// advised adds to the refusal of an old state who can accept it.
func advised(r Register, err error) error {
	old, refused := errors.AsType[*oldState](err)
	if a, ok := r.(Acceptor); ok && refused && old.how == "" && !isOfHeads(err) {
		old.how = a.HowToAccept(old.digest)
	}
	return err
}

// confirm advances the register to a version that is already durable. A lost
// answer is settled by asking again: Swap is idempotent.
func confirm(ctx context.Context, r Register, version uint64, digest [32]byte) error {
	if r == nil {
		return nil
	}
	call := func(do func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), registerTimeout)
		defer cancel()
		return do(ctx)
	}
	swap := func(ctx context.Context) error { return r.Swap(ctx, version, digest) }
	err := call(swap)
	if err == nil || errors.Is(err, ErrConflict) {
		return err
	}
	if p, ok := r.(Prover); ok && errors.Is(err, ErrUnconfirmed) {
		if perr := call(func(ctx context.Context) error { return p.Prove(ctx, p.Receipt()) }); perr != nil {
			return err
		}
	}
	return call(swap)
}
