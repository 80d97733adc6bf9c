package node

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
	"github.com/claviger/claviger/kds/state"
	"github.com/claviger/claviger/raftstore"
)

// A slot is a node's stable name in the cluster, and belongs to one machine. A boot is one run of a node's process. To take
// a slot on another machine, a boot needs either a ticket (the operators' signed permission for that boot) or the join key,
// which the operators have authorized in advance.

// machineMoves reschedules slots while this node is the leader. It lets a boot that has the join key take over a slot from an
// unresponsive node on another machine. That is called a machine move.
type machineMoves struct {
	cfg      *Config
	replica  *replica
	peers    *peers
	stopping *stoppingBoots
	moveLock contextLock // held from beginMove to endMove
	tune     *tuning
}

// machineMove is the decision that a boot may take a slot with the join key.
type machineMove struct {
	silentHolder state.Member
	earlierMoves uint64 // the cluster's count of moves at this decision; see state.Move
	signature    []byte
}

// askForMoveSignature asks a joiner without a ticket for the join key's signature. The error matches state.ErrMove if the
// join key cannot help, so that the joiner needs a ticket.
func (m *machineMoves) askForMoveSignature(c *ratls.Conn, req joinRequest, platform [32]byte) ([]byte, error) {
	if err := m.replica.machine.Movable(req.Slot, platform); err != nil { // the join key could not give this slot to this machine
		return nil, err
	}
	if err := m.checkAddress(req); err != nil {
		return nil, err
	}
	return m.askForJoinKeySignature(c, req)
}

// checkAddress keeps a replaced machine, which still has the join key, from taking its slot back. It checks only a joiner whose
// address differs from the holder's, because a node that was merely rescheduled keeps its address. It skips a holder that was
// never admitted, which is the first boot after a recovery, because a recovery replaces the join key.
func (m *machineMoves) checkAddress(req joinRequest) error {
	changesAddress := slices.ContainsFunc(m.replica.view().Members, func(holder state.Member) bool {
		return holder.Slot == req.Slot && holder.Admitted != 0 && holder.APIAddr != req.APIAddr
	})
	if !changesAddress || m.cfg.CheckMoveAddress == nil {
		return nil
	}
	if err := m.cfg.CheckMoveAddress(req.APIAddr); err != nil {
		return fmt.Errorf("%w: %w", state.ErrMove, err)
	}
	return nil
}

// guardOpenSlot checks a joiner that takes a new slot without a ticket. If the cluster has a join key, the joiner must sign
// with it. That does not count as a machine move. The error matches state.ErrMove if the joiner needs a ticket.
func (m *machineMoves) guardOpenSlot(c *ratls.Conn, req joinRequest, platform [32]byte) error {
	view := m.replica.view()
	ticket := api.Ticket{Slot: req.Slot, ServerID: c.Peer().Key, PlatformID: platform}
	if view.Moves.Key.IsZero() || slices.Contains(view.Tickets, ticket) {
		return nil
	}
	_, err := m.askForJoinKeySignature(c, req)
	return err
}

// askForJoinKeySignature asks the joiner for a signature, and verifies it with the cluster's current join key.
func (m *machineMoves) askForJoinKeySignature(c *ratls.Conn, req joinRequest) ([]byte, error) {
	// The joiner supports this message, because checkJoinRequest has checked its feature level.
	if err := frame.Send(c, kindAskKey, joinIndex{}); err != nil {
		return nil, err
	}
	var answer joinSignature
	if err := frame.Expect(c, kindSignature, &answer); err != nil {
		return nil, err
	}
	view := m.replica.view()
	claim := api.MoveClaim{ClusterID: view.ClusterID, Epoch: view.Epoch, Slot: req.Slot, ServerID: c.Peer().Key}
	switch {
	case len(answer.Signature) == 0:
		return nil, fmt.Errorf("%w: this node has no join key", state.ErrMove)
	case claim.Verify(view.Moves.Key, answer.Signature) != nil:
		return nil, fmt.Errorf("%w: the join key of this node is not the one in force, which is %s", state.ErrMove, view.Moves.Key)
	}
	return answer.Signature, nil
}

var (
	errMoveInProgress = &frame.Refusal{
		Retry: true,
		Text:  "another node is being rescheduled, and only one can be at a time; this node waits",
	}
	errHolderAnswers = &frame.Refusal{
		Retry: true,
		Text:  "the node that holds the slot still answers, and a join key replaces only an unresponsive node; this node waits until that one has stopped",
	}
)

// beginMove decides whether a slot may move to another machine. If it returns a move, the caller must call endMove after the
// admission. beginMove probes other servers, so it runs before the admission takes configLock.
func (m *machineMoves) beginMove(ctx context.Context, slot string, signature []byte) (*machineMove, error) {
	view := m.replica.view()
	at := slices.IndexFunc(view.Members, func(h state.Member) bool { return h.Slot == slot })
	if at < 0 {
		return nil, &frame.Refusal{Retry: true, Text: "the slot was removed meanwhile; try again"}
	}
	// Probe before taking moveLock. A second claim on a healthy slot must not block the machine move of another slot.
	holder := view.Members[at]
	if !m.isSilent(ctx, holder) {
		return nil, errHolderAnswers
	}
	if last, joining := m.unfinishedMove(view); joining && last.Slot != slot && !m.isSilent(ctx, last) {
		return nil, errMoveInProgress
	}
	if !m.moveLock.tryLock() {
		return nil, errMoveInProgress
	}
	if m.answeredRecently(holder) { // the holder's own admission has finished meanwhile
		m.endMove()
		return nil, errHolderAnswers
	}
	return &machineMove{silentHolder: holder, earlierMoves: view.Moves.Count, signature: signature}, nil
}

func (m *machineMoves) endMove() { m.moveLock.unlock() }

// unfinishedMove returns the boot of the last machine move, and true if that boot still holds its slot but has no vote yet.
// Another leader may have admitted that boot.
func (m *machineMoves) unfinishedMove(view state.View) (state.Member, bool) {
	if len(view.Moves.Recent) == 0 {
		return state.Member{}, false
	}
	last := view.Moves.Recent[len(view.Moves.Recent)-1]
	for _, h := range view.Members {
		if h.Slot == last.Slot && h.Incarnation == last.Incarnation {
			return h, !isVoter(m.replica.members(), h.ServerID)
		}
	}
	return state.Member{}, false
}

func isVoter(members []raftstore.Member, id raftstore.ServerID) bool {
	return slices.ContainsFunc(members, func(m raftstore.Member) bool { return m.ID == id && m.Voter })
}

// answeredRecently reports whether a boot has answered this leader within tune.moveSilence. It is always true for the leader
// itself. It is false for another boot that has announced its stop, so that its successor need not wait for the silence.
func (m *machineMoves) answeredRecently(boot state.Member) bool {
	if boot.ServerID == m.replica.id {
		return true
	}
	return !m.stopping.has(boot.ServerID) && m.replica.store.Load().Answering(m.tune.moveSilence)[boot.ServerID]
}

// isSilent reports whether a boot has not answered this leader recently, and also does not answer on a new channel.
func (m *machineMoves) isSilent(ctx context.Context, boot state.Member) bool {
	if m.answeredRecently(boot) {
		return false
	}
	asked, cancel := context.WithTimeout(ctx, m.tune.moveProbeTimeout)
	defer cancel()
	return m.peers.probeServer(asked, boot.ServerID, boot.RaftAddr) != nil && ctx.Err() == nil
}

// moveEntry builds the Move entry. Its incarnation is the silent holder's plus 1, so Apply refuses the entry if the slot has
// a newer boot by then.
func (mv *machineMove) moveEntry(admit *state.Admit) state.Entry {
	admit.Incarnation = mv.silentHolder.Incarnation + 1
	return &state.Move{Admit: *admit, After: mv.earlierMoves, Signature: mv.signature}
}

var errNoJoinKey = errors.New("node: no join key is configured")

// joinKey reads this node's join key.
func (c *Config) joinKey() (ed25519.PrivateKey, error) {
	if c.JoinKey == nil {
		return nil, errNoJoinKey
	}
	key, err := c.JoinKey()
	if err == nil && len(key) != ed25519.PrivateKeySize {
		return nil, fmt.Errorf("%w: JoinKey returned %d bytes, which is not an ed25519 private key", ErrConfig, len(key))
	}
	return key, err
}

// sendJoinKeySignature answers a leader that asks for the join key. The signature is valid only for this boot.
func (j *joiner) sendJoinKeySignature(c *ratls.Conn) error {
	var answer joinSignature
	var err error
	answer.Signature, err = j.signMoveClaim(c.Peer().Epoch)
	if err != nil && !errors.Is(err, errNoJoinKey) {
		j.log.Error("the join key cannot be used", "reason", err)
	}
	return frame.Send(c, kindSignature, answer)
}

func (j *joiner) signMoveClaim(epoch uint64) ([]byte, error) {
	key, err := j.cfg.joinKey()
	if err != nil {
		return nil, err
	}
	claim := api.MoveClaim{ClusterID: j.gate.clusterID, Epoch: epoch, Slot: j.cfg.Slot, ServerID: api.ID(j.replica.id)}
	return claim.Sign(key)
}
