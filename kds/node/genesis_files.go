package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/claviger/claviger/internal/ceremony"
	"github.com/claviger/claviger/kds/api"
)

// The files of a genesis ceremony, in the directory given to NewGenesisFiles.
const (
	StatementFile = "genesis-statement.json" // a Statement, written by the node
	ApprovalsFile = "genesis-approvals.json" // a list of Approval, supplied by the operators

	maxApprovalsSize = 64 << 10 // size limit of the approvals file, in bytes
)

// GenesisFiles lets people approve a genesis by exchanging files. Use its method Approve as Genesis.Approve.
type GenesisFiles struct {
	// Waiting, if set, is called with the reason why the approvals are not enough yet. It is called when the reason changes.
	// The node keeps waiting.
	Waiting func(reason error)

	dir       string
	onWritten func(path string)
}

// NewGenesisFiles returns a GenesisFiles that exchanges its files in dir. The callback onWritten is called with the path of the
// file that the node has written for the operators.
func NewGenesisFiles(dir string, onWritten func(path string)) *GenesisFiles {
	return &GenesisFiles{dir: dir, onWritten: onWritten}
}

// Approve writes the statement, which the operators verify and sign elsewhere. It then waits for enough approvals in the
// same directory. They may come in one file, or in several files one after the other. The host transports the files. It can
// withhold them but not forge them, because the enclave checks the signatures.
func (f *GenesisFiles) Approve(ctx context.Context, s *Statement) ([]Approval, error) {
	m, err := api.ParseManifest(s.Manifest)
	if err != nil {
		return nil, err
	}
	if _, err := s.Messages(); err != nil {
		return nil, err
	}
	// Approvals of an older statement are invalid, because the identity key is new.
	if err := ceremony.Begin(f.dir, ApprovalsFile); err != nil {
		return nil, fmt.Errorf("node: genesis files: %w", err)
	}
	path := filepath.Join(f.dir, StatementFile)
	if err := ceremony.WriteJSON(path, s); err != nil {
		return nil, fmt.Errorf("node: genesis files: %w", err)
	}
	if f.onWritten != nil {
		f.onWritten(path)
	}
	var collected []Approval
	lastReported := ""
	err = ceremony.Await(ctx, func() error {
		submitted, err := f.readApprovals()
		if err != nil {
			return f.reportWaiting(err, &lastReported)
		}
		var signers int
		collected, signers, err = s.validApprovals(&m.Operators, collected, submitted)
		if err != nil {
			return err
		}
		if uint64(signers) < m.Operators.Threshold {
			tooFew := fmt.Errorf("%s: %d of %d operators have approved this statement", ApprovalsFile, signers, m.Operators.Threshold)
			return f.reportWaiting(tooFew, &lastReported)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrApproval, err)
	}
	return collected, nil
}

// reportWaiting passes reason to Waiting if it differs from the last one. A missing file is not reported. In every case,
// reportWaiting returns reason.
func (f *GenesisFiles) reportWaiting(reason error, lastReported *string) error {
	if f.Waiting != nil && !errors.Is(reason, fs.ErrNotExist) && reason.Error() != *lastReported {
		*lastReported = reason.Error()
		f.Waiting(reason)
	}
	return reason
}

func (f *GenesisFiles) readApprovals() (list []Approval, err error) {
	raw, err := ceremony.ReadText(filepath.Join(f.dir, ApprovalsFile), maxApprovalsSize)
	if err != nil {
		return nil, err
	}
	if err := api.DecodeJSON(raw, maxApprovalsSize, &list); err != nil {
		return nil, fmt.Errorf("%s: %w", ApprovalsFile, err)
	}
	return list, nil
}
