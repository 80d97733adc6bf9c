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
	ApprovalsFile = "genesis-approvals.json" // a list of Approval, brought by the operators

	maxApprovals = 64 << 10 // bytes of the approvals file
)

// GenesisFiles is a genesis approved by people with files: its method is the
// Approve of a Genesis.
type GenesisFiles struct {
	// Waiting, where set, is told why what the operators have brought does not
	// suffice yet, once for each reason. The node goes on waiting.
	Waiting func(reason error)

	dir  string
	told func(path string)
}

// NewGenesisFiles has the ceremony in dir. Told is called with the file that the
// node has written for the operators.
func NewGenesisFiles(dir string, told func(path string)) *GenesisFiles {
	return &GenesisFiles{dir: dir, told: told}
}

// ApproveByFile returns the Approve of NewGenesisFiles.
//
// Deprecated: use NewGenesisFiles.
func ApproveByFile(dir string, told func(path string)) func(context.Context, *Statement) ([]Approval, error) {
	return NewGenesisFiles(dir, told).Approve
}

// Approve writes the statement, for operators to verify elsewhere and sign, and
// waits until the approvals of enough of them have lain beside it, in one file or
// in several that came one after the other. The files travel through the host: it
// can withhold them, and nothing else, since the signatures are checked in the
// enclave.
func (f *GenesisFiles) Approve(ctx context.Context, s *Statement) ([]Approval, error) {
	m, err := api.ParseManifest(s.Manifest)
	if err != nil {
		return nil, err
	}
	if _, err := s.Messages(); err != nil {
		return nil, err
	}
	// A fresh statement voids approvals of an older one: the identity key is new.
	if err := ceremony.Begin(f.dir, ApprovalsFile); err != nil {
		return nil, fmt.Errorf("node: genesis files: %w", err)
	}
	path := filepath.Join(f.dir, StatementFile)
	if err := ceremony.WriteJSON(path, s); err != nil {
		return nil, fmt.Errorf("node: genesis files: %w", err)
	}
	if f.told != nil {
		f.told(path)
	}
	var have []Approval
	said := ""
	err = ceremony.Await(ctx, func() error {
		brought, err := f.read()
		if err != nil {
			return f.wait(err, &said)
		}
		var signers int
		if have, signers, err = s.approved(&m.Operators, have, brought); err != nil {
			return err
		}
		if uint64(signers) < m.Operators.Threshold {
			return f.wait(fmt.Errorf("%s: %d of %d operators have approved this statement", ApprovalsFile, signers, m.Operators.Threshold), &said)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrApproval, err)
	}
	return have, nil
}

// wait tells a reason that has not been told yet. That there is no file is none.
func (f *GenesisFiles) wait(reason error, said *string) error {
	if f.Waiting != nil && !errors.Is(reason, fs.ErrNotExist) && reason.Error() != *said {
		*said = reason.Error()
		f.Waiting(reason)
	}
	return reason
}

func (f *GenesisFiles) read() (list []Approval, err error) {
	raw, err := ceremony.ReadText(filepath.Join(f.dir, ApprovalsFile), maxApprovals)
	if err != nil {
		return nil, err
	}
	if err := api.DecodeJSON(raw, maxApprovals, &list); err != nil {
		return nil, fmt.Errorf("%s: %w", ApprovalsFile, err)
	}
	return list, nil
}
