package recovery

import (
	"bytes"
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// joinPendingVersions rewrites pendingApprovalsFile as a single document. The file has several versions if operators have
// signed at the same time in their own git clones, and git has merged the results. The signatures are verified later, like
// those of any file.
func (r *restorer) joinPendingVersions(enclave api.ID) error {
	if !r.documents.Has(pendingApprovalsFile) {
		return nil
	}
	name := r.documentPath(pendingApprovalsFile)
	text, err := r.Streams.ReadText(name, node.MaxRecoveryFile)
	if err != nil {
		return err
	}
	joined, err := joinApprovals(clusterfolder.MergedVersions(text), enclave)
	if err != nil {
		return fmt.Errorf("%s is damaged. Remove that file, and let the operators sign again: %w", name, err)
	}
	if joined == nil {
		return r.documents.Remove(pendingApprovalsFile)
	}
	return clusterfolder.WriteMergeable(string(r.documents), pendingApprovalsFile, joined.RecoveryApprovals)
}

// joinApprovals selects one statement for the enclave, and returns it with the signatures from all versions that contain this
// statement. It returns nil if no version is for the enclave. If the statements differ, it selects as supersedes says.
func joinApprovals(versions [][]byte, enclave api.ID) (joined *signedApprovals, err error) {
	for _, raw := range versions {
		var version signedApprovals
		if err := api.DecodeJSON(raw, node.MaxRecoveryFile, &version.RecoveryApprovals); err != nil {
			return nil, err
		}
		version.statement, err = api.ParseRecovery(version.Statement)
		if err != nil {
			return nil, err
		}
		switch {
		case version.statement.Enclave != enclave:
			continue
		case joined == nil || supersedes(version.statement, joined.statement):
			joined = &version
		case bytes.Equal(version.Statement, joined.Statement):
			joined.addSignaturesOf(version.RecoveryApprovals)
		}
	}
	return joined, nil
}

// supersedes reports whether a statement is preferred to the other one. The higher epoch wins. Within one epoch, a statement
// that accepts the loss of entries wins.
func supersedes(statement, other *api.RecoveryStatement) bool {
	if statement.Epoch != other.Epoch {
		return statement.Epoch > other.Epoch
	}
	return statement.AcceptsEntries() && !other.AcceptsEntries()
}

func (s *signedApprovals) addSignaturesOf(other node.RecoveryApprovals) {
	s.Approvals = append(s.Approvals, other.Approvals...)
	if s.NodePolicy != nil && other.NodePolicy != nil {
		s.NodePolicy.Approvals = append(s.NodePolicy.Approvals, other.NodePolicy.Approvals...)
	}
	if s.Terms != nil && other.Terms != nil {
		s.Terms.Approvals = append(s.Terms.Approvals, other.Terms.Approvals...)
	}
}
