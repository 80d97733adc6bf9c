package client

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// A register state of a later epoch is newer, whatever its version. No state is newer than itself.
func TestRegisterStatesAreOrderedByEpochThenVersion(t *testing.T) {
	t.Parallel()
	words := []api.RegisterWord{{Epoch: 1, Version: 8}, {Epoch: 1, Version: 9}, {Epoch: 2, Version: 1}}
	for i := range words {
		for j := range words {
			if got := isNewer(&words[i], &words[j]); got != (i > j) {
				t.Errorf("%+v is newer than %+v: got %t, want %t", words[i], words[j], got, i > j)
			}
		}
	}
}

// A node's cached revision needs no request. This client has no transport, so a request would panic.
func TestKnownRevisionIsNotAskedFor(t *testing.T) {
	t.Parallel()
	c := &Client{nodeRevisions: map[string]uint64{"node": 7}}
	if got, err := c.revisionOf(t.Context(), "node", 7); got != 7 || err != nil {
		t.Errorf("revision %d, %v; want 7", got, err)
	}
}
