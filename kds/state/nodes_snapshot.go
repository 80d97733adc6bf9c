package state

import "github.com/claviger/claviger/kds/api"

// maxNodesSize bounds an encoded nodesSnapshot in bytes.
const maxNodesSize = api.MaxSignedAdmin + api.MaxMoves*128 + 1<<10

// nodesSnapshot is the part of a snapshot that LevelMoves adds for the nodes.
type nodesSnapshot struct {
	_       struct{} `cbor:",toarray"`
	Moves   moves
	Rollout []byte // its mandate; empty if no policy waits
}

func (d *data) nodesSnapshot() *nodesSnapshot {
	return &nodesSnapshot{Moves: d.moves, Rollout: d.rollout.mandate}
}

// restore checks what Apply would have guaranteed, and adds the part to the rest of the state.
func (s *nodesSnapshot) restore(d *data) (err error) {
	if err := s.Moves.check(&d.operators); err != nil {
		return err
	}
	d.moves = s.Moves
	d.moves.Recent = orNil(d.moves.Recent)
	if len(s.Rollout) > 0 {
		d.rollout, err = d.rolloutOf(s.Rollout)
	}
	return err
}
