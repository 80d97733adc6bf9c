package recovery

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/nodesetup"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// snapshotCopies is the prefix of the directories on the recovering node that receive a snapshot's files.
const snapshotCopies = "snapshot-"

// makeFolderFromSnapshot recreates a lost cluster folder. Without the original folder, only --cluster-id and the journals
// can reveal that the snapshot was swapped.
func (r *Restore) makeFolderFromSnapshot() error {
	if r.options.snapshotName == "" || r.options.clusterID == "" {
		return cli.Usagef("%s is not your own cluster folder: it has no %s, or it was made from a snapshot. Specify the folder of 'claviger cluster init'.\n"+
			"If that is lost, give a SNAPSHOT, and --cluster-id from your own records, such as a client's configuration. Never take the id from the snapshot",
			r.Dir, manageapi.ClusterFile)
	}
	if _, err := r.readSnapshot(filepath.Dir(filepath.Clean(r.Dir)), r.options.clusterID); err != nil {
		return err
	}
	return r.snapshot.MakeFolder(r.Streams, r.Dir, files.NewKey)
}

// readSnapshot unpacks the snapshot into a directory below parent, and returns that directory. It refuses a snapshot of
// another cluster, and one that does not match --sha256.
func (r *Restore) readSnapshot(parent, clusterID string) (unpacked string, err error) {
	r.snapshot, err = snapshot.Read(r.Streams, r.options.snapshotName, parent)
	if err != nil {
		return "", err
	}
	unpacked, err = r.snapshot.Unpack()
	if err != nil {
		return "", err
	}
	snapshotFile, err := clusterfile.Read(filepath.Join(unpacked, manageapi.ClusterFile))
	if err != nil {
		return "", fmt.Errorf("%s: %w: %w", r.options.snapshotName, snapshot.ErrDamaged, err)
	}
	if err := (&evidenceOptions{clusterID: clusterID}).checkCluster(r.options.snapshotName, snapshotFile.ClusterID); err != nil {
		return "", err
	}
	if r.options.sha256 == "" {
		return unpacked, nil
	}

	want, err := api.ParseID(strings.ToLower(strings.TrimSpace(r.options.sha256)))
	if err != nil {
		return "", cli.Usagef("--sha256 %.80q: write the 64 hex digits that 'claviger cluster snapshot' has printed", r.options.sha256)
	}
	if want != r.snapshot.SHA256 {
		return "", fmt.Errorf("%s does not match --sha256, so it is another snapshot, or was altered or zipped again. Use a copy of the original file", r.options.snapshotName)
	}
	return unpacked, nil
}

// openSnapshot verifies the snapshot, if one was given, and adds its folders to r.snapshotSources. The restore uses only
// the archives, the wrapped roots and the encrypted shares in it.
func (r *Restore) openSnapshot() error {
	if r.options.snapshotName == "" || r.snapshot != nil {
		return nil
	}
	unpacked, err := r.readSnapshot(filepath.Join(r.Dir, clusterspec.SnapshotsDir), r.file.ClusterID.String())
	if err != nil {
		return err
	}
	if err := r.checkRecords(); err != nil {
		return err
	}
	r.unpacked = unpacked

	// In a snapshot, CollectedDir contains only shares.
	folders := slices.DeleteFunc(foldersWithData(unpacked), func(name string) bool { return name == clusterspec.CollectedDir })
	if len(folders) == 0 || len(folders) > api.MaxMembers {
		return fmt.Errorf("%s: %w: it has the files of %d nodes", r.options.snapshotName, snapshot.ErrDamaged, len(folders))
	}
	for i, name := range folders {
		r.snapshotSources = append(r.snapshotSources, copySource{
			name:     fmt.Sprintf("%s%.8s-%d", snapshotCopies, r.snapshot.SHA256, i+1),
			folder:   manageapi.Folder(filepath.Join(unpacked, name)),
			archives: 1, // a snapshot contains only the current archive of each node
		})
	}
	return nil
}

// checkRecords refuses a snapshot that the cluster folder has not recorded, unless the operator vouches for it with
// --sha256. The enclave itself would accept any genuine history, even one that former operators have written, and would
// add the folder's newer root secrets to it.
func (r *Restore) checkRecords() error {
	records, err := snapshot.ReadRecords(r.Dir)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(records, func(record snapshot.Record) bool { return record.SHA256 == r.snapshot.SHA256 })
	if at < 0 && r.options.sha256 == "" {
		return cli.Usagef("%s is not listed in %s, so nothing shows that you have taken it.\n"+
			"If it was unpacked and zipped again, its hash has changed, so use a copy of the original file.\n"+
			"Otherwise update your copy of the folder, or add --sha256 with the hash that 'claviger cluster snapshot' printed at the time. Do not compute it from a file that others have stored",
			r.options.snapshotName, filepath.Join(r.Dir, snapshot.RecordsFile))
	}
	if at < 0 {
		return nil
	}
	fmt.Fprintf(r.progressWriter(), "%s was taken on %s. That date is only the snapshot's: a node or its disk may have a later history, which the restore then continues.\n",
		cli.OneLine(r.options.snapshotName), records[at].Taken.Format(time.RFC3339))
	if records[at].NoQuorum {
		r.Streams.Notice("warning: the snapshot was taken without a quorum, so it may lack changes from before that time")
	}
	if at < len(records)-1 {
		newest := records[len(records)-1]
		r.Streams.Notice(fmt.Sprintf("warning: a later snapshot was taken on %s. It has the SHA-256 %s", newest.Taken.Format(time.RFC3339), newest.SHA256))
	}
	return nil
}

// checkSnapshotReached fails if no history in a verified report reaches the position that the snapshot records.
func (r *recoveryRun) checkSnapshotReached(report *node.RecoveryReport) error {
	position, err := r.readSnapshotPosition()
	if err != nil {
		return err
	}
	newest := report.Archive(report.Newest)
	if newest == nil {
		return position.CheckReached(0, 0)
	}
	return position.CheckReached(newest.Epoch, newest.Index)
}

// readSnapshotPosition returns the zero Position if the run uses no snapshot.
func (r *recoveryRun) readSnapshotPosition() (snapshot.Position, error) {
	if r.snapshot != nil {
		return r.snapshot.Position, nil
	}
	if nodesetup.IsFromSnapshot(r.Dir) {
		return snapshot.ReadPosition(r.Dir)
	}
	return snapshot.Position{}, nil
}

// shareFolders returns the folders to search for the operators' encrypted shares.
func (r *Restore) shareFolders() []string {
	if r.unpacked == "" {
		return []string{r.Dir}
	}
	if r.rehearse && len(snapshot.ShareFiles(r.unpacked)) > 0 {
		return []string{r.unpacked} // a rehearsal uploads only the snapshot's wrapped roots
	}
	return []string{r.unpacked, r.Dir}
}

// keepGenesisShares copies the encrypted shares of the bootstrap from the snapshot, if the folder has none. Neither a git clone nor a
// new machine has them, and the next snapshot needs them.
func (r *Restore) keepGenesisShares() error {
	if len(snapshot.ShareFiles(r.Dir)) > 0 || r.openSnapshot() != nil || r.unpacked == "" {
		return nil // the next snapshot warns if it lacks shares
	}
	for _, name := range snapshot.ShareFiles(r.unpacked) {
		if snapshot.RenewalOf(name) > 0 { // the nodes write those again
			continue
		}
		share, err := manageapi.Folder(r.unpacked).Read(name)
		if err != nil {
			return err
		}
		_, below, _ := strings.Cut(name, "/")
		if err := clusterfolder.Write(r.Dir, clusterspec.CollectedDir+"/"+below, share); err != nil {
			return err
		}
	}
	return nil
}

// Close removes the unpacked snapshot.
func (r *Restore) Close() {
	if r.snapshot != nil {
		r.snapshot.Close()
	}
}
