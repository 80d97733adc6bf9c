package raftstore

import (
	"testing"

	"github.com/claviger/claviger/enclave/secret"
)

// The first record of an archive carries a mark that identifies its epoch to a holder of the mark key. A trimmed archive begins with a
// checkpoint, so checkpoints carry the mark too. Other records do not.
func TestRecordsThatBeginAnArchiveAreMarked(t *testing.T) {
	random := func() secret.Key {
		key, err := secret.Random(ArchiveKeySize)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	chain := Chain{Epoch: 2, Server: ServerID{1}}
	s, err := newSealer(random(), chain)
	if err != nil {
		t.Fatal(err)
	}
	s.markKey = random()
	first, second := s.sealNext(nil), s.sealNext(nil)
	checkpoint := s.sealFor(nil, s.chainPrefix(checkpointLabel))
	if !MarkedFor(s.markKey, chain, first) || !MarkedFor(s.markKey, chain, checkpoint) || MarkedFor(s.markKey, chain, second) {
		t.Error("only the first record and a checkpoint have the mark")
	}
	if MarkedFor(s.markKey, Chain{Epoch: 3, Server: chain.Server}, first) || MarkedFor(random(), chain, first) || MarkedFor(s.markKey, chain, first[:8]) {
		t.Error("the mark fits another epoch, another key or a cut record")
	}
}
