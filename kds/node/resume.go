package node

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/recovery"
	"github.com/claviger/claviger/kds/node/internal/replay"
	"github.com/claviger/claviger/raftstore"
)

// NewResumingUnsafe is like New, for a simulated cluster whose nodes are all gone. The node decrypts the archives of cfg.Recovery
// with shares, and continues in the same epoch. It needs no new root secret and no statement of the operators. If that is
// not possible, it recovers as usual.
//
// A host could roll such a cluster back. So the manifest, which the cluster id covers, must name a simulated root of trust. No
// configuration option calls this function, and the linker leaves this code out of the daemons.
func NewResumingUnsafe(cfg Config) (*Node, error) {
	if r := cfg.Recovery; r == nil || r.Shares == nil || r.Rehearse || len(r.Survivors) > 0 {
		return nil, fmt.Errorf("%w: a node resumes from the archives and shares of a Recovery", ErrConfig)
	}
	manifest, err := api.ParseManifest(cfg.Recovery.Manifest)
	if err != nil || !manifest.Root.Simulated {
		return nil, fmt.Errorf("%w: only a simulated cluster can resume its epoch", ErrConfig)
	}
	n, err := New(cfg)
	if err != nil {
		return nil, err
	}
	n.runRecovery = func(ctx context.Context) error { return resumeEpoch(ctx, n, manifest) }
	return n, nil
}

func resumeEpoch(ctx context.Context, n *Node, manifest *api.Manifest) error {
	c, err := n.recoveryConfig()
	if err != nil {
		return err
	}
	h, secrets, err := recovery.Resumable(ctx, c, manifest)
	if err != nil {
		return err
	}
	if h == nil { // no old server's log allows the epoch to continue
		return n.recoverIntoNewEpoch(ctx)
	}

	machine := h.Outcome.Machine.Machine
	snapshot, err := replay.Snapshot(machine)
	if err != nil {
		return err
	}
	lastLeaves := newLeaves(&n.cfg, machine, n.log) // the old nodes may have ended before they stored the last leaves of the transparency log
	if err := lastLeaves.Flush(); err != nil {
		return err
	}
	evidence, _, err := c.Node.Evidence(ctx)
	if err != nil {
		return err
	}

	self := api.Membership{ClusterID: c.ClusterID, Epoch: h.Epoch, Slot: c.Slot, Incarnation: 1, ServerID: n.replica.id}
	for _, m := range machine.View().Members {
		if m.Slot == c.Slot {
			self.Incarnation = m.Incarnation + 1
		}
	}
	if err := n.admissions.configLock.lock(ctx); err != nil {
		return err
	}
	defer n.admissions.configLock.unlock()
	m, err := n.becomeFirstMember(secrets, c.Manifest, self)
	if err != nil {
		return err
	}
	if err := raftstore.ResumeUnsafe(n.replica.store.Load(), h.LastEntry.Index, h.LastEntry.Term, h.Outcome.Source.Chain, snapshot); err != nil {
		return err
	}
	return n.admitFirstBoot(ctx, m, evidence)
}
