package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/kds/api"
)

// recordFile, in the folder of the documents, has a restoreRecord.
const recordFile = "restore.json"

// restoreRecord is what the run that has started an enclave tells the later runs, so that all operators derive the same statement.
type restoreRecord struct {
	Config       api.ID   `json:"config_sha256"` // of the configuration with which the enclave runs
	Snapshot     api.ID   `json:"snapshot_sha256,omitzero"`
	DiskArchives []string `json:"disk_archives,omitempty"` // on the recovering node
	Rejoining    []string `json:"rejoining,omitempty"`     // slots of the other nodes that have kept their disks
	JoinKey      string   `json:"join_key,omitempty"`      // public, hex; git ignores the secret half
	Receipts     []string `json:"receipts,omitempty"`      // on the recovering node

	OutdatedDisks bool `json:"outdated_disks,omitempty"` // an operator has given --accept-lost-entries, perhaps in a run that signed nothing
}

// chooseNodes asks each node once, and sorts the nodes into the target, survivors and absent ones. It reports whether the new epoch
// is already open.
func (r *restorer) chooseNodes(ctx context.Context) (epochIsOpen bool, err error) {
	for _, slot := range slices.Concat(r.survivors, r.without) {
		if _, err := r.node(slot); err != nil {
			return false, err
		}
	}
	waiting, serving := r.probeNodes(ctx)
	busy := slices.IndexFunc(r.nodes, func(n *folderNode) bool { return isRecovering(waiting[n]) })
	if busy < 0 && len(serving) > 0 {
		if epochIsOpen, err = r.checkQuorumIsLost(ctx); err != nil || epochIsOpen {
			return epochIsOpen, err
		}
	}
	r.survivors = slices.Compact(slices.Sorted(slices.Values(append(r.survivors, serving...))))
	if busy >= 0 && r.on == "" {
		r.on = r.nodes[busy].config.Slot
	}
	if busy >= 0 && r.on != r.nodes[busy].config.Slot && !r.again {
		return false, cli.Usagef("node %s is already recovering. Leave out --on to continue there, or add --again", r.nodes[busy].config.Slot)
	}
	if r.on == "" {
		if r.on, err = r.defaultTarget(waiting); err != nil {
			return false, err
		}
	}
	return false, r.choose()
}

func isRecovering(s *manageapi.Status) bool {
	return s != nil && (s.State == manageapi.Recovering || (s.State == manageapi.Holding && !s.Unfinished))
}

// probeNodes returns the unverified status of the nodes that wait in setup mode, and the slots of those that serve.
func (r *restorer) probeNodes(ctx context.Context) (waiting map[*folderNode]*manageapi.Status, serving []string) {
	waiting = map[*folderNode]*manageapi.Status{}
	for _, n := range r.nodes {
		if slices.Contains(r.without, n.config.Slot) {
			continue
		}
		var status manageapi.Status
		err := n.call(ctx, manageapi.StatusPath, nil, &status)
		if err == nil {
			waiting[n] = &status
		} else if errors.Is(err, errServes) {
			serving = append(serving, n.config.Slot)
		}
	}
	return waiting, serving
}

// defaultTarget prefers a node that answers. Otherwise it returns one that may still be booting.
func (r *restorer) defaultTarget(waiting map[*folderNode]*manageapi.Status) (string, error) {
	candidates := slices.DeleteFunc(slices.Clone(r.nodes), func(n *folderNode) bool {
		return slices.Contains(r.survivors, n.config.Slot) || slices.Contains(r.without, n.config.Slot)
	})
	if len(candidates) == 0 {
		return "", fmt.Errorf("no node waits in setup mode. Leave the running nodes alone, boot another machine with the node image, and add it to %s", clusterspec.File)
	}
	first := slices.IndexFunc(candidates, func(n *folderNode) bool { return waiting[n] != nil })
	return candidates[max(first, 0)].config.Slot, nil
}

// checkQuorumIsLost refuses to restore a cluster that works. It reports whether that cluster is the result of this restore.
func (r *restorer) checkQuorumIsLost(ctx context.Context) (epochIsOpen bool, err error) {
	signed, err := r.signedStatement()
	if err != nil {
		return false, err
	}
	if signed != nil { // a survivor of the old epoch must not answer for the new one
		if view, err := r.readCluster(ctx, signed.Epoch); err == nil && hasQuorum(view) && view.Epoch == signed.Epoch {
			return true, nil
		}
	}
	view, err := r.readCluster(ctx, 0)
	if err != nil || !hasQuorum(view) {
		// This decides nothing: a survivor that reaches a quorum refuses to take part in a recovery.
		return false, ctx.Err()
	}
	return false, fmt.Errorf("the cluster has a quorum in epoch %d, so nothing was changed. To replace or start nodes, run 'claviger cluster apply'. To test a snapshot, add --rehearse", view.Epoch)
}

func hasQuorum(view *View) bool { return !view.Ended && (view.Majority == nil || *view.Majority) }

func (r *restorer) connection(minEpoch uint64) *connect.Flags {
	return &connect.Flags{Streams: r.streams, Cluster: r.clusterFile(), Sim: r.sim, Timeout: r.timeout, MinEpoch: minEpoch}
}

func (r *restorer) readCluster(ctx context.Context, minEpoch uint64) (view *View, err error) {
	flags := r.connection(minEpoch)
	flags.Timeout = r.briefly() / 2
	err = flags.Look(ctx, func(ctx context.Context, v *connect.View) error {
		view = Status(ctx, v)
		return ctx.Err()
	})
	return view, err
}

// startEnclave starts the recovering enclave unless it runs, and returns the status at which it needs the operators.
func (r *restorer) startEnclave(ctx context.Context) (*manageapi.Status, error) {
	status, err := r.target.await(ctx, r.timeout, false, anyStatus)
	if err != nil {
		return nil, fmt.Errorf("node %s: %w", r.target.config.Slot, err)
	}
	if status.State == manageapi.Holding {
		return status, nil
	}
	if err := r.openSnapshot(); err != nil {
		return nil, err
	}
	if status.State == manageapi.Recovering && status.Yours && !r.again {
		err = r.resume(status)
	} else {
		err = r.beginRestore(ctx)
	}
	if err != nil {
		return nil, err
	}
	return r.target.await(ctx, r.timeout, false, needsPeople)
}

// resume reads the record of the running enclave.
func (r *restorer) resume(status *manageapi.Status) error {
	if err := r.readRecord(); err != nil {
		return err
	}
	if r.record.Config != status.Config {
		return fmt.Errorf("a recovery is running on %s, but it was not started by 'claviger cluster restore' with this copy of %s.\n"+
			"If another operator has started it, get the current folder from them. To start anew, add --again", r.target.address, r.dir)
	}
	if r.snapshot != nil && r.snapshot.SHA256 != r.record.Snapshot {
		return cli.Usagef("the running recovery was not started with %s. To continue it, give the same arguments as its first run. To start anew with this snapshot, add --again", r.snapshotName)
	}
	if err := r.checkReceiptsWereRead(); err != nil {
		return err
	}
	if !r.acceptLostEntries {
		return nil
	}
	r.record.OutdatedDisks = true
	return r.writeDocument(recordFile, r.record)
}

// checkReceiptsWereRead refuses a receipt that the running enclave lacks, because the operator would rely on a check that nobody makes.
func (r *restorer) checkReceiptsWereRead() error {
	for _, file := range r.receipts {
		raw, err := r.streams.ReadText(file, manageapi.MaxMessage)
		if err != nil {
			return err
		}
		if !slices.Contains(r.record.Receipts, receiptName(raw)) {
			return cli.Usagef("the running recovery was started without the receipt %s, so it does not check it. To start anew, give all receipts, and add --again", file)
		}
	}
	return nil
}

func (r *restorer) readRecord() error {
	raw, err := r.documents.Read(recordFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := json.Unmarshal(raw, &r.record); err != nil {
		return fmt.Errorf("%s is damaged. Get it from the operator who has started the restore, or add --again: %w", r.documentPath(recordFile), err)
	}
	return nil
}

// beginRestore is begin, with a record and a new join key.
func (r *restorer) beginRestore(ctx context.Context) error {
	if err := r.order(ctx, r.target, manageapi.Waiting, nil); err != nil {
		return fmt.Errorf("node %s: %w", r.target.config.Slot, err)
	}
	if err := r.skipSilentNodes(ctx); err != nil {
		return err
	}
	disks, err := r.copyDisks(ctx)
	if err != nil {
		return err
	}
	if err := r.checkSomethingIsLeft(disks); err != nil {
		return err
	}
	if err := r.makeJoinKey(ctx, disks); err != nil {
		return err
	}
	if err := r.uploadAll(ctx, disks, manageapi.Recovering); err != nil {
		return err
	}
	section, err := r.saveSection()
	if err != nil {
		return err
	}
	if err := r.writeRecord(disks, section); err != nil {
		return err
	}
	return r.order(ctx, r.target, manageapi.Recovering, section)
}

// skipSilentNodes lets a restore from a snapshot begin before all machines have booted. Without a snapshot, each disk counts.
func (r *restorer) skipSilentNodes(ctx context.Context) error {
	if r.rehearse || r.snapshot == nil {
		return nil
	}
	waiting, _ := r.probeNodes(ctx)
	for _, n := range r.nodes {
		slot := n.config.Slot
		if n != r.target && waiting[n] == nil && !slices.Contains(r.survivors, slot) && !slices.Contains(r.without, slot) {
			r.streams.Notice(fmt.Sprintf("warning: node %s does not answer at %s, so its disk is not read", slot, n.address))
			r.without = append(r.without, slot)
		}
	}
	return ctx.Err()
}

// checkSomethingIsLeft refuses to continue only the folder's own copies, which are usually as old as the bootstrap.
func (r *restorer) checkSomethingIsLeft(disks map[*folderNode]diskCopy) error {
	if r.snapshot != nil || len(r.survivors) > 0 {
		return nil
	}
	for _, disk := range disks {
		if hasArchive(disk.listed) {
			return nil
		}
	}
	return cli.Usagef("no node still runs, and no disk has an archive. Add your newest snapshot after %s", r.dir)
}

// makeJoinKey replaces the join key, because the entry that withdrew the old one may be lost. The machines get the new key at once:
// the operator who finishes the restore may have a clone of the folder, which lacks it.
func (r *restorer) makeJoinKey(ctx context.Context, disks map[*folderNode]diskCopy) error {
	if r.rehearse || r.spec.Moves == 0 {
		return nil
	}
	public, secret := NewKey()
	if err := r.documents.Write(manageapi.JoinKeyFile, strings.NewReader(secret)); err != nil {
		return err
	}
	r.record.JoinKey = public
	r.target.config.JoinKey = r.documentPath(manageapi.JoinKeyFile)
	for _, n := range r.nodes {
		if _, waits := disks[n]; !waits || n == r.target {
			continue
		}
		err := r.verify(ctx, n)
		if err == nil {
			err = n.call(ctx, manageapi.OrderPath, manageapi.Order{Start: manageapi.Waiting, JoinKey: []byte(secret), TakeOver: r.takeOver}, new(bool))
		}
		if err != nil {
			r.streams.Notice(fmt.Sprintf("warning: node %s has not got the new join key: %v", n.config.Slot, err))
		}
	}
	return ctx.Err()
}

func (r *restorer) writeRecord(disks map[*folderNode]diskCopy, section []byte) error {
	r.record.Config = sha256.Sum256(slices.Concat(r.target.raw, section))
	r.record.DiskArchives = r.diskArchives
	r.record.Receipts = r.section.Receipts
	r.record.OutdatedDisks = r.acceptLostEntries
	if r.snapshot != nil {
		r.record.Snapshot = r.snapshot.SHA256
	}
	for _, n := range r.nodes {
		if n != r.target && hasArchive(disks[n].listed) {
			r.record.Rejoining = append(r.record.Rejoining, n.config.Slot)
		}
	}
	return r.writeDocument(recordFile, r.record)
}

func (r *restorer) writeDocument(name string, content any) error {
	raw, err := json.MarshalIndent(content, "", "  ")
	if err != nil {
		return err
	}
	return clusterspec.Write(string(r.documents), name, append(raw, '\n'))
}
