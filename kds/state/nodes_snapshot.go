package state

import "github.com/claviger/claviger/kds/api"

// maxNodesSize bounds an encoded nodesSnapshot in bytes.
const maxNodesSize = api.MaxSignedAdmin + api.MaxMoves*128 + 1<<10

// nodesSnapshot is the part of a snapshot that stores the join key, the record of the nodes that it has rescheduled to other
// machines (moves), and a pending rollout of a node policy. It exists from LevelMoves on.
type nodesSnapshot struct {
	_       struct{} `cbor:",toarray"`
	Moves   machineMoves
	Rollout []byte // the signed node policy that waits for a rollout; empty if there is no rollout
}

func (d *data) nodesSnapshot() *nodesSnapshot {
	return &nodesSnapshot{Moves: d.machineMoves, Rollout: d.rollout.mandate}
}

// restoreInto copies the snapshot's values into d. It refuses values that Apply cannot produce. The members and the node
// policy of d must be restored first.
func (s *nodesSnapshot) restoreInto(d *data) (err error) {
	if err := s.Moves.checkRestored(&d.operators); err != nil {
		return err
	}
	d.machineMoves = s.Moves
	d.machineMoves.Recent = orNil(d.machineMoves.Recent)
	if len(s.Rollout) > 0 {
		d.rollout, err = d.verifyRollout(s.Rollout)
	}
	return err
}
