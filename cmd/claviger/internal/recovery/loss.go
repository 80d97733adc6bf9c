package recovery

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/journal"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// circumstances are what the operators know about the archives of a report, and the enclave cannot.
type circumstances struct {
	isDisk       func(*node.ArchiveReport) bool // it comes from a node's disk, and not from an earlier copy
	declaredLoss bool                           // an operator has declared the disks outdated
	relaxedFsync bool                           // cluster.yaml has 'fsync: relaxed'
	lacksRecord  bool                           // isDisk is a guess, because recordFile is not beside the report
}

// proveNothingLost returns nil only if it has proof that source contains every acknowledged entry. Otherwise the error
// says why a loss must be assumed. That only costs a repair, while an unnoticed loss can allow a revoked build again.
//
// Every recovery statement passes this decision; see decideLoss. known compares source with the operators' records.
func (c circumstances) proveNothingLost(report *node.RecoveryReport, source *node.ArchiveReport, known rollback) error {
	// 1. Only a node's own disk or memory can show how its epoch has ended. A copy says nothing about later entries.
	var ofNodes []node.ArchiveReport
	for _, a := range report.Archives {
		if a.Epoch == source.Epoch && c.isFromNode(&a) {
			ofNodes = append(ofNodes, a)
		}
	}
	if len(ofNodes) == 0 {
		return errors.New("no node's disk or memory is left of that epoch")
	}

	// 2. Nothing may contradict the disks, because a host can put back earlier ones that are intact.
	switch {
	case source.Leaves != "": // it is not the newest history, or histories have forked
		return errors.New(source.Leaves)
	case !slices.ContainsFunc(ofNodes, func(a node.ArchiveReport) bool { return a.Index >= source.Index }):
		return errors.New("the nodes' disks are older than this history, so they are backup copies or damaged")
	case known.reason != "":
		return errors.New(known.reason)
	}

	// 3. There must be proof: a planned stop, after which nothing is acknowledged, or else a quorum that has synced its
	// writes. An archive does not say which release has written it.
	stoppedAsPlanned := source.Ended && source.Final
	if !stoppedAsPlanned {
		if err := proveQuorum(report.LastVoters(), ofNodes, slotsOf(report, source.Epoch)); err != nil {
			return err
		}
		if isLoneVoterBehind(report.LastVoters(), ofNodes, source) {
			return errors.New("the only voter's disk is older than another node's, so it is a backup copy or damaged")
		}
		if c.relaxedFsync {
			return errors.New("cluster.yaml has 'fsync: relaxed', " +
				"with which nodes up to release 0.12.0 kept entries only in memory")
		}
	}

	// 4. An operator may know more. This comes last, so that later signers see the first signer's reason.
	if c.declaredLoss {
		return errors.New("an operator has declared the nodes' disks outdated")
	}
	return nil
}

// proveQuorum returns nil if the newest history would win an election among the voters of its last configuration. By
// Raft's leader completeness, it then has every committed entry. A voter takes part only with its own, whole history:
// another boot in the same slot is another server.
//
// A torn last write was never acknowledged, but damage to the end of an archive can look the same. So torn archives
// count only if a power cut explains everything: no voter's history is missing, and none has other damage. A lone
// voter has no second disk to confirm that. It is trusted only in a cluster of one slot, where every power cut would
// otherwise need a repair.
func proveQuorum(voters []api.ID, histories []node.ArchiveReport, slots map[string]bool) error {
	var whole, torn int
	for _, a := range histories {
		if !slices.Contains(voters, a.ServerID) {
			continue
		}
		switch a.Torn {
		case "":
			whole++
		case node.TornLastWrite:
			torn++
		}
	}
	hasQuorum := 2*whole > len(voters)
	isLoneVoter := len(voters) == 1 && len(slots) > 1
	isPowerCut := torn > 0 && whole+torn == len(voters) && !isLoneVoter
	if hasQuorum || isPowerCut {
		return nil
	}
	if isLoneVoter {
		return fmt.Errorf("the last voter (server %.16s) has no whole history here, and it may have had later entries", voters[0])
	}
	return fmt.Errorf("only %d of %d nodes are left with a whole history, and the others may have had later entries",
		whole, len(voters))
}

// slotsOf returns the slots that the histories of an epoch list.
func slotsOf(report *node.RecoveryReport, epoch uint64) map[string]bool {
	slots := map[string]bool{}
	for _, s := range report.Servers {
		if s.Epoch >= epoch && s.Slot != noSlot {
			slots[s.Slot] = true
		}
	}
	return slots
}

// isLoneVoterBehind reports whether there is one voter, and its history lacks the end of source. A lone voter syncs each
// entry before it sends it, so its disk is then outdated. No other voter makes up for that, as one does in a larger quorum.
func isLoneVoterBehind(voters []api.ID, histories []node.ArchiveReport, source *node.ArchiveReport) bool {
	return len(voters) == 1 && !slices.ContainsFunc(histories, func(a node.ArchiveReport) bool {
		return a.ServerID == voters[0] && a.Term == source.Term && a.Index == source.Index
	})
}

// isFromNode reports whether a usable history comes from a node's disk or memory.
func (c circumstances) isFromNode(a *node.ArchiveReport) bool {
	isFromMemory := a.Kind != node.KindArchive
	return a.Problem == "" && (isFromMemory || c.isDisk(a))
}

// readCircumstances returns what the cluster folder around a report knows. If no command has recorded the archives'
// origin there, the operators have chosen them, and declare backup copies with --accept-lost-entries.
func readCircumstances(report string, declaredLoss bool) (circumstances, error) {
	c := circumstances{isDisk: func(a *node.ArchiveReport) bool { return !isSnapshotCopy(a) }, lacksRecord: true}
	documents := manageapi.Folder(filepath.Dir(report))
	if documents.Has(recordFile) {
		var record restoreRecord
		if err := record.readFrom(documents); err != nil {
			return circumstances{}, err
		}
		c = record.circumstances()
	}
	dir := folderOfDocument(report)
	c.declaredLoss = c.declaredLoss || declaredLoss
	if !manageapi.Folder(dir).Has(manageapi.ClusterFile) { // other tools have a cluster.yaml too
		return c, nil
	}
	spec, err := clusterspec.Read(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return circumstances{}, err
	}
	c.relaxedFsync = spec.HasRelaxedFsync()
	return c, nil
}

func (r *restoreRecord) circumstances() circumstances {
	return circumstances{isDisk: r.isFromDisk, declaredLoss: r.OutdatedDisks}
}

// isFromDisk reports whether the archive's path ends with one of DiskArchives. The slashes make sure that only whole
// path elements match.
func (r *restoreRecord) isFromDisk(a *node.ArchiveReport) bool {
	return slices.ContainsFunc(r.DiskArchives, func(name string) bool { return strings.HasSuffix("/"+a.Path, "/"+name) })
}

// describeUnknownOrigin warns if uploaded archives have counted as disks, although they may be old copies.
func (c circumstances) describeUnknownOrigin(report *node.RecoveryReport) []string {
	hasUploads := slices.ContainsFunc(report.Archives, func(a node.ArchiveReport) bool {
		return strings.Contains("/"+a.Path, "/"+manageapi.CopiesDir+"/")
	})
	if !c.lacksRecord || !hasUploads {
		return nil
	}
	return []string{
		"the archives count as current disks, because no " + recordFile + " beside the report says which are copies",
		"Get that file from the operator who has started the recovery, or add --accept-lost-entries for copies",
	}
}

// describeTruncated lists the archives of an epoch that were not read to their end, whether or not that causes a loss.
func describeTruncated(report *node.RecoveryReport, epoch uint64) (lines []string) {
	for _, a := range report.Archives {
		if a.Epoch == epoch && a.Torn != "" {
			lines = append(lines, cli.OneLine(fmt.Sprintf("the archive of node %s (server %.16s) was read up to entry %d: %s",
				cmp.Or(a.Slot, noSlot), a.ServerID, a.Index, a.Torn)))
		}
	}
	return lines
}

// describeUnchecked names the journals' last writes if they have no Raft index, so that nothing shows whether a history
// of that epoch has them. They cause no assumed loss, because every power cut would then need a repair.
func (p *operatorsProof) describeUnchecked(epoch uint64) []string {
	var checkedUntil time.Time
	for _, record := range p.records {
		if record.Epoch == epoch && record.Index > 0 && !record.NoQuorum {
			checkedUntil = record.Taken
		}
	}
	subjects := describeSubjects(journal.WithoutPosition(p.entries, epoch, checkedUntil))
	if subjects == "" {
		return nil
	}
	return []string{
		"the journals have no log position for their last writes to " + subjects,
		"Releases up to 0.12.0 recorded none. Older disks may lack these writes, so check them afterwards",
	}
}
