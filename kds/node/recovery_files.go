package node

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/claviger/claviger/internal/ceremony"
	"github.com/claviger/claviger/kds/api"
)

// The files of a recovery, in the directory given to NewRecoveryFiles. The host transports them. It can withhold them, but
// cannot forge them. The enclave's documents are quoted, shares are sealed to the enclave, and approvals are signed.
const (
	RecoveryRequestFile   = "recovery-request.json"   // a RecoveryRequest, written by the enclave
	RecoverySharesFile    = "recovery-shares.json"    // a list of SealedShare, supplied by the operators
	RecoveryReportFile    = "recovery-report.json"    // a RecoveryReport, written by the enclave
	RecoveryApprovalsFile = "recovery-approvals.json" // RecoveryApprovals, supplied by the operators

	// MaxRecoveryFile bounds each of these files, in bytes.
	MaxRecoveryFile = 4 << 20
)

// RecoveryFiles lets people recover a cluster by exchanging files. Use its methods as Recovery.Shares and Recovery.Approve.
// A refused file is reported. The node reads the file again after each new write, even if the content is the same, because
// the reason for the refusal may be gone.
type RecoveryFiles struct {
	dir       string
	onWritten func(path, next string, refused error)
	lastRead  map[string]fileVersion // by file name
}

// fileVersion identifies a file as it was read. The host controls modTime. That does no harm, because the host may submit
// the same file again at any time anyway.
type fileVersion struct {
	contentHash [32]byte
	modTime     int64 // Unix time in nanoseconds
}

// NewRecoveryFiles begins a ceremony in dir. It removes the files of an earlier ceremony, because they are for another
// enclave. The callback onWritten is called after each write. Its arguments are the written file, the file that is expected
// next, and the reason if the last answer was refused. It is also called when the expected file is malformed.
func NewRecoveryFiles(dir string, onWritten func(path, next string, refused error)) (*RecoveryFiles, error) {
	if err := ceremony.Begin(dir, RecoveryRequestFile, RecoverySharesFile, RecoveryReportFile, RecoveryApprovalsFile); err != nil {
		return nil, fmt.Errorf("node: recovery files: %w", err)
	}
	return &RecoveryFiles{dir: dir, onWritten: onWritten, lastRead: map[string]fileVersion{}}, nil
}

// Shares writes the request and waits for shares.
func (f *RecoveryFiles) Shares(ctx context.Context, r *RecoveryRequest, refused error) ([]SealedShare, error) {
	return writeAndAwait[[]SealedShare](ctx, f, RecoveryRequestFile, r, RecoverySharesFile, refused)
}

// Approve writes the report and waits for approvals.
func (f *RecoveryFiles) Approve(ctx context.Context, r *RecoveryReport, refused error) (*RecoveryApprovals, error) {
	a, err := writeAndAwait[RecoveryApprovals](ctx, f, RecoveryReportFile, r, RecoveryApprovalsFile, refused)
	if err != nil {
		return nil, err
	}
	return &a, nil
}

// writeAndAwait writes content to the file writeName, and then waits until the file awaitName has a new, well-formed answer.
func writeAndAwait[T any](ctx context.Context, f *RecoveryFiles, writeName string, content any, awaitName string, refused error) (T, error) {
	var answer, empty T
	if err := ceremony.WriteJSON(filepath.Join(f.dir, writeName), content); err != nil {
		return empty, fmt.Errorf("node: recovery files: %w", err)
	}
	report := func(reason error) {
		if f.onWritten != nil {
			f.onWritten(filepath.Join(f.dir, writeName), awaitName, reason)
		}
	}
	report(refused)
	err := ceremony.Await(ctx, func() error {
		answer = empty // a malformed file may have filled some fields
		return f.readIfChanged(awaitName, &answer, report)
	})
	if err != nil {
		return empty, fmt.Errorf("%w: waiting for %s: %w", ErrRecovery, awaitName, err)
	}
	return answer, nil
}

var errFileUnchanged = errors.New("the file has not been written since it was refused")

// readIfChanged decodes the named file into answer. It returns errFileUnchanged if this version of the file was read before. It
// calls report for a malformed file, once for each time that the file is written.
func (f *RecoveryFiles) readIfChanged(name string, answer any, report func(error)) error {
	path := filepath.Join(f.dir, name)
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	raw, err := ceremony.ReadText(path, MaxRecoveryFile)
	version := fileVersion{contentHash: sha256.Sum256(raw), modTime: info.ModTime().UnixNano()}
	if f.lastRead[name] == version {
		return errFileUnchanged
	}
	f.lastRead[name] = version // also after a read error, so that it is reported only once
	if err == nil {
		err = api.DecodeJSON(raw, MaxRecoveryFile, answer)
	}
	if err != nil {
		report(fmt.Errorf("%s: %w", name, err))
	}
	return err
}
