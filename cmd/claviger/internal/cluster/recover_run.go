package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/snapshot"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/kdsd"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

// recoveryRun carries the files of a recovery between the operators' folder and the door of one node.
type recoveryRun struct {
	clusterFolder
	on, from                     string
	survivors, without, receipts []string
	rehearse, again, withShares  bool
	section                      kdsd.Recovery

	target    *folderNode
	documents manageapi.Folder // what people read and answer

	snapshotSources []copySource // of a snapshot that is restored into the operators' own folder
	diskArchives    []string     // the archives of the section that begin has read from the nodes' disks
}

func recoverRunCommand(s *cli.Streams) *cobra.Command {
	var r recoveryRun
	cmd := &cobra.Command{
		Use: "run DIR", Short: "Run a recovery or rehearsal over the network",
		Long: `Runs one step of a recovery or a rehearsal on a node that is waiting in setup mode. DIR is the cluster folder, with
cluster.json. 'claviger cluster restore' does all steps in one command.

The first run copies the archives and wrapped root secrets from all nodes to DIR/SLOT/data, uploads them to the --on
node, and starts the enclave. Each run then uploads the operators' response from DIR/recovery, fetches the next document
and prints the next step. Repeat it until it prints RECOVERED or REHEARSED. To change the enclave's inputs, restart it
with --again.

--from unpacks a file from 'claviger cluster snapshot' into DIR, which must be new. No node's disk is read, so all
writes after the snapshot are lost. Use it only if the disks are gone. Whoever stores the snapshot can change its
files, so take --cluster-id and --node-policy for the next steps from your own cluster folder, and never from DIR.

A rehearsal uses only the files in DIR. Run it on a spare machine: on a restarted member, it tests only the shares.`,
		Example: "  claviger cluster recover run production --on a\n  claviger cluster recover run production --rehearse --on kds-spare.example",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if r.rehearse {
				if err := cli.Unused(cmd, "with --rehearse: it reads only the files in DIR", "survivor", "without", "receipt", "with-shares", "min-node-policy"); err != nil {
					return err
				}
			}
			if r.from != "" {
				if err := cli.Unused(cmd, "with --from: it reads only the snapshot", "survivor", "without", "with-shares"); err != nil {
					return err
				}
				if err := snapshot.Restore(s, r.from, args[0], NewKey); err != nil {
					return err
				}
			}
			if err := r.openDescribed(s, args[0]); err != nil {
				return err
			}
			return r.run(cmd.Context())
		},
	}
	r.registerOrders(cmd)
	flags := cmd.Flags()
	flags.StringVar(&r.on, "on", "", "`slot` of the node that recovers; for a rehearsal also the address of a spare machine")
	flags.BoolVar(&r.rehearse, "rehearse", false, "test the shares and archives without recovering")
	flags.StringVar(&r.from, "from", "", "snapshot `file` to restore from")
	flags.BoolVar(&r.again, "again", false, "stop the recovering enclave and start a new one")
	flags.StringSliceVar(&r.survivors, "survivor", nil, "`slot` of an old node that still runs; may be repeated")
	flags.BoolVar(&r.withShares, "with-shares", false, "ask for shares although there is a survivor")
	flags.StringSliceVar(&r.without, "without", nil, "`slot` of a node whose disk is out of reach; may be repeated")
	flags.StringArrayVar(&r.receipts, "receipt", nil, "`file` with a receipt that an app has kept; may be repeated")
	flags.Uint64Var(&r.section.MinNodePolicy, "min-node-policy", 0, "lowest `version` of the node policy to accept")
	return cmd
}

// openDescribed opens the folder with the addresses and settings that cluster.yaml has now.
func (r *recoveryRun) openDescribed(s *cli.Streams, dir string) error {
	r.documents = manageapi.Folder(filepath.Join(dir, "recovery"))
	if !manageapi.Folder(dir).Has(clusterspec.File) || isFromSnapshot(dir) {
		return r.open(s, dir)
	}
	spec, err := clusterspec.Load(dir, "")
	if err != nil {
		return err
	}
	edited, err := spec.WriteNodeConfigs(dir)
	if err != nil {
		return err
	}
	for _, slot := range edited {
		s.Notice(fmt.Sprintf("warning: %s was edited by hand, so it is used instead of the settings in %s", filepath.Join(dir, slot, nodeFile), clusterspec.File))
	}
	return r.open(s, dir)
}

func (r *recoveryRun) run(ctx context.Context) error {
	file, err := clusterfile.Read(r.clusterFile())
	if err != nil {
		return err
	}
	if err := r.choose(); err != nil {
		return err
	}
	if err := addEndpoints(&r.clusterFolder, file); err != nil { // the machines may have new addresses
		return err
	}
	n, wanted := r.target, manageapi.Recovering
	var s *manageapi.Status
	if r.rehearse {
		if !r.rehearsesArchives() {
			wanted = manageapi.Rehearsing
		}
		s, err = r.awaitRestart(ctx, n)
	} else if s, err = n.await(ctx, r.timeout, false, anyStatus); errors.Is(err, errServes) {
		err = fmt.Errorf("%w. If the cluster is not recovered yet, LEAVE THAT NODE RUNNING: specify it with --survivor, and another one with --on", err)
	}
	switch {
	case err != nil || s.State == manageapi.Holding:
	case s.State != wanted || !s.Yours || r.again:
		err = r.begin(ctx, wanted)
	case !r.rehearse || s.Awaits == node.RecoverySharesFile:
		err = r.bringAnswer(ctx, s.Awaits)
	}
	if err == nil {
		s, err = n.await(ctx, r.timeout, false, needsPeople)
	}
	switch {
	case err != nil:
		return err
	case r.rehearse && s.Awaits == node.RecoveryApprovalsFile:
		return r.endRehearsal(ctx, file)
	case !s.Rehearsed.IsZero() && r.rehearse:
		if err := r.verify(ctx, n); err != nil { // else anybody on the way could say so
			return err
		}
		if s, err = n.await(ctx, r.timeout, false, anyStatus); err != nil || s.Rehearsed != file.ClusterID {
			return errors.Join(fmt.Errorf("the verified node has not rehearsed cluster %s; repeat this command", file.ClusterID), err)
		}
		return r.print(progress{State: "rehearsed", ClusterID: file.ClusterID, text: "REHEARSED: the shares recover the root secrets. NO ARCHIVE WAS READ, and a recovery needs one.\n" +
			"Take a snapshot, and rehearse with it on a spare machine: see 'claviger cluster restore --help'."})
	case s.State == manageapi.Holding && !s.Unfinished && !r.rehearse:
		return r.finish(ctx, file)
	case s.State == wanted:
		return r.fetchDocument(ctx, s)
	}
	return n.problem(s)
}

// choose finds the node of --on. A spare machine has no peers to ask, so it never joins.
func (r *recoveryRun) choose() (err error) {
	for _, slot := range slices.Concat(r.survivors, r.without) {
		if _, err := r.node(slot); err != nil {
			return err
		} else if slot == r.on {
			return cli.Usagef("node %s runs the recovery, so it cannot be listed in --survivor or --without", slot)
		}
	}
	if r.on == "" {
		return cli.Usagef("--on is missing; specify the slot of a node that is waiting in setup mode")
	}
	if r.target, err = r.node(r.on); err == nil || !r.rehearse {
		return err
	}
	if _, _, err := parseNodeAddress(r.on); err != nil {
		return err
	}
	spec, err := r.describe()
	if err != nil {
		return err
	}
	spec.Nodes, spec.Moves = map[string]string{"spare": r.on}, 0
	maps.DeleteFunc(spec.Settings, func(key string, _ any) bool { return key != "collateral" })
	r.target, err = r.parseNode("", spec.NodeConfig("spare", false))
	return err
}

// begin gathers all files on the target, and starts its enclave.
func (r *recoveryRun) begin(ctx context.Context, start manageapi.State) error {
	if err := r.order(ctx, r.target, manageapi.Waiting, nil); err != nil {
		return err
	}
	disks, err := r.copyDisks(ctx)
	if err != nil {
		return err
	}
	if err := r.uploadAll(ctx, disks, start); err != nil {
		return err
	}
	if !r.rehearse && len(r.survivors) == 0 && len(r.diskArchives) == 0 {
		r.streams.Notice("this recovery reads no archive from a node, only the copies in " + r.dir + ". Later writes are lost: sign with --accept-lost-entries")
	}
	section, err := r.saveSection()
	if err != nil {
		return err
	}
	return r.order(ctx, r.target, start, section)
}

// copyDisks copies the files of all nodes that wait, and names the survivors in the recovery section.
func (r *recoveryRun) copyDisks(ctx context.Context) (map[*folderNode]diskCopy, error) {
	disks := map[*folderNode]diskCopy{}
	for _, n := range r.nodes {
		slot := n.config.Slot
		if slices.Contains(r.survivors, slot) {
			r.section.Survivors = append(r.section.Survivors, n.config.Advertise.Peer)
			continue
		}
		if r.rehearse || isFromSnapshot(r.dir) || slices.Contains(r.without, slot) {
			continue
		}
		disk, err := r.copyAnyDisk(ctx, n)
		if err != nil {
			return nil, fmt.Errorf("node %s: %w\nIf it still runs, leave it running, and add --survivor %[1]s. If its disk is gone, add --without %[1]s", slot, err)
		}
		disks[n] = disk
	}
	return disks, nil
}

// copyAnyDisk accepts every build, because the enclave authenticates the archives.
func (r *recoveryRun) copyAnyDisk(ctx context.Context, n *folderNode) (diskCopy, error) {
	if n == r.target {
		return r.copyDisk(ctx, n, r.archivesEach())
	}
	view, err := r.examine(ctx, r.streams, n.doorClient, false, nil)
	if err != nil {
		return diskCopy{}, err
	}
	if !view.Status.Yours { // a new machine lists its files only after an order has claimed it
		if err := r.order(ctx, n, manageapi.Waiting, nil); err != nil {
			return diskCopy{}, err
		}
	}
	return r.copyDisk(ctx, n, r.archivesEach())
}

func (r *recoveryRun) uploadAll(ctx context.Context, disks map[*folderNode]diskCopy, start manageapi.State) error {
	// The target may have tried to join meanwhile, and a healthy cluster would admit it.
	if err := errors.Join(r.order(ctx, r.target, manageapi.Waiting, nil), r.uploadReceipts(ctx)); err != nil {
		return err
	}
	for _, source := range r.sources(disks) {
		if err := r.upload(ctx, source, start); err != nil {
			return err
		}
	}
	if r.rehearse {
		return nil
	}
	for _, n := range r.nodes {
		if err := r.uploadSetAside(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// saveSection removes the documents of an earlier enclave, and returns what to append to the target's configuration.
func (r *recoveryRun) saveSection() ([]byte, error) {
	if len(r.survivors) > 0 && !r.withShares {
		r.section.Wrapped = nil
	}
	if err := r.removeDocuments(); err != nil {
		return nil, err
	}
	section, err := yaml.Marshal(map[string]any{"recovery": r.section})
	if err != nil {
		return nil, err
	}
	section = append([]byte("\n"), section...)
	if r.rehearse {
		return section, nil
	}
	// 'cluster apply' must not take this section for a changed setting.
	return section, clusterspec.Write(r.dir, clusterspec.RecoverySectionFile, section)
}

func (r *recoveryRun) removeDocuments() error {
	names, _ := fs.Glob(os.DirFS(string(r.documents)), returnedSharePattern)
	names = append(names, node.RecoveryRequestFile, node.RecoverySharesFile, node.RecoveryReportFile, pendingApprovalsFile, node.RecoveryApprovalsFile)
	for _, name := range names {
		if err := r.documents.Remove(name); err != nil {
			return err
		}
	}
	return nil
}

// bringAnswer sends the file that the enclave waits for, if people have written it.
func (r *recoveryRun) bringAnswer(ctx context.Context, name string) error {
	var answer any = new(node.RecoveryApprovals)
	if name == node.RecoverySharesFile {
		answer = new([]node.SealedShare)
	} else if name != node.RecoveryApprovalsFile {
		return nil
	}
	if !r.documents.Has(name) {
		return nil
	}
	local := r.documentPath(name)
	raw, err := r.streams.ReadText(local, node.MaxRecoveryFile)
	if err == nil {
		err = api.DecodeJSON(raw, node.MaxRecoveryFile, answer) // the enclave would wait for the rest of it without a word
	}
	if err != nil {
		return fmt.Errorf("%s: %w", local, err)
	}
	if signed, ok := answer.(*node.RecoveryApprovals); ok && isFromSnapshot(r.dir) {
		if st, err := api.ParseRecovery(signed.Statement); err == nil && !st.AcceptsEntries() {
			return fmt.Errorf("%s: %w, and with the next --epoch", local, errSnapshotLoses)
		}
	}
	return r.target.put(ctx, manageapi.RecoveryDir+name, bytes.NewReader(raw), int64(len(raw)))
}

// fetchDocument gets what people must answer next. The commands that read it verify it.
func (r *recoveryRun) fetchDocument(ctx context.Context, s *manageapi.Status) error {
	state, name, command := "approvals", node.RecoveryReportFile, "inspect --report"
	if s.Awaits == node.RecoverySharesFile {
		state, name, command = "shares", node.RecoveryRequestFile, "return --request"
	}
	local, err := r.download(ctx, name)
	if err != nil {
		return err
	}
	if s.Problem != "" {
		return fmt.Errorf("%w\nIt waits for other %s. Its present document is %s", r.target.problem(s), state, local)
	}
	return r.print(progress{State: state, Files: []string{local}, text: fmt.Sprintf(
		"The enclave waits for %s. Begin with:\n\n  claviger cluster recover %s %s\n\nWhen the response is saved next to that file, repeat this command.", state, command, remedy.Path(local)+r.nextFlags(name == node.RecoveryReportFile))})
}

// download copies a document of the enclave to this machine, and returns its path.
func (r *recoveryRun) download(ctx context.Context, name string) (string, error) {
	raw, err := r.target.read(ctx, manageapi.RecoveryDir+name)
	if err != nil {
		return "", err
	}
	return r.documentPath(name), r.documents.Write(name, bytes.NewReader(raw))
}

func (r *recoveryRun) documentPath(name string) string {
	return filepath.Join(string(r.documents), name)
}

// releaseTarget collects the roots and the archive of the new epoch, and lets the node serve.
func (r *recoveryRun) releaseTarget(ctx context.Context, file *clusterfile.File) ([]manageapi.Entry, error) {
	if _, err := r.examine(ctx, r.streams, r.target.doorClient, false, nil); err != nil {
		return nil, err
	}
	list, err := r.collect(ctx, r.target, r.archivesEach())
	if err != nil {
		return nil, err
	}
	newest, _ := lasting(list, nil, 1)
	if err := errors.Join(r.target.keepCollected(r.dir, newest), manageapi.Folder(r.dir).Remove(snapshot.Marker)); err != nil {
		return nil, err
	}
	return list, r.target.release(ctx, file)
}

func (r *recoveryRun) finish(ctx context.Context, file *clusterfile.File) error {
	list, err := r.releaseTarget(ctx, file)
	if err != nil {
		return err
	}
	if err := await(ctx, &connect.Flags{Streams: r.streams, Cluster: r.clusterFile(), Sim: r.sim, Timeout: r.timeout}, 1); err != nil {
		return err
	}
	return r.print(progress{State: "recovered", ClusterID: file.ClusterID, Files: r.target.keyFiles(list),
		text: "RECOVERED: a new epoch is open. Nodes in setup mode join automatically.\n" +
			"Run 'claviger cluster apply', which starts empty nodes, restarts the survivors and takes a snapshot. Back up that snapshot now.\nEarlier backups lack the new root secret, which later key versions need."})
}
