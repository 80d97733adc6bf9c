package keyupdate

import "testing"

// kds/httpapi.TestKeyUpdateBlocksNoServer sends the message itself.

func TestAffectedVersions(t *testing.T) {
	t.Parallel()
	for goVersion, want := range map[string]bool{
		"go1.26.0": true, "go1.26.1": true, "go1.26.1 X:nodwarf5": true, "unknown": true,
		"go1.26.2": false, "go1.26.12": false, "go1.26.12 X:nodwarf5": false, "go1.27.0": false,
	} {
		if got := isAffected(goVersion); got != want {
			t.Errorf("isAffected(%q) = %t, want %t", goVersion, got, want)
		}
	}
}

func TestDataOfTheSameSizeIsNoReply(t *testing.T) {
	t.Parallel()
	if isReply(make([]byte, replySize)) {
		t.Error("a write that does not come from crypto/tls counts as its reply to a KeyUpdate")
	}
}
