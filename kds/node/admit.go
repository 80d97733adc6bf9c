package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

const (
	admitTurn    = 3 * time.Second // to wait for the change of the configuration before this one
	admitLimit   = 2 * time.Minute // one admission from request to promotion
	catchUpLimit = time.Minute     // for a nonvoter to catch up
)

// admissions lets boots into the cluster, while this node leads.
type admissions struct {
	life    *life
	replica *replica
	gate    *gate
	peers   *peers
	slots   *slots
	moves   *moves
	waiting waitingBoots
	fence   *fence
	turn    turn // one change of the configuration at a time; nobody has it who waits for a joiner
	queue   queue
	metrics *metrics
	log     *slog.Logger
}

// serve answers one join/1 channel. The channel is attested in both directions
// and the joiner satisfies the node policy: ratls and the gate saw to that.
func (a *admissions) serve(c *ratls.Conn) {
	ctx, cancel := context.WithTimeout(a.life.ctx, admitLimit)
	defer cancel()
	var req joinRequest
	if err := frame.Expect(c, kindRequest, &req); err != nil {
		a.log.Warn("join: bad request", "reason", err)
		return
	}
	if !a.replica.isLeader() {
		a.redirect(c)
		return
	}
	err := a.admit(ctx, c, req)
	if err == nil {
		a.metrics.admissions.Inc()
		frame.Send(c, kindPromoted, joinIndex{})
		return
	}
	a.log.Warn("join: admission failed", "joiner", req.Slot, "reason", err)
	frame.Refuse(c, refusalOf(err))
}

// refusalOf is what the joiner hears. Rejections of the state are final for
// this boot, unless something moved during the admission; the rest may pass.
func refusalOf(err error) *frame.Refusal {
	if r, ok := errors.AsType[*frame.Refusal](err); ok {
		return r
	}
	rejected, ok := errors.AsType[*state.Rejected](err)
	if !ok {
		return &frame.Refusal{Retry: true, Text: "the cluster could not complete the admission; try again"}
	}
	r := &frame.Refusal{Text: rejected.Error(), Superseded: errors.Is(rejected, state.ErrSuperseded) || errors.Is(rejected, state.ErrRemoved)}
	for _, moved := range []error{state.ErrIncarnation, state.ErrCollateral, state.ErrNodePolicy, state.ErrNotNewer, state.ErrTicket, state.ErrMove, state.ErrUncommitted} {
		r.Retry = r.Retry || errors.Is(rejected, moved)
	}
	return r
}

func (a *admissions) redirect(c *ratls.Conn) {
	id, addr, ok := a.replica.store.Load().Leader()
	if !ok || id == a.replica.id {
		frame.Refuse(c, &frame.Refusal{Retry: true, Text: noLeaderText})
		return
	}
	frame.Send(c, kindRedirect, joinRedirect{Addr: addr})
}

// queue has the machines whose boots ask for a slot and wait for the decision. Each
// has one place: whoever starts many boots there waits for itself.
type queue struct {
	mu      sync.Mutex
	waiting map[[32]byte]bool // guarded by mu; by platform
}

// maxQueue leaves every member a place, beside as many machines that are none yet.
const maxQueue = 2 * MaxSlots

func (q *queue) enter(platform [32]byte) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting[platform] || len(q.waiting) >= maxQueue {
		return false
	}
	if q.waiting == nil {
		q.waiting = map[[32]byte]bool{}
	}
	q.waiting[platform] = true
	return true
}

func (q *queue) leave(platform [32]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.waiting, platform)
}

var errBusy = &frame.Refusal{Retry: true, Text: "another admission is in progress; try again in a moment"}

// admit takes the steps in the order that DESIGN.md gives reasons for. Until the
// joiner's Admit entry of this very attempt is committed, by collateral that is
// still current then, it receives nothing; until it holds the roots it is in no
// configuration; until it has caught up it has no vote; and the older boot of its
// slot is gone before it gets one. Each change names the configuration it is based
// on. The same boot may try again after an interruption: it is judged again, and
// admitted again.
//
// Each step that changes something has the turn, and none that waits for the joiner
// or its host. So a newer boot of the slot may be admitted between two steps.
func (a *admissions) admit(ctx context.Context, c *ratls.Conn, req joinRequest) error {
	holder, mv, err := a.entitle(ctx, c, req)
	if err != nil {
		return err
	}
	if mv != nil {
		defer a.moves.end()
	}
	member, policyVersion, err := a.claim(ctx, c, req, holder, mv)
	if err != nil {
		return err
	}
	if err := a.grant(c, member); err != nil {
		return fmt.Errorf("handing over the secrets: %w", err)
	}
	if err := a.catchUp(ctx, c, member); err != nil {
		return fmt.Errorf("catching up: %w", err)
	}
	return a.promote(ctx, member, policyVersion)
}

// entitle finds the right by which the joiner may have the slot, and returns its holder. The move is nil unless that right is the join key.
func (a *admissions) entitle(ctx context.Context, c *ratls.Conn, req joinRequest) (state.Member, *move, error) {
	joiner, platform := c.Peer().Key, c.Peer().Verified.Claims().Platform.ID()
	if err := mayAsk(a.replica.view(), req); err != nil {
		return state.Member{}, nil, err
	}
	if err := a.replica.store.Load().SafeRead(ctx); err != nil { // we lead, and our state is current
		return state.Member{}, nil, err
	}
	holder, err := a.slots.holder(req.Slot, joiner, platform)
	var signature []byte
	switch {
	case errors.Is(err, state.ErrTicket):
		signature, err = a.moves.signature(c, req, platform)
	case err != nil || holder.Slot != "":
		return holder, nil, err
	case !isClosed(a.life.ready): // a founder has not put the join key in force yet
		err = errBusy
	default:
		err = a.moves.guardOpenSlot(c, req, platform)
	}
	if errors.Is(err, state.ErrMove) { // the boot waits, and its log has the command that lets it in
		a.waiting.note(api.WaitingNode{Slot: req.Slot, ServerID: joiner, PlatformID: platform}, time.Now())
		err = &frame.Refusal{Retry: true, Text: fmt.Sprintf("slot %s on this machine needs a ticket of the operators (%s); this boot waits for one: "+
			"claviger cluster join --slot %[1]s --server %[3]s --platform %s", req.Slot, strings.TrimPrefix(err.Error(), state.ErrMove.Error()+": "), api.ID(joiner), api.ID(platform))}
	}
	if err != nil || signature == nil {
		return state.Member{}, nil, err
	}
	mv, err := a.moves.begin(ctx, req.Slot, signature)
	if err != nil {
		return state.Member{}, nil, err
	}
	return mv.holder, mv, nil
}

// claim gives the joiner its slot. The place in the queue and the turn are free again
// before the joiner hears of the outcome, so that an answer never races the next try.
func (a *admissions) claim(ctx context.Context, c *ratls.Conn, req joinRequest, holder state.Member, mv *move) (state.Member, uint64, error) {
	fail := func(err error) (state.Member, uint64, error) { return state.Member{}, 0, err }
	s, joiner, platform := a.replica.store.Load(), c.Peer().Key, c.Peer().Verified.Claims().Platform.ID()
	view := a.replica.view() // before the judgement, so that Apply sees a change in between
	if !a.queue.enter(platform) {
		return fail(errBusy)
	}
	defer a.queue.leave(platform)
	judged, err := a.gate.holder(ctx, c, view)
	if err != nil {
		return fail(err)
	}
	if holder.ServerID != joiner { // else nobody loses anything, and the listener may be a member's already
		if err := reach(ctx, a.peers.prover.cfg, c, req.RaftAddr, a.slots.tune.reach); err != nil {
			return fail(err)
		}
	}
	patient, cancel := context.WithTimeout(ctx, admitTurn)
	defer cancel()
	if err := a.turn.take(patient); err != nil {
		return fail(cmp.Or(ctx.Err(), error(errBusy)))
	}
	defer a.turn.end()
	if err := mayAsk(a.replica.view(), req); err != nil { // the level may have risen
		return fail(err)
	}
	if mv == nil {
		err = a.slots.check(ctx, req.Slot, joiner, platform)
	} else {
		err = a.slots.paced(holder)
	}
	if err != nil {
		return fail(err)
	}
	if err := judged.Replicate(ctx, s.Propose, a.replica.member.Load().Epoch); err != nil {
		return fail(err)
	}
	member, err := a.commit(ctx, joiner, view.NodePolicy, judged, req, mv)
	if err != nil {
		return fail(err)
	}
	if !a.holds(member) { // another leader gave the slot away while this one had lost the lead: see raftstore/model
		return fail(&frame.Refusal{Retry: true, Text: "the slot went to another boot meanwhile; try again"})
	}
	return member, view.NodePolicy, nil
}

// mayAsk refuses what Apply would refuse for good, before anybody else notices.
func mayAsk(view state.View, req joinRequest) error {
	switch {
	case req.Version != 1:
		return &frame.Refusal{Text: "join version 1 is spoken here"}
	case view.Ended:
		return &frame.Refusal{Text: "the operators have ended this epoch; a recovery opens the next one"}
	case req.Level == 0 || !api.ValidSlot(req.Slot) || !api.ValidAddress(req.RaftAddr) || !api.ValidAddress(req.APIAddr):
		return &frame.Refusal{Text: "the request's slot, addresses or feature level are malformed"}
	case req.Level < view.Level:
		return &frame.Refusal{Text: fmt.Sprintf("this build knows feature level %d, and the cluster is at %d; use a newer build", req.Level, view.Level)}
	}
	return nil
}

// promote gives a joiner its vote that holds the secrets and has caught up.
func (a *admissions) promote(ctx context.Context, member state.Member, policyVersion uint64) error {
	if err := a.mayReplace(ctx, member.Slot); err != nil { // it asks others, who may take their time
		return err
	}
	if err := a.turn.take(ctx); err != nil {
		return err
	}
	defer a.turn.end()
	// The slot may be another boot's by now. A boot that no slot names never gets a
	// vote: that is what lets a superseded one believe a peer who says that it is out.
	if !a.holds(member) {
		return errSuperseded
	}
	if a.replica.view().NodePolicy != policyVersion { // its code may not be accepted any more
		return &frame.Refusal{Retry: true, Text: "the node policy has changed during the admission; try again"}
	}
	index, err := a.removeSuperseded(ctx, member.Slot)
	if err != nil {
		return err
	}
	if _, err := a.replica.store.Load().AddVoter(ctx, raftstore.ServerID(member.ServerID), member.RaftAddr, index); err != nil {
		return err
	}
	a.log.Info("promoted", "member", member.Slot, "incarnation", member.Incarnation)
	return nil
}

var errSuperseded = &frame.Refusal{Superseded: true, Text: state.ErrSuperseded.Error()}

// holds reports whether the slot is still this boot's.
func (a *admissions) holds(member state.Member) bool {
	return slices.ContainsFunc(a.replica.view().Members, func(m state.Member) bool {
		return m.Slot == member.Slot && m.ServerID == member.ServerID
	})
}

// commit commits Admit for this attempt. For a boot that holds the slot already
// the entry changes nothing but the proof that it may.
func (a *admissions) commit(ctx context.Context, joiner [32]byte, policyVersion uint64, judged *evidence.Assessment, req joinRequest, mv *move) (state.Member, error) {
	incarnation := uint64(1)
	for _, old := range a.replica.view().Members {
		switch {
		case old.Slot != req.Slot:
		case old.ServerID == joiner:
			incarnation = old.Incarnation
		default:
			incarnation = old.Incarnation + 1
		}
	}
	admit := a.replica.admitEntry(judged, policyVersion, req, incarnation, joiner)
	entry := state.Entry(admit)
	if mv != nil {
		entry = mv.entry(admit)
	}
	result, err := a.replica.propose(ctx, entry)
	if err != nil {
		return state.Member{}, err
	}
	switch r := result.(type) {
	case state.Admitted:
		return r.Member, nil
	case state.Moved:
		return r.Member, nil
	}
	return state.Member{}, fmt.Errorf("node: unexpected result %T of an admission", result)
}

// grant sends statement and secrets and waits for the joiner to hold them.
func (a *admissions) grant(c *ratls.Conn, member state.Member) error {
	if a.fence.up() {
		return &frame.Refusal{Retry: true, Text: ErrFenced.Error()}
	}
	m := a.replica.member.Load()
	statement, err := newMembership(a.replica.secrets, m.raw, api.Membership{ClusterID: m.clusterID, Epoch: m.Epoch,
		Slot: member.Slot, Incarnation: member.Incarnation, ServerID: member.ServerID})
	if err != nil {
		return err
	}
	secrets, err := a.replica.secrets.Reveal()
	if err != nil {
		return err
	}
	defer clear(secrets)
	if err := frame.Send(c, kindGrant, joinGrant{Statement: statement, Secrets: secrets}); err != nil {
		return err
	}
	var ack joinIndex
	return frame.Expect(c, kindAck, &ack)
}

// catchUp adds the joiner as a nonvoter and waits until it has applied that
// very configuration.
func (a *admissions) catchUp(ctx context.Context, c *ratls.Conn, member state.Member) error {
	index, err := a.enlist(ctx, member)
	if err != nil {
		return err
	}
	if err := frame.Send(c, kindTarget, joinIndex{Index: index}); err != nil {
		return err
	}
	deadline := time.Now().Add(catchUpLimit)
	for {
		var p joinIndex
		if err := frame.Expect(c, kindProgress, &p); err != nil {
			return err
		}
		switch {
		case p.Index >= index:
			return nil
		case !a.holds(member): // a slot has one boot that catches up
			return errSuperseded
		case time.Now().After(deadline):
			return fmt.Errorf("the joiner is at %d of %d after %v", p.Index, index, catchUpLimit)
		}
	}
}

// enlist adds the joiner as a nonvoter, and returns the index of the configuration.
func (a *admissions) enlist(ctx context.Context, member state.Member) (uint64, error) {
	if err := a.turn.take(ctx); err != nil {
		return 0, err
	}
	defer a.turn.end()
	if !a.holds(member) {
		return 0, errSuperseded
	}
	index, err := a.removeSuperseded(ctx, "") // the configuration may be full of them
	if err != nil {
		return 0, err
	}
	return a.replica.store.Load().AddNonvoter(ctx, raftstore.ServerID(member.ServerID), member.RaftAddr, index)
}

// mayReplace refuses to take the vote of the older boot of a slot while the cluster
// needs it: if another voter is down, that vote is what keeps the cluster, and the
// newer boot waits.
func (a *admissions) mayReplace(ctx context.Context, slot string) error {
	view, members := a.replica.view(), a.replica.members()
	for _, m := range members {
		if held, _ := formerSlot(view, m.ID); held != slot {
			continue
		}
		if err := a.peers.mayRemove(ctx, members, nil, leaver{Member: m, removed: true}); err != nil {
			return &frame.Refusal{Retry: true, Text: "the older boot of the slot has a vote that the cluster needs now: " + err.Error()}
		}
	}
	return nil
}

// removeSuperseded removes the older boot of a slot, and what admissions that broke
// off have left behind in any: nonvoters that will never get a vote. The older voter
// of another slot stays until the newer boot of that slot is about to vote. Slots that
// the operators have removed are not its concern: see reconciler.
func (a *admissions) removeSuperseded(ctx context.Context, slot string) (index uint64, err error) {
	s, view := a.replica.store.Load(), a.replica.view()
	members, index := s.Members()
	for _, m := range members {
		if held, superseded := formerSlot(view, m.ID); !superseded || m.Voter && held != slot {
			continue
		}
		if index, err = s.Remove(ctx, m.ID, index); err != nil {
			return 0, err
		}
		a.log.Info("removed", "server", m.ID)
	}
	return index, nil
}
