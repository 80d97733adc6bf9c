package simcluster

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
	"github.com/claviger/claviger/kds/state"
)

// Memory is what a cluster needs to come back after all its nodes are gone, beside their disks. Outside the simulator nobody has
// all of it in one place: the key and the share are with people.
type Memory struct {
	ClusterID   api.ID           `json:"cluster_id"`
	Manifest    []byte           `json:"manifest"`
	IdentityKey []byte           `json:"identity_key"`
	Operator    []byte           `json:"operator"` // seed of the one operator's key
	Share       []byte           `json:"share"`    // the one share of the recovery key
	Nodes       map[string]Place `json:"nodes"`    // by slot
	// Resumes is missing in the files of releases up to 0.8.0. Their next start is a recovery, as those releases have promised.
	Resumes bool `json:"resumes,omitempty"`
	OnAWS   bool `json:"on_aws,omitempty"` // see StartOnAWS
}

// Place is where the node of a slot listens.
type Place struct {
	Peer string `json:"peer"`
	API  string `json:"api"`
}

// Memory returns what Restart needs.
func (c *Cluster) Memory() *Memory {
	return &Memory{
		ClusterID: c.Pins.ClusterID, Manifest: c.Pins.Manifest, IdentityKey: c.Pins.IdentityKey,
		Operator: c.Operator.Seed(), Share: c.share, Nodes: c.places, Resumes: true, OnAWS: c.image.Kind == enclave.NitroTPM,
	}
}

// Restart brings a cluster back whose nodes are all gone: its operator opens a new epoch from the disks below dir, in the way that
// docs/how-to/recovery.md describes, and the other nodes join that. Nodes listen where they did, if they can.
func Restart(ctx context.Context, world *sim.World, dir string, slots []string, m *Memory, log *slog.Logger) (*Cluster, error) {
	return New(world, dir, log).restart(ctx, slots, m, false)
}

// Resume is Restart in the same epoch and with the same roots, any number of times. Hardware has nothing like it.
func Resume(ctx context.Context, world *sim.World, dir string, slots []string, m *Memory, log *slog.Logger) (*Cluster, error) {
	c := New(world, dir, log)
	c.resumes = true
	return c.restart(ctx, slots, m, false)
}

// RestartWithLoss is Restart from the oldest archive below dir. The operator accepts that all later entries are lost, also if
// no archive has any.
func RestartWithLoss(ctx context.Context, world *sim.World, dir string, slots []string, m *Memory, log *slog.Logger) (*Cluster, error) {
	return New(world, dir, log).restart(ctx, slots, m, true)
}

func (c *Cluster) restart(ctx context.Context, slots []string, m *Memory, lose bool) (*Cluster, error) {
	if len(m.Operator) != ed25519.SeedSize {
		return nil, fmt.Errorf("%w: its saved state has no operator key", ErrCluster)
	}
	c.Pins = node.Pins{ClusterID: m.ClusterID, Manifest: m.Manifest, IdentityKey: m.IdentityKey}
	c.Operator, c.share = ed25519.NewKeyFromSeed(m.Operator), m.Share
	if m.OnAWS {
		c.image.Kind = enclave.NitroTPM
	}
	for _, slot := range slots {
		c.places[slot] = m.Nodes[slot]
	}
	if err := c.reopen(ctx, slots[0], lose); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	if _, err := c.startAll(ctx, slots[1:]); err != nil {
		return nil, err
	}
	// The state of an earlier release rises level by level, once all nodes are back.
	if _, err := c.await(ctx, "this release's feature level", func(s *api.Cluster) bool { return s.Level == state.KnownLevel() }); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// reopen recovers the cluster on the machine of a slot. What was there before is needed no more then, and goes.
func (c *Cluster) reopen(ctx context.Context, slot string, lose bool) error {
	archives, wrapped, err := c.disks()
	if err != nil {
		return err
	}
	for shown := slices.Clone(wrapped); ; {
		config, err := c.baseConfig(slot)
		if err != nil {
			return err
		}
		o := &operator{cluster: c, lose: lose}
		config.Recovery = &node.Recovery{
			Manifest: c.Pins.Manifest, IdentityKey: c.Pins.IdentityKey, Archives: archives, Wrapped: shown,
			Records: BoltRecords, Shares: o.returnShare, Approve: o.approve,
		}
		if err = c.boot(ctx, config); err == nil {
			if !o.asked { // the epoch goes on, and its roots keep their files
				wrapped = slices.DeleteFunc(wrapped, func(file string) bool { return slices.Contains(shown, file) })
			}
			break
		}
		before := len(archives) + len(shown)
		archives = slices.DeleteFunc(archives, func(dir string) bool { return slices.Contains(o.unopened, dir) })
		shown = slices.DeleteFunc(shown, func(file string) bool { return slices.Contains(o.unopened, filepath.Base(file)) })
		if len(archives)+len(shown) == before {
			return err
		}
	}
	all, _, err := c.disks()
	if err != nil {
		return err
	}
	own := api.ID(c.nodes[slot].ServerID()).String()
	for _, old := range append(all, wrapped...) {
		if filepath.Base(old) != own {
			err = errors.Join(err, os.RemoveAll(old))
		}
	}
	return err
}

// disks finds the archives of all nodes, and the wrapped roots beside them.
func (c *Cluster) disks() (archives, wrapped []string, err error) {
	all, err := filepath.Glob(filepath.Join(c.dir, "kds-*", "*"))
	for _, name := range all {
		base := filepath.Base(name)
		if _, err := api.ParseID(base); err == nil {
			archives = append(archives, name)
		} else if ok, _ := filepath.Match(node.WrappedPattern, base); ok {
			wrapped = append(wrapped, name)
		}
	}
	return archives, wrapped, err
}

// operator is the one person of a simulated cluster, at a recovery.
type operator struct {
	cluster  *Cluster
	lose     bool     // the source is the oldest archive
	asked    bool     // for a statement
	unopened []string // archives, and names of wrapped roots, of epochs that were begun and never served anybody
}

func (o *operator) judge() (node.Judge, error) {
	v, err := attest.NewVerifier(attest.Config{Root: o.cluster.World.Root()})
	return node.Judge{Verifier: v, Now: o.cluster.World.Now()}, err
}

func (o *operator) returnShare(_ context.Context, r *node.RecoveryRequest, refused error) ([]node.SealedShare, error) {
	if refused != nil {
		return nil, refused
	}
	judge, err := o.judge()
	if err != nil {
		return nil, err
	}
	if _, err := r.Verify(judge); err != nil {
		return nil, err
	}
	info, err := r.ShareInfo()
	if err != nil {
		return nil, err
	}
	share, err := kds.ParseShare(o.cluster.share)
	if err != nil {
		return nil, err
	}
	sealed, err := share.Seal(r.HPKEKey, info)
	return []node.SealedShare{{Sealed: sealed}}, err
}

// errUnopened has the recovery start again without archives that say nothing.
var errUnopened = errors.New("an epoch was begun and never opened")

// approve signs for the newest archive. Nothing is accepted as lost that was not: registers would have to be confirmed then.
func (o *operator) approve(_ context.Context, r *node.RecoveryReport, refused error) (*node.RecoveryApprovals, error) {
	o.asked = true
	if refused != nil {
		return nil, refused
	}
	judge, err := o.judge()
	if err != nil {
		return nil, err
	}
	if _, err := r.Verify(judge); err != nil {
		return nil, err
	}
	a := r.Archive(r.Newest)
	for i, b := range r.Archives {
		if o.lose && a != nil && b.Problem == "" && (b.Epoch < a.Epoch || (b.Epoch == a.Epoch && b.Index < a.Index)) {
			a = &r.Archives[i]
		}
	}
	if a == nil {
		return nil, fmt.Errorf("%w: none of its %d archives can be used%s", ErrCluster, len(r.Archives), problems(r))
	}
	s := &api.RecoveryStatement{Label: api.RecoveryLabel, ClusterID: o.cluster.Pins.ClusterID, Generation: a.Generation + 1, Source: a.Source(), Enclave: r.Enclave}
	for _, b := range r.Archives {
		s.Epoch = max(s.Epoch, b.Epoch+1)
		if !o.lose && a.Leaves != "" && b.Problem != "" && b.Epoch > a.Epoch {
			o.unopened = append(o.unopened, b.Path)
		}
	}
	if len(o.unopened) > 0 {
		return nil, errUnopened
	}
	s.Accept = api.AcceptSentence(false, o.lose || a.Leaves != "")
	for _, server := range node.AccountFor(r.Servers, a.Epoch) {
		s.Old = append(s.Old, api.OldServer{Slot: server.Slot, ServerID: server.ServerID, Fate: api.FateDestroyed})
	}
	slices.SortFunc(s.Old, func(a, b api.OldServer) int { return bytes.Compare(a.ServerID[:], b.ServerID[:]) })
	raw, err := s.Marshal()
	return &node.RecoveryApprovals{Statement: raw, Approvals: api.Approve(raw, o.cluster.Operator)}, err
}

func problems(r *node.RecoveryReport) (text string) {
	for _, a := range r.Archives {
		text += fmt.Sprintf("; %s: %s", a.Path, a.Problem)
	}
	return text
}
