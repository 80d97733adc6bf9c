package state

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// ErrMove means that the join key does not allow a boot (one start of a node) to take a slot.
var ErrMove = errors.New("state: the node cannot be rescheduled")

// Move reschedules a node. It is like Admit, for a boot that takes an existing slot on another machine. Instead of a ticket,
// the boot has a signature by the join key, which the operators have authorized in advance. The slot's current member must
// have stopped answering. The leader checks that, because the state machine has no clock and no network.
type Move struct {
	_         struct{} `cbor:",toarray"`
	Admit     Admit
	After     uint64 // the number of moves that the leader saw; Apply refuses the entry if that number has changed
	Signature []byte // of the api.MoveClaim, by the join key
}

// Moved is the result of a Move that has used the join key. If the boot did not need the key, the result is Admitted.
type Moved struct {
	Member Member
	Record api.MoveRecord
	Left   uint64 // how many more moves the join key allows
}

func (*Move) kindNumber() uint64    { return kindMove }
func (*Move) requiredLevel() uint64 { return LevelMoves }

func (e *Move) checkWellFormed() error {
	if len(e.Signature) != ed25519.SignatureSize {
		return fmt.Errorf("%w: a move with a signature of %d bytes", ErrEntry, len(e.Signature))
	}
	return e.Admit.checkWellFormed()
}

// machineMoves holds the join key in force, and the record of machine moves.
type machineMoves struct {
	_      struct{}         `cbor:",toarray"`
	Key    api.ID           // the public join key; zero if none is in force
	Left   uint64           // how many more moves the key allows
	Count  uint64           // all moves so far
	Recent []api.MoveRecord // the last api.MaxMoves moves, oldest first
}

// setJoinKey replaces the join key and its number of allowed moves. The record of earlier moves stays.
func (d *data) setJoinKey(a api.MovesAllowance) error {
	if !a.Key.IsZero() && d.operators.Has(a.Key[:]) {
		return fmt.Errorf("%w: the join key is an operator's key. Hosts can read a join key, so make a new one", ErrStatement)
	}
	d.machineMoves.Key = a.Key
	d.machineMoves.Left = a.Allow
	return nil
}

func (d *data) withdrawJoinKey() {
	d.machineMoves.Key = api.ID{}
	d.machineMoves.Left = 0
}

// checkSlotMovable returns nil if the join key could give a slot to a platform.
func (d *data) checkSlotMovable(slot string, platform [32]byte) error {
	_, taken := d.findSlot(slot)
	switch {
	case !taken:
		return fmt.Errorf("%w: the slot is new or was removed, and a join key works only for existing slots", ErrMove)
	case slices.Contains(d.removedPlatforms, platform):
		return fmt.Errorf("%w: the operators have removed this machine", ErrMove)
	case d.machineMoves.Key.IsZero():
		return fmt.Errorf("%w: no join key is in force. A withdrawal, a change of the operators and a recovery each invalidate it", ErrMove)
	case d.machineMoves.Left == 0:
		return fmt.Errorf("%w: the join key is used up", ErrMove)
	}
	return nil
}

// Movable returns nil if the join key could give a slot to a platform. If not, the error matches ErrMove. Apply makes the final
// decision.
func (m *Machine) Movable(slot string, platform [32]byte) error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.data.checkSlotMovable(slot, platform)
}

// checkMachineMove returns nil if the join key allows the boot to take the slot.
func (d *data) checkMachineMove(e *Move) error {
	if err := d.checkSlotMovable(e.Admit.Slot, e.Admit.PlatformID); err != nil {
		return err
	}
	if e.After != d.machineMoves.Count {
		return fmt.Errorf("%w: another node was rescheduled since the decision", ErrMove)
	}
	claim := api.MoveClaim{ClusterID: d.clusterID, Epoch: d.epoch, Slot: e.Admit.Slot, ServerID: e.Admit.ServerID}
	if claim.Verify(d.machineMoves.Key, e.Signature) != nil {
		return fmt.Errorf("%w: the join key in force has not signed for this boot", ErrMove)
	}
	return nil
}

// recordMachineMove uses up one of the machine moves that the join key allows. A move to a listed machine is only recorded, because
// the operators have signed for that machine.
func (d *data) recordMachineMove(old, next Member) Moved {
	record := api.MoveRecord{Slot: next.Slot, Incarnation: next.Incarnation, From: old.PlatformID, To: next.PlatformID}
	if !slices.Contains(d.machineLists.Nodes, api.ID(next.PlatformID)) {
		d.machineMoves.Left--
	}
	d.machineMoves.Count++
	d.machineMoves.Recent = keepLast(api.MaxMoves, d.machineMoves.Recent, record)
	return Moved{Member: next, Record: record, Left: d.machineMoves.Left}
}

// checkRestored refuses values from a snapshot that Apply cannot produce.
func (m *machineMoves) checkRestored(operators *api.Operators) error {
	hasKey := !m.Key.IsZero()
	movesWithoutKey := !hasKey && m.Left > 0
	isOperatorKey := hasKey && operators.Has(m.Key[:])
	if m.Left > api.MaxMoves || movesWithoutKey || isOperatorKey {
		return errors.New("a join key that no statement allows")
	}
	if uint64(len(m.Recent)) != min(m.Count, api.MaxMoves) || slices.ContainsFunc(m.Recent, isMalformedMove) {
		return errors.New("the record of moves does not fit their count")
	}
	return nil
}

func isMalformedMove(r api.MoveRecord) bool {
	changesPlatform := !r.From.IsZero() && !r.To.IsZero() && r.From != r.To
	return !api.ValidSlot(r.Slot) || r.Incarnation < 2 || !changesPlatform // the first boot of a slot is never a move
}
