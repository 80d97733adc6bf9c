package cluster

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// pendingApprovalsFile has the signatures that await the next operator.
const pendingApprovalsFile = "pending-approvals.json"

// restoreStatement is a recovery statement that 'cluster restore' has derived from a verified report.
type restoreStatement struct {
	recoverApproveFlags
	loaded  *loaded
	view    *statementView
	raw     []byte
	history *node.ArchiveReport // the source
	loss    string              // why entries count as lost, or empty
	known   api.NodePolicy      // the folder's; zero if it has none
}

// signStatement shows the statement, and adds this operator's signatures to those in the folder. When they are enough, it writes the
// file that the enclave awaits.
func (r *restorer) signStatement(ctx context.Context) error {
	st, err := r.deriveStatement(ctx)
	if err != nil {
		return err
	}
	r.showStatement(st)
	if err := r.checkRevokedBuilds(st); err != nil {
		return err
	}
	if err := st.checkAbandonedRoot(r.streams, st.loaded, st.view.Statement); err != nil {
		return err
	}
	if len(r.operatorKeys) == 0 {
		return r.awaitOperators("approvals", "Nothing was signed.")
	}
	const question = "Make sure that no old node still runs, except for those that are listed as running.\nType yes to declare that, and to sign"
	if err := r.askOperator(ctx, question, "nothing was signed"); err != nil {
		return err
	}
	if err := st.sign(r.streams, st.loaded, st.raw, st.view); err != nil {
		return err
	}
	if signed := len(st.view.Approved); signed < st.view.Needed {
		return r.awaitOperators("approvals", fmt.Sprintf("%d of %d operators have signed.", signed, st.view.Needed))
	}
	approvals, err := r.documents.Read(pendingApprovalsFile)
	if err != nil {
		return err
	}
	return clusterspec.Write(string(r.documents), node.RecoveryApprovalsFile, approvals)
}

// deriveStatement makes the choices that 'recover approve' takes as flags. Each signer derives the statement from the report. Of an
// earlier signer's statement it adopts only the epoch, the source and the acceptance of a loss, which are all shown before signing.
func (r *restorer) deriveStatement(ctx context.Context) (*restoreStatement, error) {
	st, err := r.verifyReport(ctx)
	if err != nil {
		return nil, err
	}
	pending, err := r.readPending(st.loaded)
	if err != nil {
		return nil, err
	}
	if pending != nil && r.source == "" {
		st.source = pending.statement.Source.ServerID.String()
	}
	if st.history, err = st.loaded.sourceArchive(st.source); err != nil {
		return nil, errors.Join(err, unreadableArchives(st.loaded.report))
	}
	st.loss = r.reasonForLoss(st)
	if st.loss == "" && pending != nil && pending.statement.AcceptsEntries() {
		st.loss = "another operator has declared the nodes' disks outdated"
	}
	st.acceptEntries = st.loss != ""
	if r.spec.Moves > 0 && r.record.JoinKey != "" {
		st.after = termsFlags{movesBy: r.record.JoinKey, movesAllow: r.spec.Moves}
	}
	if st.folderIsLater() { // a history from before an upgrade
		st.currentPolicy = st.known.Constraints
	}
	return st, r.chooseEpoch(st, pending)
}

// folderIsLater reports whether the folder's node policy was seen after the source's. Versions count only within one history.
func (st *restoreStatement) folderIsLater() bool {
	hasPolicy := len(st.known.Constraints) > 0
	return hasPolicy && (st.folderEpoch > st.history.Epoch || st.known.Version > st.history.NodePolicy)
}

// checkRevokedBuilds refuses a history from the middle of an upgrade, which allows both the recovering build and a revoked one. The
// report then lacks the sequence number for a new node policy, and a revoked build could join before the operators revoke it again.
func (r *restorer) checkRevokedBuilds(st *restoreStatement) error {
	revoked, err := r.revokedBuilds(st)
	if err != nil || len(revoked) == 0 {
		return err
	}
	problem := fmt.Sprintf("this history allows a node build that you have revoked since: %q.\n"+
		"Whoever hosts the machines could start that build in the new epoch, and it would get the root secrets", revoked)
	if r.ignoreJournal {
		r.streams.Notice("WARNING: " + problem + ". Revoke it again at once after the restore")
		return nil
	}
	return fmt.Errorf("nothing was signed: %s.\n"+
		"Start anew with --again and a snapshot from after the revocation.\n"+
		"If there is none, and you still trust that build, for example because the upgrade was never completed, add --%s", problem, ignoreJournalFlag)
}

// revokedBuilds returns the constraints that the new epoch would allow, although the operators have removed them.
func (r *restorer) revokedBuilds(st *restoreStatement) ([]string, error) {
	allowed := st.history.Constraints
	if st.view.Admits != nil {
		allowed = st.view.Admits.Constraints
	}
	signers, err := r.readJournals(r.streams) // the folder may be outdated, or made from the snapshot
	if err != nil {
		return nil, err
	}
	var removed []string
	for _, signed := range signers {
		last := signed.LastNodePolicy(r.file.ClusterID, r.manifest)
		if last != nil && !st.known.Newer(last.NodePolicy) {
			removed = append(removed, last.Revoked...)
		}
	}
	var revoked []string
	for _, line := range allowed {
		folderLacksIt := st.folderIsLater() && !slices.Contains(st.known.Constraints, line)
		if folderLacksIt || slices.Contains(removed, line) {
			revoked = append(revoked, line)
		}
	}
	return revoked, nil
}

// verifyReport fetches the report, and verifies it against the folder and the operators' journals.
func (r *restorer) verifyReport(ctx context.Context) (*restoreStatement, error) {
	st := &restoreStatement{recoverApproveFlags: recoverApproveFlags{
		recoverFlags: r.evidenceFlags(),
		after:        termsFlags{noMoves: true},
		source:       r.source,
		destroyed:    []string{everyServer},
		abandonRoot:  r.abandonRoot,
		keys:         r.operatorKeys,
		journals:     r.journals,
		out:          r.documentPath(pendingApprovalsFile),
	}}
	var err error
	if st.report, err = r.download(ctx, node.RecoveryReportFile); err != nil {
		return nil, err
	}
	if st.loaded, err = st.open(r.streams, st.report); err != nil {
		return nil, err
	}
	if _, err := r.confirm(r.streams, st.loaded.report, st.loaded.judge, st.named); err != nil {
		return nil, fmt.Errorf("nothing was signed: %w", err)
	}
	st.known, st.folderEpoch, err = clusterspec.ReadPolicy(filepath.Join(r.dir, clusterspec.PolicyFile), r.file.Manifest)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return st, nil
}

// signedApprovals is a file with the signatures of a recovery statement.
type signedApprovals struct {
	node.RecoveryApprovals
	statement *api.RecoveryStatement
}

// readApprovals returns nil for a missing file.
func (r *restorer) readApprovals(name string) (*signedApprovals, error) {
	if !r.documents.Has(name) {
		return nil, nil
	}
	var signed signedApprovals
	err := readJSON(r.streams, r.documentPath(name), &signed.RecoveryApprovals)
	if err != nil {
		return nil, err
	}
	if signed.statement, err = api.ParseRecovery(signed.Statement); err != nil {
		return nil, fmt.Errorf("%s: %w", r.documentPath(name), err)
	}
	return &signed, nil
}

// signedStatement returns the statement that has enough signatures, or nil.
func (r *restorer) signedStatement() (*api.RecoveryStatement, error) {
	signed, err := r.readApprovals(node.RecoveryApprovalsFile)
	if err != nil || signed == nil {
		return nil, err
	}
	return signed.statement, nil
}

// readPending returns what an operator has signed for this enclave, or nil.
func (r *restorer) readPending(l *loaded) (*signedApprovals, error) {
	pending, err := r.readApprovals(pendingApprovalsFile)
	if err != nil || pending == nil || pending.statement.Enclave != l.report.Enclave {
		return nil, err
	}
	operators := l.operatorsOf(l.report.Archive(pending.statement.Source.ServerID))
	if len(operators.Collect(pending.Statement, pending.Approvals)) == 0 {
		return nil, fmt.Errorf("no operator has signed %s. Remove that file, and repeat this command", r.documentPath(pendingApprovalsFile))
	}
	return pending, nil
}

// reasonForLoss says why the source may lack entries. An entry is acknowledged once a quorum has it, so only the disks or the memory of
// a quorum show that nothing is missing. An assumed loss costs a repair, while an unnoticed one can revive a revoked build.
func (r *restorer) reasonForLoss(st *restoreStatement) string {
	source := st.history
	entries := journal.ReadIntact(r.streams, append(journal.Paths(r.operatorKeys...), r.journals...), r.file.ClusterID)
	ahead := slices.IndexFunc(entries, func(e journal.Entry) bool { return e.IsAheadOf(source.Source()) })
	current, slots := r.countCurrentNodes(st.loaded.report, source.Epoch)
	stoppedAsPlanned := source.Ended && source.Final && current > 0
	switch {
	case current == 0:
		return "no node's disk or memory is left of that epoch"
	case source.Leaves != "":
		return source.Leaves
	case r.isAheadOfAllNodes(st.loaded.report, source):
		return "the nodes' disks are older than this history, so they are backup copies"
	case r.record.OutdatedDisks:
		return "an operator has declared the nodes' disks outdated"
	case st.folderEpoch > source.Epoch || (st.folderEpoch == source.Epoch && st.known.Version > source.NodePolicy):
		return "the cluster folder has seen a later state"
	case ahead >= 0:
		return entries[ahead].Origin + " has seen a later state"
	case 2*current <= slots && !stoppedAsPlanned:
		return fmt.Sprintf("only %d of %d nodes are left, and the others may have had later entries", current, slots)
	}
	return ""
}

// countCurrentNodes counts the slots of an epoch, and those whose disk or memory the enclave has read.
func (r *restorer) countCurrentNodes(report *node.RecoveryReport, epoch uint64) (current, slots int) {
	all, read := map[string]bool{}, map[string]bool{}
	for _, server := range report.Servers {
		if server.Epoch >= epoch && server.Slot != "none" { // the name for a server that has lost its slot
			all[server.Slot] = true
		}
	}
	for _, a := range report.Archives {
		if a.Epoch == epoch && a.Slot != "" && r.isFromNode(&a) {
			read[a.Slot] = true
		}
	}
	return len(read), len(all)
}

// isAheadOfAllNodes reports whether a copy, such as the snapshot, has entries that no node's disk or memory has.
func (r *restorer) isAheadOfAllNodes(report *node.RecoveryReport, source *node.ArchiveReport) bool {
	return !slices.ContainsFunc(report.Archives, func(a node.ArchiveReport) bool {
		return a.Epoch == source.Epoch && a.Index >= source.Index && r.isFromNode(&a)
	})
}

// isFromNode reports whether a usable history comes from a node's disk or memory.
func (r *restorer) isFromNode(a *node.ArchiveReport) bool {
	return a.Problem == "" && (a.Kind != node.KindArchive || r.isFromDisk(a))
}

func (r *restorer) isFromDisk(a *node.ArchiveReport) bool {
	return slices.ContainsFunc(r.record.DiskArchives, func(name string) bool { return strings.HasSuffix("/"+a.Path, "/"+name) })
}

// chooseEpoch takes the lowest epoch that is free, and completes the statement. An operator signs each epoch only once, so a statement
// that differs from one that somebody has signed needs the next epoch. The earlier signers then sign again.
func (r *restorer) chooseEpoch(st *restoreStatement, pending *signedApprovals) error {
	remembered, err := rememberedEpochs(r.streams, r.operatorKeys, r.file.ClusterID)
	if err != nil {
		return err
	}
	for _, earlier := range remembered {
		st.ended = append(st.ended, earlier.Enclave.String()) // the operator is asked whether all old nodes are destroyed
	}
	if pending != nil {
		remembered = append(remembered, rememberedEpoch{Epoch: pending.statement.Epoch, Statement: sha256.Sum256(pending.Statement)})
	}
	st.epoch = st.folderEpoch + 1
	for _, a := range st.loaded.report.Archives {
		st.epoch = max(st.epoch, a.Epoch+1)
	}
	for _, earlier := range remembered {
		st.epoch = max(st.epoch, earlier.Epoch)
	}
	if st.view, st.raw, err = st.prepare(r.streams, st.loaded); err != nil {
		return err
	}
	isTaken := slices.ContainsFunc(remembered, func(earlier rememberedEpoch) bool {
		return earlier.Epoch == st.epoch && earlier.Statement != sha256.Sum256(st.raw)
	})
	if isTaken {
		st.epoch++
		if st.view, st.raw, err = st.prepare(r.streams, st.loaded); err != nil {
			return err
		}
	}
	if pending != nil && bytes.Equal(pending.Statement, st.raw) {
		st.with = []string{r.documentPath(pendingApprovalsFile)}
	} else if pending != nil {
		r.streams.Notice("your statement differs from the one in the folder: " + difference(pending.Statement, st.view.Statement) + ". If you sign, the earlier signers must sign again")
	}
	return nil
}
