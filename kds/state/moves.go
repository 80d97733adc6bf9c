package state

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// ErrMove says that no join key lets a boot take a slot.
var ErrMove = errors.New("state: the slot cannot move")

// Move is Admit for a boot that takes an existing slot on another machine, by the join key. The state has no clock and no network, so the
// leader checks that the holder is silent.
type Move struct {
	_         struct{} `cbor:",toarray"`
	Admit     Admit
	After     uint64 // api.Moves.Count when the leader decided: of two moves that were decided at the same time, one counts
	Signature []byte // of the api.MoveClaim, by the join key
}

// Moved is the result of a Move that has used the join key. A boot that needs no key gets Admitted.
type Moved struct {
	Member Member
	Record api.MoveRecord
	Left   uint64
}

func (*Move) kind() uint64  { return kindMove }
func (*Move) needs() uint64 { return LevelMoves }

func (e *Move) check() error {
	if len(e.Signature) != ed25519.SignatureSize {
		return fmt.Errorf("%w: a move with a signature of %d bytes", ErrEntry, len(e.Signature))
	}
	return e.Admit.check()
}

// moves is the join key in force, and the record of moves.
type moves struct {
	_      struct{} `cbor:",toarray"`
	Key    api.ID
	Left   uint64
	Count  uint64
	Recent []api.MoveRecord
}

// allowMoves replaces the join key. The record stays.
func (d *data) allowMoves(a api.MovesAllowance) error {
	if !a.Key.IsZero() && d.operators.Has(a.Key[:]) {
		return fmt.Errorf("%w: the join key is an operator's key. Hosts can read a join key, so make a new one", ErrStatement)
	}
	d.moves.Key, d.moves.Left = a.Key, a.Allow
	return nil
}

// endMoves withdraws the join key.
func (d *data) endMoves() { d.moves.Key, d.moves.Left = api.ID{}, 0 }

// movable says whether the join key could give a slot to a platform.
func (d *data) movable(slot string, platform [32]byte) error {
	_, taken := d.slot(slot)
	switch {
	case !taken:
		return fmt.Errorf("%w: it is new or was removed, and a join key moves only slots that exist", ErrMove)
	case slices.Contains(d.expelled, platform):
		return fmt.Errorf("%w: the operators have removed this machine", ErrMove)
	case d.moves.Key.IsZero():
		return fmt.Errorf("%w: no join key is in force. A withdrawal, a change of the operators and a recovery each end it", ErrMove)
	case d.moves.Left == 0:
		return fmt.Errorf("%w: the join key is used up", ErrMove)
	}
	return nil
}

// Movable returns nil if the join key could give a slot to a platform, and else an error that matches ErrMove. Apply decides.
func (m *Machine) Movable(slot string, platform [32]byte) error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.d.movable(slot, platform)
}

// checkMove says whether the join key lets the boot in.
func (d *data) checkMove(e *Move) error {
	if err := d.movable(e.Admit.Slot, e.Admit.PlatformID); err != nil {
		return err
	}
	if e.After != d.moves.Count {
		return fmt.Errorf("%w: another node has moved since the decision", ErrMove)
	}
	claim := api.MoveClaim{ClusterID: d.clusterID, Epoch: d.epoch, Slot: e.Admit.Slot, ServerID: e.Admit.ServerID}
	if claim.Verify(d.moves.Key, e.Signature) != nil {
		return fmt.Errorf("%w: the join key in force has not signed for this boot", ErrMove)
	}
	return nil
}

// recordMove counts a move against the join key.
func (d *data) recordMove(old, now Member) Moved {
	record := api.MoveRecord{Slot: now.Slot, Incarnation: now.Incarnation, From: old.PlatformID, To: now.PlatformID}
	d.moves.Left--
	d.moves.Count++
	d.moves.Recent = keepLast(api.MaxMoves, d.moves.Recent, record)
	return Moved{Member: now, Record: record, Left: d.moves.Left}
}

// check finds what Apply would not have left behind.
func (m *moves) check(operators *api.Operators) error {
	malformed := func(r api.MoveRecord) bool {
		return !api.ValidSlot(r.Slot) || r.Incarnation < 2 || r.From.IsZero() || r.To.IsZero() || r.From == r.To
	}
	switch {
	case m.Left > api.MaxMoves || m.Key.IsZero() && m.Left > 0 || !m.Key.IsZero() && operators.Has(m.Key[:]):
		return errors.New("a join key that no statement allows")
	case uint64(len(m.Recent)) != min(m.Count, api.MaxMoves) || slices.ContainsFunc(m.Recent, malformed):
		return errors.New("the record of moves does not fit their count")
	}
	return nil
}
