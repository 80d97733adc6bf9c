// Package recovery is the recovering side of a node: a boot that opens a new
// epoch of a cluster whose majority is lost, or that was stopped as planned. It
// reads what old servers have left on their disks and what live ones hold in
// their memory, and shows it to people. What they sign decides; until the epoch
// that this package returns begins, nothing is served.
package recovery

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// ErrRefused wraps every refusal of a recovery.
var ErrRefused = errors.New("node: recovery refused")

// Config is one recovery. Of the fields that node.Recovery has, too, that says
// what they are.
type Config struct {
	ClusterID             api.ID
	Manifest, IdentityKey []byte
	Survivors, Archives   []string
	Records               func(dir string) iter.Seq2[[]byte, error]
	Wrapped               []string
	Receipts, Finals      []string
	MinNodePolicy         uint64

	Self  api.ID // server id of the recovering boot
	Slot  string // that it is to have
	Level uint64 // highest feature level of its build
	Node  Node
	Log   *slog.Logger

	// Shares returns shares of the recovery key. It may wait for people until ctx
	// ends. When the shares did not suffice it is called again with the reason, and
	// gives up by returning an error. So does Approve, which is shown what was found
	// and returns what the operators have signed. Nil Shares: a survivor has to hand
	// over the roots.
	Shares  func(ctx context.Context, refused error) ([]kds.Share, error)
	Approve func(ctx context.Context, f *Findings, refused error) (*Approvals, error)
}

// Node is the boot that recovers.
type Node interface {
	// Dial opens recover/1 to an old server, to exactly the key if one is given. It
	// is judged as whoever hands over roots.
	Dial(ctx context.Context, addr string, key *[32]byte) (*ratls.Conn, error)
	// Final tells what another attempt with an old server cannot cure.
	Final(err error) bool
	// Evidence is this boot's own, of now, and verified by the newest collateral.
	Evidence(ctx context.Context) (ratls.Evidence, *attest.Verified, error)
	// Now is the instant to judge for.
	Now() time.Time
	// Policy is the newest node policy that is known to be signed.
	Policy() api.NodePolicy
	// Learn adopts a policy that a history shows signed, if it is newer.
	Learn(p api.NodePolicy, signed []byte)
}

// Approvals are a statement of the operators, and signatures of it.
type Approvals struct {
	Statement []byte // api.RecoveryStatement, canonical CBOR
	Approvals []api.Approval
	// NodePolicy lets in this build, if the policy of the source does not name it.
	NodePolicy *api.AdminRequest
	// Terms are api.RecoveryTerms, or nil.
	Terms *api.SignedAdmin
}

// Epoch is what the operators have signed for, ready to begin.
type Epoch struct {
	Statement   *api.RecoveryStatement
	Secrets     *kds.Secrets // with the new generation
	RecoveryKey []byte       // to which they are wrapped; empty if the cluster has none
	Incarnation uint64       // of this boot in its slot
	Evidence    ratls.Evidence
	Entries     []state.Entry // the first of its log
	Then        []state.Entry // what follows the admission of this boot
}

// recovery is one recovery under way.
type recovery struct {
	Config
	manifest *api.Manifest
	roots    roots             // what shares or survivors have given back
	handed   map[api.ID]api.ID // id of the newest root that a survivor has handed over
	alive    *Survivors
	disks    []*History // the archives
	looked   bool       // they have been opened with the roots
	opener   *Survivor  // has opened them while the roots are missing; else nil
	past     []*History // both, as they count now
	newest   *History   // nil if nothing can be used
	seen     *proofs
}

// Rehearse asks for shares until they give back the roots, and says how many
// generations those have. Nothing else is read, and nothing is begun.
func Rehearse(ctx context.Context, c Config) (generations uint64, err error) {
	r := &recovery{Config: c}
	if err := r.unwrap(ctx); err != nil {
		return 0, err
	}
	return r.roots[0].Generation(), nil
}

// Run recovers the cluster:
//
//  1. the operators' shares give back the roots, which open the archives; where old
//     servers live, one of those opens the archives, and hands over the roots later;
//  2. what lies in them, and what live servers hold, is compared and shown;
//  3. a threshold, and more than half, of the operators sign which of them the new
//     epoch continues, in this enclave, and what became of every old server;
//  4. live servers that are to be stopped are shown that, and stop; the source last;
//  5. receipts and final checkpoints are read again: the epoch begins below none.
//
// What refuses a statement is told to the operators with a report of now, and
// they may bring another.
func Run(ctx context.Context, c Config) (*Epoch, error) {
	r := &recovery{Config: c, alive: NewSurvivors(&c)}
	var err error
	if r.manifest, err = api.ParseManifest(r.Manifest); err != nil {
		return nil, err
	}
	if r.Shares != nil {
		if err := r.unwrap(ctx); err != nil {
			return nil, err
		}
	}
	var refused error
	for {
		findings, err := r.findings(ctx)
		if err != nil {
			return nil, err
		}
		brought, err := r.Approve(ctx, findings, refused)
		if err != nil {
			return nil, err
		}
		d, err := r.accept(ctx, brought)
		if err == nil {
			return r.epoch(d)
		}
		if ctx.Err() != nil {
			return nil, err
		}
		refused = err
	}
}
