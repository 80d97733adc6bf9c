package site

import (
	"encoding/binary"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Clients cannot retry a call. So even a busy host must accept a replaced session for as long as clients cache it
// (AskAgain).
func TestSessionOutlastsBusyClients(t *testing.T) {
	const callsPerSecond = 50_000
	s, calls := newNetwork(t).addHost().sessions, uint64(0)
	kept := s.Current()
	call := func() {
		var id wire.Invocation
		calls++
		binary.BigEndian.PutUint64(id[:], calls)
		if refused := s.Use(kept, id); refused != nil {
			t.Fatalf("call %d with the cached session was refused: %v", calls, refused)
		}
	}
	for s.Current() == kept {
		call()
	}
	for range callsPerSecond * int(wire.AskAgain.Seconds()) {
		call()
	}
}
