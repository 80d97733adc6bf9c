package node

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/raftstore"
)

const removalPollInterval = 100 * time.Millisecond

// departure records why this boot must leave the cluster, and detects when the boot has been removed. A boot is one run of
// a node's process, and its slot is the node's stable name.
type departure struct {
	replica *replica
	checks  *memberChecks
	peers   *peers
	tune    *tuning
	metrics *metrics
	log     *slog.Logger

	once       sync.Once
	slotLost   chan struct{} // closed when the state gives this boot's slot to another boot, or removes the slot
	lostReason error         // ErrSuperseded or ErrRemoved; written before slotLost is closed
}

func (d *departure) markSlotLost(why error) {
	d.once.Do(func() {
		d.lostReason = why
		close(d.slotLost)
	})
}

// reasonToLeave returns nil while this boot may stay. ErrExpelled is not final, because the operators can undo a change of
// the node policy.
func (d *departure) reasonToLeave() error {
	if isClosed(d.slotLost) {
		return d.lostReason
	}
	if d.checks.isExpelled(d.replica.id) {
		return ErrExpelled
	}
	return nil
}

// awaitRemoval waits until this boot is out of the configuration, and returns the reason. It returns nil when ctx ends, or
// when the boot is fenced, which means stopped for a recovery. The recovery may still ask a fenced boot for the root
// secrets.
//
// The boot stays a voter until it is removed, because the admission of the newer boot may never finish, and this boot may
// hold the last copy of the root secrets.
//
// The leader stops talking to a removed server, perhaps before that server learns of its removal or of the cause. So the
// boot asks its peers when the leader is silent. The boot stops only if a peer confirms the removal.
func (d *departure) awaitRemoval(ctx context.Context, fenced <-chan struct{}) error {
	s := d.replica.store.Load()
	tick := time.NewTicker(min(removalPollInterval, d.tune.supersedeGrace))
	defer tick.Stop()
	lastHeard := time.Now() // when a leader was last known, or the peers were last asked
	logged := false         // whether the loss of the majority was logged in this outage
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-fenced:
			return nil
		case <-tick.C:
		}
		if _, _, ok := s.Leader(); ok {
			lastHeard = time.Now()
			logged = false
			continue
		}
		if time.Since(lastHeard) <= d.tune.supersedeGrace {
			continue
		}

		if why := d.askPeersIfRemoved(ctx); why != nil {
			return why
		}
		if d.reasonToLeave() != nil {
			d.metrics.supersededWaits.Inc()
		} else if !logged {
			logged = d.logIfMajorityLost(ctx)
		}
		lastHeard = time.Now()
	}
}

// logIfMajorityLost logs an error if too few voters answer to elect a leader, and reports whether it did.
func (d *departure) logIfMajorityLost(ctx context.Context) bool {
	voters := slices.DeleteFunc(d.replica.members(), func(m raftstore.Member) bool { return !m.Voter })
	answering := d.peers.countAnswering(ctx, voters)
	if ctx.Err() != nil || answering > len(voters)/2 {
		return false
	}
	d.log.Error("QUORUM LOST: most nodes are down or unreachable from here, so nothing can be committed; "+lostMajorityAdvice,
		"voters", len(voters), "answer", answering)
	return true
}

// askPeersIfRemoved asks the present and former members whether this boot was removed. It returns the reason, or nil if no
// peer confirms a removal. A peer confirms a removal by refusing with a special code. It sends that code only if it has applied
// the entry that excluded this boot, and its configuration no longer has the boot. After that entry, promoteToVoter gives this
// boot no vote. So the answer of one peer is final.
func (d *departure) askPeersIfRemoved(ctx context.Context) error {
	known := map[raftstore.ServerID]string{}
	for _, m := range d.replica.view().Members {
		known[m.ServerID] = m.RaftAddr
	}
	for _, m := range d.replica.members() {
		known[m.ID] = m.Address
	}
	delete(known, d.replica.id)
	for id, addr := range known {
		err := d.peers.probeServer(ctx, id, addr)
		if r, ok := errors.AsType[*ratls.RefusedError](err); ok && errorOfRemovalCode[r.Code] != nil {
			return errorOfRemovalCode[r.Code]
		}
	}
	return nil
}

// errorOfRemovalCode maps the code with which a peer confirms this boot's removal to the error that Run returns.
var errorOfRemovalCode = map[ratls.Code]error{codeSuperseded: ErrSuperseded, codeRemoved: ErrRemoved, codeExpelled: ErrExpelled}
