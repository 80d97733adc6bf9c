package node

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// recoveryKeyRenewer replaces the recovery key when the operators have changed. The leader makes the new key. The private
// key leaves its enclave only as encrypted shares. Every node writes the shares to its disk, with the root secrets wrapped
// (encrypted) to the new key. The old wrapped root secrets stay beside them. The old shares can always decrypt those, and
// that cannot be revoked.
type recoveryKeyRenewer struct {
	replica *replica
	dataDir string
	tune    *tuning
	log     *slog.Logger

	writing sync.Mutex                     // wrapping is randomised, so a file and its hash must change together
	written atomic.Pointer[[]file.Written] // the files on this disk for the recovery key in force
}

// SharesDir returns the directory, below DataDir, for the shares of a new recovery key. The argument is the sequence number
// of the operators' statement that requested the key.
func SharesDir(sequence uint64) string { return fmt.Sprintf("shares-%d", sequence) }

func (s *recoveryKeyRenewer) run(ctx context.Context) {
	var writtenSequence uint64 // the sequence number of the key whose shares are on this disk
	lastWarning := ""
	for pause.For(ctx, s.tune.reconcileEvery) == nil {
		sequence, recipients, files := s.replica.machine.Shares()
		var err error
		switch {
		case sequence == writtenSequence:
			continue
		case len(files) > 0: // the new key exists, and files are its encrypted shares
			err = s.writeRenewed(sequence, files)
			if err == nil {
				writtenSequence = sequence
			}
		case s.replica.isLeader(): // the new key does not exist yet
			err = s.proposeNewKey(ctx, sequence, recipients)
		}
		if err != nil && ctx.Err() == nil && err.Error() != lastWarning {
			lastWarning = err.Error()
			s.log.Warn("the operators do not have their shares of the new recovery key yet", "reason", err)
		}
	}
}

// proposeNewKey makes a recovery key, and replicates the public key with the encrypted shares.
func (s *recoveryKeyRenewer) proposeNewKey(ctx context.Context, sequence uint64, recipients []string) error {
	view := s.replica.view()
	// HandedOver returns the operators whom the statement with this sequence number appointed. The operators may have changed
	// again since.
	operators, err := api.HandedOver(view.NodePolicySigned, sequence)
	if err != nil {
		return err
	}
	public, shares, err := kds.NewRecoveryKey(operators.Threshold, uint64(len(recipients)))
	if err != nil {
		return err
	}
	entry := &state.ShareOut{Epoch: view.Epoch, Sequence: sequence, RecoveryKey: public}
	for i, share := range shares {
		file, err := share.Encrypt(recipients[i])
		if err != nil {
			return err
		}
		entry.Files = append(entry.Files, file)
	}
	_, err = s.replica.propose(ctx, entry)
	return err
}

func (s *recoveryKeyRenewer) writeRenewed(sequence uint64, files [][]byte) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.writeSharesAndRoots(sequence, files)
}

// writeCurrent writes the root secrets, wrapped to the recovery key in force. If that key was renewed, it writes the shares
// too.
func (s *recoveryKeyRenewer) writeCurrent() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if sequence, _, files := s.replica.machine.Shares(); sequence > 0 && len(files) > 0 {
		return s.writeSharesAndRoots(sequence, files)
	}
	written, err := wrapped.Write(s.dataDir, s.replica.secrets, s.replica.view().RecoveryKey)
	s.written.Store(&written)
	return err
}

func (s *recoveryKeyRenewer) writeSharesAndRoots(sequence uint64, files [][]byte) error {
	view := s.replica.view()
	dir := filepath.Join(s.dataDir, SharesDir(sequence))
	operators, err := api.HandedOver(view.NodePolicySigned, sequence)
	if err != nil {
		return err
	}
	written, err := wrapped.WriteAgain(s.dataDir, s.replica.secrets, view.RecoveryKey)
	defer s.written.Store(&written) // publishes the list as it is at the return, also after an error
	if err != nil {
		return err
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for i, share := range files {
		// The name has the share's number, and the first bytes of its operator's key.
		name := fmt.Sprintf("share-%d-%x.age", i+1, operators.Keys[i][:4])
		if err := durable.Replace(filepath.Join(dir, name), share, 0o600); err != nil {
			return err
		}
		written = append(written, file.Written{Path: filepath.Join(dir, name), Size: int64(len(share)), SHA256: sha256.Sum256(share)})
	}
	s.log.Info("wrote the encrypted shares of the new recovery key: send each operator the file named after their key, and rehearse a recovery",
		"directory", dir, "shares", len(files))
	return nil
}
