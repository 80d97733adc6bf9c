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

// The roots are the cluster's root secrets, one for each generation. Wrapped roots are encrypted to the recovery key, of
// which the operators hold shares. An archive is a server's encrypted Raft log on disk, and a history is the log of one old
// server. A boot is one run of a node's process.

// Errors and bounds of a recovery.
var (
	// ErrRecovery wraps every refusal of a recovery.
	ErrRecovery = recovery.ErrRefused
	// ErrShares means that the shares do not decrypt the wrapped roots.
	ErrShares = recovery.ErrShares
	// ErrRehearsed is the result of Run after a successful rehearsal.
	ErrRehearsed = errors.New("node: the recovery was rehearsed")
)

const (
	// MaxArchives bounds the archives of one recovery.
	MaxArchives = 64
	// MaxSurvivors bounds the live servers that one recovery asks.
	MaxSurvivors = 16

	maxGenerations = 256 // each generation of roots has one wrapped file for each archive

	// WrappedPattern matches the file names that WrappedFile returns. No other file in DataDir matches it.
	WrappedPattern = wrapped.Pattern
)

// WrappedFile returns the name of a file in DataDir. The file holds all roots up to a generation, encrypted to the cluster's
// recovery key. Two recoveries can make different roots with the same generation number. So the name includes the root's id,
// and one file does not overwrite the other.
func WrappedFile(generation uint64, id [32]byte) string { return wrapped.File(generation, id) }

// Recovery opens a new epoch of a cluster that has lost its majority, or was stopped as planned. It reads the logs of live
// servers, and the archives of dead servers. See DESIGN.md.
type Recovery struct {
	// Manifest and IdentityKey identify the cluster to recover. They must hash to Config.ClusterID.
	Manifest, IdentityKey []byte
	// Survivors are the peer addresses of old servers that may still run, at most MaxSurvivors. They are asked first. If the
	// operators' statement names a survivor as the source, that survivor stops permanently and hands over the roots. No
	// share is needed then.
	Survivors []string
	// Archives are the directories of the old servers' archives, at most MaxArchives. Each is named after its server id,
	// and is only read. With Survivors the list may be empty.
	Archives []string
	// Records reads the archive in one directory; nil means raftstore/archive/file.
	// Like Config.Archive it is chosen by the binary.
	Records Records
	// Wrapped are files with the wrapped roots, which every node writes: see WrappedFile. The recovery tries the shares on
	// each file, and uses the newest roots that match the history. The files are needed only with Shares.
	Wrapped []string
	// Receipts are files with receipts that clients have kept. Finals are files with the final checkpoints of stopped
	// servers. A directory stands for its files *.json, or final-*.json. The files are read for the report, and again before
	// the epoch opens. The new epoch must include all entries that they prove.
	Receipts, Finals []string
	// MinNodePolicy is the lowest version of the node policy to accept. Use the version that the operators last saw. A
	// value from the host's file protects only against mistakes. The statement that the operators sign also names the
	// version.
	MinNodePolicy uint64

	// Shares receives the request, and returns shares that are sealed (encrypted) to it. Approve receives the report, and returns the
	// statement that the operators have signed. Both may wait for people until ctx ends. If the node refuses an answer, it calls the
	// same function again, with the reason in refused. A function gives up by returning an error.
	//
	// With Survivors, Shares may be nil. A survivor then decrypts the archives of its epoch. After the survivor has handed over the
	// roots, all archives are decrypted and compared with the source.
	Shares  func(ctx context.Context, r *RecoveryRequest, refused error) ([]SealedShare, error)
	Approve func(ctx context.Context, r *RecoveryReport, refused error) (*RecoveryApprovals, error)

	// Rehearse only tests the shares. The node ends with ErrRehearsed once the shares have decrypted the roots. A running
	// cluster notices nothing. A rehearsal needs Shares and Wrapped, and reads no archives or survivors.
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
	case (r.Shares == nil && len(r.Survivors) == 0) || r.Approve == nil:
		return fmt.Errorf("%w: Recovery needs Approve, and Shares or Survivors", ErrConfig)
	case (len(r.Archives) == 0 && len(r.Survivors) == 0) || len(r.Archives) > MaxArchives:
		return fmt.Errorf("%w: Recovery: %d archives, want 1 to %d", ErrConfig, len(r.Archives), MaxArchives)
	case (r.Shares != nil && len(r.Wrapped) == 0) || len(r.Wrapped) > MaxArchives*maxGenerations:
		return fmt.Errorf("%w: Recovery: %d files with wrapped roots", ErrConfig, len(r.Wrapped))
	case len(r.Receipts) > recovery.MaxProofFiles || len(r.Finals) > recovery.MaxProofFiles:
		return fmt.Errorf("%w: Recovery: more than %d receipts or final checkpoints", ErrConfig, recovery.MaxProofFiles)
	}
	return r.checkSurvivors()
}

func (r *Recovery) checkRehearsal() error {
	if r.Shares == nil || len(r.Wrapped) == 0 || len(r.Wrapped) > MaxArchives*maxGenerations {
		return fmt.Errorf("%w: Recovery: a rehearsal needs Shares, and %d files with wrapped roots at most, not %d",
			ErrConfig, MaxArchives*maxGenerations, len(r.Wrapped))
	}
	if len(r.Archives) > 0 || len(r.Survivors) > 0 {
		return fmt.Errorf("%w: Recovery: a rehearsal reads no archives and survivors", ErrConfig)
	}
	return nil
}

func (r *Recovery) checkSurvivors() error {
	if len(r.Survivors) > MaxSurvivors {
		return fmt.Errorf("%w: Recovery: %d survivors, at most %d", ErrConfig, len(r.Survivors), MaxSurvivors)
	}
	for _, addr := range r.Survivors {
		_, port, err := net.SplitHostPort(addr)
		hasPort := err == nil && port != ""
		if !hasPort || !api.ValidAddress(addr) || strings.TrimSpace(addr) != addr {
			return fmt.Errorf("%w: Recovery: survivor %.80q is not host:port", ErrConfig, addr)
		}
	}
	return nil
}

// recoverIntoNewEpoch lets the operators choose a history, and begins the new epoch from it. Nothing is served before that.
func (n *Node) recoverIntoNewEpoch(ctx context.Context) error {
	c, err := n.recoveryConfig()
	if err != nil {
		return err
	}
	if n.cfg.Recovery.Rehearse {
		generations, err := recovery.Rehearse(ctx, c)
		if err != nil {
			return err
		}
		n.log.Info("REHEARSED: the shares restore the cluster's roots; nothing was recovered, and nothing has changed", "generations", generations)
		return ErrRehearsed
	}
	e, err := recovery.Run(ctx, c)
	if err != nil {
		return err
	}
	return n.beginRecoveredEpoch(ctx, c.Manifest, e)
}

// beginRecoveredEpoch makes this boot the first member of the epoch that the operators have approved.
func (n *Node) beginRecoveredEpoch(ctx context.Context, manifest []byte, e *recovery.Epoch) error {
	// Create the archive first. If the wrapped roots existed without an archive, the next recovery would see an epoch whose
	// entries are lost.
	if err := n.archiveMaker.prepareArchive(); err != nil {
		return fmt.Errorf("node: recovery: epoch %d was not begun, because there is no archive; start again, with a later epoch: %w",
			e.Statement.Epoch, err)
	}
	// The new root must be on disk, wrapped, before anything is served with that root.
	if _, err := wrapped.Write(n.cfg.DataDir, e.Secrets, e.RecoveryKey); err != nil {
		return err
	}
	// Hold configLock to block the reconciler, because this boot is the only server, and it has no slot until it is admitted.
	if err := n.admissions.configLock.lock(ctx); err != nil {
		return err
	}
	defer n.admissions.configLock.unlock()

	statement := e.Statement
	self := api.Membership{
		ClusterID:   statement.ClusterID,
		Epoch:       statement.Epoch,
		Slot:        n.cfg.Slot,
		Incarnation: e.Incarnation,
		ServerID:    n.replica.id,
	}
	m, err := n.becomeFirstMember(e.Secrets, manifest, self)
	if err != nil {
		return err
	}
	if err := n.beginEpochLog(ctx, m, e.Evidence, e.Entries...); err != nil {
		return fmt.Errorf("node: recovery: epoch %d was begun and could not be finished; start again, with a later epoch: %w", statement.Epoch, err)
	}
	for _, entry := range e.AfterAdmission { // a node policy that allows this build
		if _, err := n.replica.propose(ctx, entry); err != nil {
			return fmt.Errorf("node: recovery: epoch %d was begun, but this build could not be added to the node policy; start again, with a later epoch: %w",
				statement.Epoch, err)
		}
	}
	n.log.Warn("RECOVERED: a new epoch is open", "epoch", statement.Epoch, "generation", statement.Generation,
		"source", statement.Source.ServerID, "source_epoch", statement.Source.Epoch,
		"applied", statement.Source.Applied, "releases", statement.Source.LogSize)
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
		ClusterID:     n.cfg.ClusterID,
		Manifest:      r.Manifest,
		IdentityKey:   r.IdentityKey,
		Survivors:     r.Survivors,
		Archives:      r.Archives,
		Records:       r.Records,
		Wrapped:       r.Wrapped,
		Receipts:      r.Receipts,
		Finals:        r.Finals,
		MinNodePolicy: max(r.MinNodePolicy, n.cfg.MinNodePolicy),
		Self:          api.ID(n.replica.id),
		Slot:          n.cfg.Slot,
		Level:         n.replica.level,
		Node:          recoveringBoot{n.joiner, manifest},
		Log:           n.log,
	}
	if c.Records == nil {
		c.Records = file.Records
	}
	operatorSteps := &recoveryCeremony{Recovery: r, self: c.Self, prove: n.prover.proveForRoots}
	c.Approve = operatorSteps.collectApprovals
	if r.Shares != nil {
		operatorSteps.key, err = kds.NewShareRecipient()
		if err != nil {
			return recovery.Config{}, fmt.Errorf("node: recovery key: %w", err)
		}
		c.Shares = operatorSteps.collectShares
	}
	return c, nil
}

// recoveringBoot gives package recovery access to this boot. Like a joiner, the boot is not a member yet, and gets roots
// from a member.
type recoveringBoot struct {
	*joiner
	manifest *api.Manifest
}

// Dial opens a recover/1 channel to a survivor. If key is not nil, the survivor must have that key.
func (r recoveringBoot) Dial(ctx context.Context, addr string, key *[32]byte) (*ratls.Conn, error) {
	raw, err := r.cfg.dial(ctx, addr, joinDialTimeout)
	if err != nil {
		return nil, err
	}
	channel := r.channelConfig(protocolRecover)
	channel.PeerKey = key
	return ratls.Client(ctx, raw, channel)
}

// IsPermanent reports whether another attempt is useless after this error.
func (recoveringBoot) IsPermanent(err error) bool { return isFinalRefusal(err) }

func (r recoveringBoot) Evidence(ctx context.Context) (ratls.Evidence, *attest.Verified, error) {
	return r.ownEvidence(ctx)
}

func (r recoveringBoot) Now() time.Time         { return r.gate.judge.Now() }
func (r recoveringBoot) Policy() api.NodePolicy { return r.gate.policies.current(r.manifest) }
func (r recoveringBoot) Learn(p api.NodePolicy, signed []byte) {
	r.gate.policies.adoptIfNewer(p, signed)
}
