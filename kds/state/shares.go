package state

import (
	"errors"
	"fmt"

	"github.com/claviger/claviger/kds/api"
)

// shares are the Shamir shares of the new recovery key after a change of the operators. They are encrypted to the operators,
// so every node may write them to its disk.
type shares struct {
	_          struct{} `cbor:",toarray"`
	Due        uint64   // sequence number of the statement that requested the shares; 0 if there is no such statement
	Recipients []string // age recipients, in the order of the operators
	Files      [][]byte // age files in the same order; empty until an enclave has made them
}

// ShareOut delivers a new recovery key, after a change of the operators that names recipients. An enclave has made the key, and
// has encrypted a share to each recipient.
type ShareOut struct {
	_           struct{} `cbor:",toarray"`
	Epoch       uint64
	Sequence    uint64 // of the statement
	RecoveryKey []byte // public
	Files       [][]byte
}

// SharedOut is the result of ShareOut.
type SharedOut struct{ Sequence uint64 }

func (*ShareOut) kindNumber() uint64    { return kindShareOut }
func (*ShareOut) requiredLevel() uint64 { return LevelPolicies }

func (e *ShareOut) checkWellFormed() error {
	namesStatement := e.Epoch > 0 && e.Sequence > 0
	validKeySize := len(e.RecoveryKey) > 0 && len(e.RecoveryKey) <= api.MaxRecoveryKey
	validFileCount := len(e.Files) > 0 && len(e.Files) <= api.MaxOperators
	if !namesStatement || !validKeySize || !validFileCount {
		return fmt.Errorf("%w: shares without a key or without recipients", ErrEntry)
	}
	for _, f := range e.Files {
		if len(f) == 0 {
			return fmt.Errorf("%w: an empty share", ErrEntry)
		}
	}
	return nil
}

// storeShares stores the shares and the new recovery key. It accepts only one ShareOut entry for each statement.
func (d *data) storeShares(e *ShareOut) (any, error) {
	switch {
	case e.Epoch != d.epoch:
		return nil, ErrEpoch
	case e.Sequence != d.shares.Due || len(d.shares.Files) > 0:
		return nil, ErrShares
	case len(e.Files) != len(d.shares.Recipients):
		return nil, fmt.Errorf("%w: %d shares for %d operators", ErrShares, len(e.Files), len(d.shares.Recipients))
	}
	d.recoveryKey = e.RecoveryKey
	d.shares.Files = e.Files
	return SharedOut{e.Sequence}, nil
}

// ErrShares rejects shares that nobody has asked for, or that are already stored.
var ErrShares = errors.New("state: no statement of the operators waits for these shares")

// checkRestored refuses shares from a snapshot that Apply cannot produce. sequence is the sequence number of the
// operators' last statement.
func (s *shares) checkRestored(sequence uint64) error {
	withoutStatement := s.Due == 0 && (len(s.Recipients) > 0 || len(s.Files) > 0)
	wrongFileCount := len(s.Files) > 0 && len(s.Files) != len(s.Recipients)
	if s.Due > sequence || withoutStatement || len(s.Recipients) > api.MaxOperators || wrongFileCount {
		return errors.New("shares that no operators have asked for")
	}
	return nil
}

// Shares returns the sequence number of the statement that asked for shares of a new recovery key. It also returns the recipients
// and their files, in the order of the operators. The files are missing until an enclave has made them. The lists are read only.
func (m *Machine) Shares() (sequence uint64, recipients []string, files [][]byte) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.shares.Due, m.data.shares.Recipients, m.data.shares.Files
}
