package site

import (
	"encoding/binary"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Clients with Once cannot repeat a call, so a busy host must take their session as long as they keep it.
func TestSessionOutlastsBusyClients(t *testing.T) {
	const callsPerSecond = 50_000
	s, calls := newNetwork(t).join().sessions, uint64(0)
	kept := s.Current()
	call := func() {
		var id wire.Invocation
		calls++
		binary.BigEndian.PutUint64(id[:], calls)
		if refused := s.Use(kept, id); refused != nil {
			t.Fatalf("call %d: %v", calls, refused)
		}
	}
	for s.Current() == kept {
		call()
	}
	for range callsPerSecond * int(wire.AskAgain.Seconds()) {
		call()
	}
}
