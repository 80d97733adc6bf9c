// Package lastdeploy knows which deployment of a project without data is the newest.
//
// Every site can have such a project, each in a store of its own, and its functions get the same key everywhere. So no host may run code that the
// owner has replaced. One register of the project holds a digest of the newest deployment.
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
	"github.com/claviger/claviger/internal/lifecycle/stores"
)

// ErrBehind refuses a deployment that is not the newest.
var ErrBehind = errors.New("functions: another function host has a later deployment of the project, or has deleted it")

// ID names the register, in place of the project's id.
func ID(id wire.ProjectID) wire.ProjectID {
	return sha256.Sum256(framing.Fields("claviger/functions/everywhere/v1", id[:]))
}

// digest is the value of the register: a sequence number, and a hash of code and settings.
type digest [32]byte

func digestOf(d *wire.Deployment) (n digest) {
	hash := sha256.Sum256(framing.Fields("claviger/functions/everywhere/v1", d.CodeHash[:], d.Settings))
	binary.BigEndian.PutUint64(n[:], d.Sequence)
	copy(n[8:], hash[:])
	return n
}

// deletedAt is the value after a deletion. No code has the zero hash.
func deletedAt(sequence uint64) digest {
	return digestOf(&wire.Deployment{Sequence: sequence})
}

func (n digest) sequence() uint64 { return binary.BigEndian.Uint64(n[:]) }

// sameCode reports whether both have the same code and settings, under any sequence number.
func (n digest) sameCode(m digest) bool {
	return [24]byte(n[8:]) == [24]byte(m[8:])
}

// Register is the register of one project. A host without registers has none.
type Register struct{ register persist.Register }

// Of returns the register of a project.
func Of(registers func(wire.ProjectID) persist.Register, id wire.ProjectID) Register {
	return Register{registers(ID(id))}
}

// read confirms the register with its last receipt, if a recovery has left it unconfirmed.
func (r Register) read(ctx context.Context, receipt []byte) (version uint64, now digest, err error) {
	version, now, err = r.register.Read(ctx)
	if errors.Is(err, persist.ErrUnconfirmed) && len(receipt) > 0 {
		if err := r.Present(ctx, receipt); err != nil {
			return 0, digest{}, fmt.Errorf("functions: presenting the receipt of the newest deployment: %w", err)
		}
		version, now, err = r.register.Read(ctx)
	}
	if err != nil {
		return 0, digest{}, fmt.Errorf("functions: reading which deployment is the newest: %w", err)
	}
	return version, now, nil
}

// Present brings the register up to date after a recovery. It is no error if the receipt is not newer than the register.
func (r Register) Present(ctx context.Context, receipt []byte) error {
	prover, ok := r.register.(persist.Prover)
	if !ok {
		return nil
	}
	if err := prover.Prove(ctx, receipt); !errors.Is(err, persist.ErrUnconfirmed) {
		return err
	}
	return nil
}

// State is what Check has found.
type State struct {
	Unused   bool   // no deployment without data has ever been in force
	Sequence uint64 // with ErrBehind, the number to exceed
	Receipt  []byte
}

// Check returns ErrBehind for a deployment that is older than the newest. With enter, a newer one becomes the newest.
func (r Register) Check(ctx context.Context, d *wire.Deployment, receipt []byte, enter bool) (s State, err error) {
	if r.register == nil {
		return s, nil
	}
	settings, _ := wire.ParseSettings(d.Settings)
	for mine := digestOf(d); ; {
		n, now, err := r.read(ctx, receipt)
		s = State{Unused: n == 0, Sequence: now.sequence()}
		switch later := n > 0 && now.sequence() >= d.Sequence; {
		case err != nil, n == 0 && settings.Data != wire.DataNone: // a project with data is at one site
			return s, err
		case later && !now.sameCode(mine):
			return s, ErrBehind
		case later, !enter:
			if prover, ok := r.register.(persist.Prover); ok {
				s.Receipt = prover.Receipt()
			}
			return s, nil
		}
		if err := r.register.Swap(ctx, n+1, mine); err != nil && !errors.Is(err, persist.ErrConflict) {
			return s, fmt.Errorf("functions: announcing a deployment: %w", err)
		}
	}
}

// Withdraw ends a deployment at all hosts, and any later one with it. Otherwise a host with an empty disk would take it again.
func (r Register) Withdraw(ctx context.Context, sequence uint64, receipt []byte) error {
	for r.register != nil {
		n, now, err := r.read(ctx, receipt)
		deleted := deletedAt(max(sequence, now.sequence()))
		if err != nil || now == deleted {
			return err
		}
		if err := r.register.Swap(ctx, n+1, deleted); !errors.Is(err, persist.ErrConflict) {
			return err
		}
	}
	return nil
}

// Pass tells the runtime that a project is handed to which deployment is the newest. Otherwise replaced or deleted code would run again.
func Pass(ctx context.Context, from, to func(wire.ProjectID) persist.Register, id wire.ProjectID, receipt []byte) error {
	source, target := Of(from, id), Of(to, id)
	if source.register == nil {
		return nil
	}
	n, newest, err := source.read(ctx, receipt)
	if n > 0 && target.register == nil {
		return stores.ErrRegisterGone
	}
	for err == nil && n > 0 {
		m, there, err := target.read(ctx, nil)
		if err != nil || (m > 0 && (there == newest || there == deletedAt(newest.sequence()) || there.sequence() > newest.sequence())) {
			return err
		}
		if err := target.register.Swap(ctx, m+1, newest); err != nil && !errors.Is(err, persist.ErrConflict) {
			return err
		}
	}
	return err
}
