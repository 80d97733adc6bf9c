package journal

import (
	"crypto/ed25519"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/policy"
)

// A journal confirms a cluster only through an entry that its own operator has signed. Entries that are signed by another key, edited,
// unsigned or about a recovery do not count.
func TestOnlyAnOperatorsOwnEntriesNameClusters(t *testing.T) {
	t.Parallel()
	s, key := &cli.Streams{Err: io.Discard}, filepath.Join(t.TempDir(), "alice.key")
	clitest.Write(t, key, "")
	alice, aliceSecret, _ := ed25519.GenerateKey(nil)
	_, hostSecret, _ := ed25519.GenerateKey(nil)
	AppendOperator(s, map[string]ed25519.PrivateKey{key: aliceSecret}, Entry{Cluster: api.ID{1}})
	AppendOperator(s, map[string]ed25519.PrivateKey{key: hostSecret}, Entry{Cluster: api.ID{2}})
	AppendOperator(s, map[string]ed25519.PrivateKey{key: aliceSecret}, Entry{Cluster: api.ID{3}, Recovery: []byte("a statement")})
	read := func() Signer {
		signed, err := ReadSigner(s, Paths(key), alice)
		if err != nil {
			t.Fatal(err)
		}
		return signed
	}
	copied := read()[0]
	copied.Cluster = api.ID{4}
	Append(s, Paths(key), copied, Entry{Cluster: api.ID{5}})

	clusters := read().Clusters()
	if len(clusters) != 1 || clusters[api.ID{1}] == "" {
		t.Errorf("the journal confirms the clusters %v, want only the first", clusters)
	}
}

// An operator's journal removes the builds that this operator has revoked from a node policy, unless that policy is newer than the
// journal.
func TestRevokedBuildsOfAJournal(t *testing.T) {
	t.Parallel()
	cluster := api.ID{1}
	var builds []string
	for _, digit := range []string{"a", "b", "c", "d"} {
		c, err := policy.ParseConstraint("C:" + strings.Repeat(digit, 64))
		if err != nil {
			t.Fatal(err)
		}
		builds = append(builds, c.String())
	}
	a, b, c, d := builds[0], builds[1], builds[2], builds[3]
	entry := func(sequence uint64, body api.AdminBody, command ...string) Entry {
		raw, err := api.NewAdmin(cluster, 1, sequence, body)
		if err != nil {
			t.Fatal(err)
		}
		return Entry{Cluster: cluster, Operator: raw, Command: command}
	}
	// Other operators have signed version 2, which allows b. This one signs version 3.
	upgrade := entry(5, &api.NodePolicyChange{Parent: 2, Constraints: []string{a, c}}, "--then-remove", "C:"+strings.Repeat("A", 64))
	refused := upgrade
	refused.Refused = true
	other := entry(5, &api.Stop{})
	other.Done = true
	typed := api.NodePolicy{Constraints: builds}
	for name, test := range map[string]struct {
		signed Signer
		named  api.NodePolicy
		want   []string // the builds that stay allowed; nil if the journal has no node policy
	}{
		"the genesis":            {Signer{upgrade}, api.NodePolicy{Version: 1, Constraints: []string{a}}, []string{}},
		"an unknown older one":   {Signer{upgrade}, api.NodePolicy{Epoch: 1, Version: 2, Sequence: 2, Constraints: []string{a, b}}, []string{}},
		"during the upgrade":     {Signer{upgrade}, api.NodePolicy{Epoch: 1, Version: 3, Sequence: 5, Constraints: []string{a, c}}, []string{c}},
		"a later one":            {Signer{upgrade}, api.NodePolicy{Epoch: 1, Version: 5, Sequence: 6, Constraints: []string{a, d}}, []string{a, d}},
		"typed constraints":      {Signer{upgrade}, typed, []string{b, c, d}},
		"a refused statement":    {Signer{upgrade, refused}, typed, nil},
		"a superseded statement": {Signer{upgrade, other}, typed, nil},
	} {
		var got []string
		if last := test.signed.LastNodePolicy(cluster, &api.Manifest{NodePolicy: []string{a}}); last != nil {
			got = last.Restrict(test.named)
		}
		if !slices.Equal(got, test.want) || (got == nil) != (test.want == nil) {
			t.Errorf("%s: allows %q, want %q", name, got, test.want)
		}
	}
}
