package policy

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// An empty value would silently remove a restriction, so a new document with one is refused. An earlier document can still be read.
func TestEmptyRestrictions(t *testing.T) {
	t.Parallel()
	const head = "policy: acme/shop\napprovers: {threshold: 1, keys: [ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAINdamAGCsQq31Uv+08lkBzoO4XLz2qYjJa8CGmj3B1Ea]}\n"
	guest := "allow:\n  - snp:\n      measurement: " + strings.Repeat("a1", 48) + "\n      kernel_hashes: true\n"
	file := func(text string) *cli.Streams { return &cli.Streams{In: strings.NewReader(head + text)} }
	for _, text := range []string{guest, "allow: []\n", "allow:\n"} {
		if _, err := readDocument(file(text), "-"); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
	for line, key := range map[string]string{
		"      host_data:": "host_data", "      host_data: ' '": "host_data", "      host_data: 0x": "host_data", "      processors: []": "processors",
		"      min_tcb:": "min_tcb", "      min_guest_svn: ~": "min_guest_svn", "    pcrs: {}": "pcrs", "    tcb: {advisories: []}": "advisories",
		"keys: []": "keys", "keys: [{name: a, purposes: []}]": "purposes", "limits:": "limits", "frozen:": "frozen",
	} {
		if _, err := readDocument(file(guest+line), "-"); err == nil || !strings.Contains(err.Error(), key+": the value is empty") {
			t.Errorf("read a document with %q: got %v, want an error that %s is empty", line, err, key)
		}
		if _, err := readEarlierDocument(file(guest+line), "-"); err != nil {
			t.Errorf("%q in an old document: %v", line, err)
		}
	}
}
