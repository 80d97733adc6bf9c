package client

import (
	"testing"

	"github.com/claviger/claviger/kds/api"
)

// TestRegisterStatesAreOrderedByEpochThenVersion: a word of a later epoch is newer, whatever its version, and no word is newer than itself.
func TestRegisterStatesAreOrderedByEpochThenVersion(t *testing.T) {
	t.Parallel()
	words := []api.RegisterWord{{Epoch: 1, Version: 8}, {Epoch: 1, Version: 9}, {Epoch: 2, Version: 1}}
	for i := range words {
		for j := range words {
			if got := isNewer(&words[i], &words[j]); got != (i > j) {
				t.Errorf("%+v is newer than %+v: %t", words[i], words[j], got)
			}
		}
	}
}

// TestKnownRevisionIsNotAskedFor: this client has no connections, so a question would panic.
func TestKnownRevisionIsNotAskedFor(t *testing.T) {
	t.Parallel()
	c := &Client{nodeRevisions: map[string]uint64{"node": 7}}
	if got, err := c.revisionOf(t.Context(), "node", 7); got != 7 || err != nil {
		t.Errorf("revision %d, %v", got, err)
	}
}
