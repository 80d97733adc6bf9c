// Package lastdeploy tracks the newest deployment of a project that is deployed with "data: none".
//
// Such a project can run at many sites. Each site keeps it in a separate store, but its functions get the same key
// everywhere, so no host may run code that the owner has replaced. To ensure that, a rollback register in the cluster
// holds a digest of the project's newest deployment.
package lastdeploy

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/stores"
)

// ErrBehind refuses a deployment that is not the newest.
var ErrBehind = errors.New("functions: another function host has a later deployment of the project, or has deleted it")

// ID returns the id that names a project's deployment register. The project's own id names the register of its store.
func ID(id wire.ProjectID) wire.ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/everywhere/v1", id[:]))
}

// digest is the value of the register: an 8-byte sequence number, followed by a truncated hash of code and settings.
type digest [32]byte

func digestOf(d *wire.Deployment) (value digest) {
	hash := sha256.Sum256(framing.Fields("claviger/functions/everywhere/v1", d.CodeHash[:], d.Settings))
	binary.BigEndian.PutUint64(value[:], d.Sequence)
	copy(value[8:], hash[:])
	return value
}

// deletedAt returns the register's value after a deletion. It uses the zero code hash, which no real code has.
func deletedAt(sequence uint64) digest {
	return digestOf(&wire.Deployment{Sequence: sequence})
}

func (d digest) sequence() uint64 { return binary.BigEndian.Uint64(d[:]) }

// sameCode reports whether two digests stand for the same code and settings, regardless of their sequence numbers.
func (d digest) sameCode(other digest) bool {
	return [24]byte(d[8:]) == [24]byte(other[8:]) // the 24-byte hashes after the sequence numbers
}

// isSameOrLater reports whether d is the same deployment as other, the deletion of other, or a later deployment. A register that
// holds such a digest need not be updated to other.
func (d digest) isSameOrLater(other digest) bool {
	return d == other || d == deletedAt(other.sequence()) || d.sequence() > other.sequence()
}

// Register is the deployment register of one project. On a host without rollback registers it is empty, and its methods
// do nothing.
type Register struct{ register persist.Register }

// Of returns the register of a project.
func Of(registers func(wire.ProjectID) persist.Register, id wire.ProjectID) Register {
	return Register{registers(ID(id))}
}

// readDigest returns the register's version and value. If a recovery of the cluster has left the register unconfirmed,
// it first confirms the register by presenting the given receipt.
func (r Register) readDigest(ctx context.Context, receipt []byte) (version uint64, current digest, err error) {
	version, current, err = r.register.Read(register.AsReader(ctx, receipt))
	if prover, ok := r.register.(persist.Prover); ok && errors.Is(err, persist.ErrUnconfirmed) && len(receipt) > 0 {
		if err := prover.Prove(ctx, receipt); err != nil {
			return 0, digest{}, fmt.Errorf("functions: presenting the receipt of the newest deployment: %w", err)
		}
		version, current, err = r.register.Read(ctx)
	}
	if err != nil {
		return 0, digest{}, fmt.Errorf("functions: reading which deployment is the newest: %w", err)
	}
	return version, current, nil
}

// State is what Check has found in the register.
type State struct {
	Unused   bool   // no deployment with "data: none" has ever been active
	Sequence uint64 // with ErrBehind, the sequence number that a new deployment must exceed
	Receipt  []byte // the register's latest receipt, for the caller to store
}

// Check returns ErrBehind if the register has a deployment with other code or settings, and with the same or a higher
// sequence number. If d is newer than the register's deployment and announce is set, Check records d as the newest.
func (r Register) Check(ctx context.Context, d *wire.Deployment, receipt []byte, announce bool) (s State, err error) {
	if r.register == nil {
		return s, nil
	}
	settings, _ := wire.ParseSettings(d.Settings)
	mine := digestOf(d)
	for {
		version, current, err := r.readDigest(ctx, receipt)
		s = State{Unused: version == 0, Sequence: current.sequence()}
		if err != nil {
			return s, err
		}
		if s.Unused && settings.Data != wire.DataNone { // a project with data exists at only one site
			return s, nil
		}

		sequenceTaken := version > 0 && current.sequence() >= d.Sequence // the register has d's sequence number or a higher one
		if sequenceTaken && !current.sameCode(mine) {
			return s, ErrBehind
		}
		if sequenceTaken || !announce {
			if prover, ok := r.register.(persist.Prover); ok {
				s.Receipt = prover.Receipt()
			}
			return s, nil
		}

		// Record d, and read the register again. A conflict means that another host has written first.
		if err := r.register.Swap(ctx, version+1, mine); err != nil && !errors.Is(err, persist.ErrConflict) {
			return s, fmt.Errorf("functions: announcing a deployment: %w", err)
		}
	}
}

// Withdraw records a deletion in the register. That ends the deployment with the given sequence number at all hosts,
// and also any later one that the register has. Without that record, a host with an empty disk would accept the deleted
// deployment again.
func (r Register) Withdraw(ctx context.Context, sequence uint64, receipt []byte) error {
	if r.register == nil {
		return nil
	}
	for {
		version, current, err := r.readDigest(ctx, receipt)
		if err != nil {
			return err
		}
		deleted := deletedAt(max(sequence, current.sequence()))
		if current == deleted {
			return nil
		}
		if err := r.register.Swap(ctx, version+1, deleted); !errors.Is(err, persist.ErrConflict) {
			return err
		}
	}
}

// Pass copies the newest deployment from the register of one runtime to that of another, during a handover of the
// project. Without it, replaced or deleted code could run again under the new runtime.
func Pass(ctx context.Context, from, to func(wire.ProjectID) persist.Register, id wire.ProjectID, receipt []byte) error {
	source := Of(from, id)
	target := Of(to, id)
	if source.register == nil {
		return nil
	}
	sourceVersion, newest, err := source.readDigest(ctx, receipt)
	if err != nil || sourceVersion == 0 {
		return err
	}
	if target.register == nil {
		return stores.ErrRegisterGone
	}

	for {
		version, current, err := target.readDigest(ctx, nil)
		if err != nil {
			return err
		}
		if version > 0 && current.isSameOrLater(newest) {
			return nil
		}
		if err := target.register.Swap(ctx, version+1, newest); err != nil && !errors.Is(err, persist.ErrConflict) {
			return err
		}
	}
}
