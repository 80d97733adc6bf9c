package node

import (
	"testing"

	"github.com/claviger/claviger/kds/node/internal/disk"
	"github.com/claviger/claviger/kds/state"
)

// When its disk is full, a node refuses routine entries, but still accepts signed statements and the parts of their lists.
func TestFullDiskAcceptsSignedStatements(t *testing.T) {
	t.Parallel()
	d := &dataDisk{leaves: new(disk.Leaves), reserve: new(disk.Reserve)}
	d.reserve.Full.Store(true)
	signed := state.Govern{Statement: []byte("s"), Signatures: [][]byte{{1}}, Time: 1}
	for entry, refused := range map[state.Entry]bool{
		&signed:                             false,
		&state.GovernStates{Govern: signed}: false,
		&state.StatesPart{List: [32]byte{1}, Data: []byte{1}}: false,
		&state.PutSecret{Signed: signed}:                      false,
		&state.TellClock{Slot: "a", Time: 1}:                  true,
	} {
		if raw, err := state.Encode(entry); err != nil || d.refusesEntry(raw) != refused {
			t.Errorf("%T: %v; want refused: %t", entry, err, refused)
		}
	}
}
