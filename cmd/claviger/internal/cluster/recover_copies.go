package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/node"
)

var errSnapshotLoses = cli.Usagef("this recovery starts from a snapshot, so all later writes are lost; sign with --accept-lost-entries")

// folderOf returns the operators' folder in which 'recover run' has put a document.
func folderOf(document string) string { return filepath.Join(filepath.Dir(document), "..") }

func isFromSnapshot(dir string) bool { return manageapi.Folder(dir).Has(snapshot.Marker) }

// rehearsesArchives reports whether a rehearsal runs as a recovery that ends at its report. That needs a spare machine: on a member, a
// later command could take it for a real recovery, although it lacks the newest archives.
func (r *recoveryRun) rehearsesArchives() bool {
	if slices.ContainsFunc(r.nodes, func(n *folderNode) bool { return n.address == r.target.address }) {
		return false
	}
	return slices.ContainsFunc(r.sources(nil), func(source copySource) bool {
		list, _ := source.folder.List() // upload reports the error
		return source.archives > 0 && hasArchive(list)
	})
}

// endRehearsal verifies the report of a rehearsal, and ends its enclave, which has the root secrets.
func (r *recoveryRun) endRehearsal(ctx context.Context, file *clusterfile.File) error {
	var report node.RecoveryReport
	if err := r.target.call(ctx, manageapi.FilesPath+manageapi.RecoveryDir+node.RecoveryReportFile, nil, &report); err != nil {
		return err
	}
	if id, err := report.ClusterID(); err != nil || id != file.ClusterID {
		return fmt.Errorf("the node has not rehearsed cluster %s; repeat this command with --again", file.ClusterID)
	}
	lines, noPolicy := r.nodePolicy()
	verifier, now, err := r.verifier(r.streams, r.target.config.Sim != nil)
	if err := errors.Join(noPolicy, err, r.order(ctx, r.target, manageapi.Waiting, nil)); err != nil {
		return err
	}
	if _, err := report.Verify(node.Judge{Verifier: verifier, Now: now, Constraints: lines}); err != nil {
		return err
	}
	var request node.RecoveryRequest
	if err := readJSON(r.streams, filepath.Join(string(r.documents), node.RecoveryRequestFile), &request); err != nil || request.Enclave != report.Enclave {
		return errors.Join(errors.New("the report is not from the enclave that got the shares; repeat the rehearsal"), err)
	}
	for _, a := range report.Archives {
		if a.Problem+a.Torn == "" {
			continue
		}
		damage := fmt.Errorf("the archive %s is damaged: %s", quoted(a.Path), quoted(a.Problem+a.Torn))
		if isFromSnapshot(r.dir) || len(r.snapshotSources) > 0 { // other copies may be of a node that lost power while it wrote
			return fmt.Errorf("%w\nTake a new snapshot", damage)
		}
		r.streams.Notice(damage.Error())
	}
	newest := report.Archive(report.Newest)
	if newest == nil || newest.Generation == 0 || newest.Refused != "" {
		return errors.New("the shares work, but no archive can be restored. Take a new snapshot")
	}
	return r.print(progress{State: "rehearsed", ClusterID: file.ClusterID, text: fmt.Sprintf(
		"REHEARSED: the shares open the root secrets, and the archives restore epoch %d up to entry %d, with %d key releases.", newest.Epoch, newest.Index, newest.LogSize)})
}

// nextFlags returns what the operators' next command needs besides its document. It names no node policy of a snapshot, because whoever
// stores the snapshot chooses that file.
func (r *recoveryRun) nextFlags(signs bool) (text string) {
	if !isFromSnapshot(r.dir) {
		if len(r.constraints) == 0 && manageapi.Folder(r.dir).Has(clusterspec.PolicyFile) {
			return " --node-policy " + remedy.Path(filepath.Join(r.dir, clusterspec.PolicyFile))
		}
		return ""
	}
	text = "\n\nAdd --cluster-id and --node-policy from your own cluster folder. Do not take them from " + remedy.Path(r.dir) +
		": whoever stores the snapshot can change those files."
	if !signs {
		return text
	}
	text += "\n\nWrites after the snapshot are lost, so 'recover approve' needs: --accept-lost-entries"
	if key, err := ReadOperator(r.streams, filepath.Join(string(r.target.folder), manageapi.JoinKeyFile)); err == nil {
		text += fmt.Sprintf(" --moves-by %x --moves-allow %d", key.Public(), clusterspec.DefaultMoves)
	}
	return text
}
