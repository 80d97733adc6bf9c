package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/recovery"
	"github.com/claviger/claviger/kds/node/internal/wrapped"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// Errors and bounds of a recovery.
var (
	// ErrRecovery wraps every refusal of a recovery.
	ErrRecovery = recovery.ErrRefused
	// ErrShares says that shares and wrapped roots do not give back the roots.
	ErrShares = recovery.ErrShares
	// ErrRehearsed is how a node ends whose Recovery was a rehearsal, and a success.
	ErrRehearsed = errors.New("node: the recovery was rehearsed")
	// ErrBelow says that a history misses something that was acknowledged.
	ErrBelow = recovery.ErrBelow
)

const (
	// MaxArchives bounds the archives of one recovery.
	MaxArchives = 64
	// MaxSurvivors bounds the live servers that one recovery asks.
	MaxSurvivors = 16

	maxGenerations = 256 // of roots, in as many files for each archive

	// WrappedPattern matches the names of WrappedFile, and no other file below DataDir.
	WrappedPattern = wrapped.Pattern
)

// WrappedFile is the name, below DataDir, of the roots up to a generation, wrapped
// to the cluster's recovery key. Id is the generation's: two recoveries may make
// the same number, and whoever was a member of both epochs keeps both roots.
func WrappedFile(generation uint64, id [32]byte) string { return wrapped.File(generation, id) }

// Recovery opens a new epoch of a cluster whose majority is lost, or that was
// stopped as planned, from servers that still live and from the archives of those
// that do not. See DESIGN.md.
type Recovery struct {
	// Manifest and IdentityKey are those of the cluster to recover. They must hash
	// to Config.ClusterID.
	Manifest, IdentityKey []byte
	// Survivors are the peer addresses of old servers that may still live, at most
	// MaxSurvivors. They come first: one that the operators' statement names as the
	// source stops for good and hands over the roots, and no share is needed.
	Survivors []string
	// Archives are the directories of the old servers' archives, each named after
	// its server id, at most MaxArchives; there may be none if there are Survivors.
	// They are only read.
	Archives []string
	// Records reads the archive in one directory; nil means raftstore/archive/file.
	// Like Config.Archive it is chosen by the binary.
	Records Records
	// Wrapped are files with the wrapped roots, as every node writes them: see
	// WrappedFile. The newest that the shares open counts. Needed with Shares only.
	Wrapped []string
	// Receipts and Finals are files with receipts that clients kept and with final
	// checkpoints of servers that were stopped, or directories with such files:
	// *.json, and final-*.json. They are read when the report is made and again
	// before the epoch opens; the new epoch begins below none.
	Receipts, Finals []string
	// MinNodePolicy is the lowest version of the node policy to accept: what the
	// operators last saw. From the host's file it protects against mistakes; what
	// operators sign names the version, too.
	MinNodePolicy uint64

	// Shares is shown the request and returns shares sealed to it. It may wait for
	// people until ctx ends. When they did not suffice it is called again with the
	// reason, and gives up by returning an error. So does Approve, which is shown
	// the report and returns the statement that the operators have signed. With
	// Survivors, Shares may be nil: then a survivor opens the archives of its epoch. All are
	// opened, and held against the source, once it has handed over the roots.
	Shares  func(ctx context.Context, r *RecoveryRequest, refused error) ([]SealedShare, error)
	Approve func(ctx context.Context, r *RecoveryReport, refused error) (*RecoveryApprovals, error)

	// Rehearse ends the node with ErrRehearsed once shares have given back the roots:
	// they work, and the cluster, which may be running, has noticed nothing. It
	// needs Shares and Wrapped, and reads no archives and survivors.
	Rehearse bool
}

func (r *Recovery) check(clusterID api.ID) error {
	id, err := api.ClusterID(r.Manifest, r.IdentityKey)
	switch {
	case err != nil:
		return fmt.Errorf("%w: Recovery: %w", ErrConfig, err)
	case id != clusterID:
		return fmt.Errorf("%w: Recovery: manifest and identity key are those of cluster %s, not of %s", ErrConfig, id, clusterID)
	case r.Rehearse:
		return r.checkRehearsal()
	case r.Shares == nil && len(r.Survivors) == 0 || r.Approve == nil:
		return fmt.Errorf("%w: Recovery needs Approve, and Shares or Survivors", ErrConfig)
	case len(r.Archives) == 0 && len(r.Survivors) == 0 || len(r.Archives) > MaxArchives:
		return fmt.Errorf("%w: Recovery: %d archives, want 1 to %d", ErrConfig, len(r.Archives), MaxArchives)
	case r.Shares != nil && len(r.Wrapped) == 0 || len(r.Wrapped) > MaxArchives*maxGenerations:
		return fmt.Errorf("%w: Recovery: %d files with wrapped roots", ErrConfig, len(r.Wrapped))
	case len(r.Receipts) > recovery.MaxProofFiles || len(r.Finals) > recovery.MaxProofFiles:
		return fmt.Errorf("%w: Recovery: more than %d receipts or final checkpoints", ErrConfig, recovery.MaxProofFiles)
	}
	return r.checkSurvivors()
}

func (r *Recovery) checkRehearsal() error {
	if r.Shares == nil || len(r.Wrapped) == 0 || len(r.Wrapped) > MaxArchives*maxGenerations {
		return fmt.Errorf("%w: Recovery: a rehearsal needs Shares, and %d files with wrapped roots at most, not %d", ErrConfig, MaxArchives*maxGenerations, len(r.Wrapped))
	}
	if len(r.Archives)+len(r.Survivors) > 0 {
		return fmt.Errorf("%w: Recovery: a rehearsal reads no archives and survivors", ErrConfig)
	}
	return nil
}

// checkSurvivors checks number and form of the survivors' addresses.
func (r *Recovery) checkSurvivors() error {
	if len(r.Survivors) > MaxSurvivors {
		return fmt.Errorf("%w: Recovery: %d survivors, at most %d", ErrConfig, len(r.Survivors), MaxSurvivors)
	}
	for _, addr := range r.Survivors {
		if _, port, err := net.SplitHostPort(addr); err != nil || port == "" || !api.ValidAddress(addr) || strings.TrimSpace(addr) != addr {
			return fmt.Errorf("%w: Recovery: survivor %.80q is not host:port", ErrConfig, addr)
		}
	}
	return nil
}

// reopen finds out what the operators want the cluster to go on from, and begins
// the new epoch with it. Nothing is served before.
func (n *Node) reopen(ctx context.Context) error {
	c, err := n.recoveryConfig()
	if err != nil {
		return err
	}
	if n.cfg.Recovery.Rehearse {
		generations, err := recovery.Rehearse(ctx, c)
		if err != nil {
			return err
		}
		n.log.Info("REHEARSED: the shares give back the cluster's roots; nothing was recovered, and nothing has changed", "generations", generations)
		return ErrRehearsed
	}
	e, err := recovery.Run(ctx, c)
	if err != nil {
		return err
	}
	// The archive comes first. Roots without it would tell the next recovery of an epoch whose entries are lost.
	if err := n.archives.prepare(); err != nil {
		return fmt.Errorf("node: recovery: epoch %d was not begun, because there is no archive; start again, with a later epoch: %w", e.Statement.Epoch, err)
	}
	// Before anything is served under the new root, its wrapped form is on disk.
	if err := wrapped.Write(n.cfg.DataDir, e.Secrets, e.RecoveryKey); err != nil {
		return err
	}
	// Until this boot is admitted no slot names the only server there is.
	if err := n.admissions.turn.take(ctx); err != nil {
		return err
	}
	defer n.admissions.turn.end()
	s := e.Statement
	m, err := n.takePlace(e.Secrets, c.Manifest, api.Membership{ClusterID: s.ClusterID, Epoch: s.Epoch, Slot: n.cfg.Slot, Incarnation: e.Incarnation, ServerID: n.replica.id})
	if err != nil {
		return err
	}
	if err := n.firstEntries(ctx, m, e.Evidence, e.Entries...); err != nil {
		return fmt.Errorf("node: recovery: epoch %d was begun and could not be finished; start again, with a later epoch: %w", s.Epoch, err)
	}
	for _, entry := range e.Then {
		if _, err := n.replica.propose(ctx, entry); err != nil {
			return fmt.Errorf("node: recovery: epoch %d was begun, and this build could not be let in; start again, with a later epoch: %w", s.Epoch, err)
		}
	}
	n.log.Warn("RECOVERED: a new epoch is open", "epoch", s.Epoch, "generation", s.Generation, "source", s.Source.ServerID,
		"source_epoch", s.Source.Epoch, "applied", s.Source.Applied, "releases", s.Source.LogSize)
	return nil
}

func (n *Node) recoveryConfig() (recovery.Config, error) {
	r := n.cfg.Recovery
	manifest, err := api.ParseManifest(r.Manifest)
	if err != nil {
		return recovery.Config{}, err
	}
	if err := n.gate.checkRoot(manifest); err != nil {
		return recovery.Config{}, err
	}
	c := recovery.Config{
		ClusterID: n.cfg.ClusterID, Manifest: r.Manifest, IdentityKey: r.IdentityKey,
		Survivors: r.Survivors, Archives: r.Archives, Records: r.Records, Wrapped: r.Wrapped, Receipts: r.Receipts, Finals: r.Finals,
		MinNodePolicy: max(r.MinNodePolicy, n.cfg.MinNodePolicy),
		Self:          api.ID(n.replica.id), Slot: n.cfg.Slot, Level: n.replica.level, Node: recoveringBoot{n.joiner, manifest}, Log: n.log,
	}
	if c.Records == nil {
		c.Records = file.Records
	}
	p := &people{Recovery: r, self: c.Self, prove: n.prover.prove}
	c.Approve = p.approve
	if r.Shares != nil {
		if p.key, err = kds.NewShareRecipient(); err != nil {
			return recovery.Config{}, fmt.Errorf("node: recovery key: %w", err)
		}
		c.Shares = p.shares
	}
	return c, nil
}

// recoveringBoot is a boot as its recovery needs it: like one that joins, it is no
// member yet, and gets roots from one.
type recoveringBoot struct {
	*joiner
	manifest *api.Manifest
}

func (r recoveringBoot) Dial(ctx context.Context, addr string, key *[32]byte) (*ratls.Conn, error) {
	raw, err := r.cfg.dial(ctx, addr, joinDial)
	if err != nil {
		return nil, err
	}
	channel := r.channel(protocolRecover)
	channel.PeerKey = key
	return ratls.Client(ctx, raw, channel)
}

func (recoveringBoot) Final(err error) bool { return final(err) }

func (r recoveringBoot) Evidence(ctx context.Context) (ratls.Evidence, *attest.Verified, error) {
	return r.ownEvidence(ctx)
}

func (r recoveringBoot) Now() time.Time                        { return r.gate.judge.Now() }
func (r recoveringBoot) Policy() api.NodePolicy                { return r.gate.policies.of(r.manifest) }
func (r recoveringBoot) Learn(p api.NodePolicy, signed []byte) { r.gate.policies.learn(p, signed) }
