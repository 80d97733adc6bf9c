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

// moves lets boots with the join key take a slot on another machine, while this node leads.
type moves struct {
	replica *replica
	peers   *peers
	turn    turn // held from the decision on a move until its admission ends
	tune    *tuning
}

// move is a decision that a boot may take a slot by the join key.
type move struct {
	holder    state.Member // found silent
	after     uint64       // see state.Move
	signature []byte
}

// signature asks a joiner that has no ticket for the join key's signature. An error matches state.ErrMove if the joiner needs a ticket after
// all.
func (m *moves) signature(c *ratls.Conn, req joinRequest, platform [32]byte) ([]byte, error) {
	if err := m.replica.machine.Movable(req.Slot, platform); err != nil {
		return nil, err
	}
	return m.askForKey(c, req)
}

// guardOpenSlot demands the join key of a joiner that takes a new slot without a ticket, while such a key is in force. That costs no move.
// An error matches state.ErrMove if the joiner needs a ticket.
func (m *moves) guardOpenSlot(c *ratls.Conn, req joinRequest, platform [32]byte) error {
	view := m.replica.view()
	if view.Moves.Key.IsZero() || slices.Contains(view.Tickets, api.Ticket{Slot: req.Slot, ServerID: c.Peer().Key, PlatformID: platform}) {
		return nil
	}
	_, err := m.askForKey(c, req)
	return err
}

// askForKey returns the joiner's signature by the join key in force.
func (m *moves) askForKey(c *ratls.Conn, req joinRequest) ([]byte, error) {
	if err := frame.Send(c, kindAskKey, joinIndex{}); err != nil { // the joiner knows the message: mayAsk has checked its level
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
	errOneMove       = &frame.Refusal{Retry: true, Text: "another node is moving, and nodes move one at a time; this boot waits"}
	errHolderAnswers = &frame.Refusal{Retry: true, Text: "the node that holds the slot still answers, and a join key replaces only a silent node; this boot waits until that node has stopped"}
)

// begin decides on a move. If it returns one, the caller calls end after the admission. Others are asked here, before the admission has
// the turn for the configuration.
func (m *moves) begin(ctx context.Context, slot string, signature []byte) (*move, error) {
	view := m.replica.view()
	at := slices.IndexFunc(view.Members, func(h state.Member) bool { return h.Slot == slot })
	if at < 0 {
		return nil, &frame.Refusal{Retry: true, Text: "the slot was removed meanwhile; try again"}
	}
	// Before the turn: a second claimant of a healthy slot must not hold up the move of another slot.
	holder := view.Members[at]
	if !m.silent(ctx, holder) {
		return nil, errHolderAnswers
	}
	if last, joining := m.unfinished(view); joining && last.Slot != slot && !m.silent(ctx, last) {
		return nil, errOneMove
	}
	if !m.turn.try() {
		return nil, errOneMove
	}
	if m.heard(holder) { // its own admission was under way, and has ended meanwhile
		m.end()
		return nil, errHolderAnswers
	}
	return &move{holder: holder, after: view.Moves.Count, signature: signature}, nil
}

func (m *moves) end() { m.turn.end() }

// unfinished returns the boot of the last move if it has no vote yet. Another leader may have begun that move.
func (m *moves) unfinished(view state.View) (state.Member, bool) {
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

// heard reports whether a boot is this leader, or has answered it lately.
func (m *moves) heard(boot state.Member) bool {
	return boot.ServerID == m.replica.id || m.replica.store.Load().Answering(m.tune.moveSilence)[boot.ServerID]
}

// silent reports whether a boot has not answered this leader lately, and does not answer over a new channel to its key either.
func (m *moves) silent(ctx context.Context, boot state.Member) bool {
	if m.heard(boot) {
		return false
	}
	asked, cancel := context.WithTimeout(ctx, m.tune.moveProbe)
	defer cancel()
	return m.peers.ask(asked, boot.ServerID, boot.RaftAddr) != nil && ctx.Err() == nil
}

// entry is the Move for an admission. It names the incarnation after the silent holder's, so Apply refuses it if the slot has a newer boot.
func (mv *move) entry(admit *state.Admit) state.Entry {
	admit.Incarnation = mv.holder.Incarnation + 1
	return &state.Move{Admit: *admit, After: mv.after, Signature: mv.signature}
}

var errNoJoinKey = errors.New("node: no join key is configured")

// joinKey reads this node's join key.
func (c *Config) joinKey() (ed25519.PrivateKey, error) {
	if c.JoinKey == nil {
		return nil, errNoJoinKey
	}
	key, err := c.JoinKey()
	if err == nil && len(key) != ed25519.PrivateKeySize {
		return nil, fmt.Errorf("%w: JoinKey returned %d bytes, which is no ed25519 private key", ErrConfig, len(key))
	}
	return key, err
}

// signMove answers a leader that asks for the join key. The signature is for this boot only.
func (j *joiner) signMove(c *ratls.Conn) error {
	var answer joinSignature
	key, err := j.cfg.joinKey()
	if err == nil {
		answer.Signature, err = api.MoveClaim{ClusterID: j.gate.clusterID, Epoch: c.Peer().Epoch, Slot: j.cfg.Slot, ServerID: api.ID(j.replica.id)}.Sign(key)
	}
	if err != nil && !errors.Is(err, errNoJoinKey) {
		j.log.Error("the join key cannot be used", "reason", err)
	}
	return frame.Send(c, kindSignature, answer)
}
