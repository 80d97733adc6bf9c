package cluster

import (
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/node"
)

// folderIsLater reports whether the cluster folder has saved a later node policy than the source's. It compares the epochs
// too, because version numbers are comparable only within one history.
func (f *recoverApproveFlags) folderIsLater(source *node.ArchiveReport) bool {
	hasPolicy := len(f.folderPolicy.Constraints) > 0
	return hasPolicy && (f.folderEpoch > source.Epoch || f.folderPolicy.Version > source.NodePolicy)
}

// checkRevokedBuilds refuses a history from the middle of an upgrade, whose node policy allows both the recovering build
// and a build that was revoked later. The revoked build could join the new epoch before the operators revoke it again.
//
// The statement cannot prevent that by replacing the policy. A policy change needs a sequence number, and the report
// provides one only if the history's policy does not allow the recovering build.
func (f *recoverApproveFlags) checkRevokedBuilds(s *cli.Streams, owners *ownerFlags, verified *verifiedReport, view *statementView) error {
	revoked, err := f.revokedBuilds(s, owners, verified, view)
	if err != nil || len(revoked) == 0 {
		return err
	}
	problem := fmt.Sprintf("this history allows a node build that you have revoked since: %q.\n"+
		"Whoever hosts the machines could start that build in the new epoch, and it would get the root secrets", revoked)
	if owners.ignoreJournal {
		s.Notice("WARNING: " + problem + ". Revoke it again at once after the restore")
		return nil
	}
	return fmt.Errorf("nothing was signed: %s.\n"+
		"Start anew with 'cluster restore --again' and a snapshot from after the revocation.\n"+
		"If there is none, and you still trust that build, for example because the upgrade was never completed, add --%s", problem, ignoreJournalFlag)
}

// revokedBuilds returns the constraints that the new epoch would allow, although the operators have removed them.
func (f *recoverApproveFlags) revokedBuilds(s *cli.Streams, owners *ownerFlags, verified *verifiedReport, view *statementView) ([]string, error) {
	source := verified.report.Archive(view.Statement.Source.ServerID)
	allowed := source.Constraints
	if view.Admits != nil {
		allowed = view.Admits.Constraints
	}

	// Consult the journals too, because the folder may be outdated, or may have been recreated from the snapshot.
	signers, err := owners.readJournals(s)
	if err != nil {
		return nil, err
	}
	var removed []string // the constraints that the journals record as revoked
	for _, signed := range signers {
		last := signed.LastNodePolicy(verified.id, verified.manifest)
		// Skip a journal that is behind the folder, whose newer policy may allow such a build again.
		if last != nil && !f.folderPolicy.Newer(last.NodePolicy) {
			removed = append(removed, last.Revoked...)
		}
	}

	current := slices.Concat(f.folderPolicy.Constraints, verified.judge.Admit) // a build of --admit is newer than the folder
	var revoked []string
	for _, line := range allowed {
		folderLacksIt := f.folderIsLater(source) && !slices.Contains(current, line)
		if folderLacksIt || slices.Contains(removed, line) {
			revoked = append(revoked, line)
		}
	}
	return revoked, nil
}
