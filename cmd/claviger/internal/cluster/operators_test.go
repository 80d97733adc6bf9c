package cluster

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"testing"

	"filippo.io/age"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

// Post-quantum recipients are long, so they are sent separately from the statement, which every client downloads. Earlier releases put
// them into the statement. If the first signer uses such a release, the others must sign that form too.
func TestOperatorsWithLongRecipients(t *testing.T) {
	t.Parallel()
	g := newRunningCluster(t)
	change := []string{"operators"}
	recipients := map[string]string{}
	for _, key := range g.keys {
		identity, err := age.GenerateHybridIdentity()
		if err != nil {
			t.Fatal(err)
		}
		recipients[key] = identity.Recipient().String()
		change = append(change, "--recipient", key+"="+recipients[key])
	}
	readStatus := func() (c api.Cluster) {
		t.Helper()
		out, _ := g.runCluster(0, "status", "--json")
		if err := json.Unmarshal([]byte(out), &c); err != nil {
			t.Fatal(err)
		}
		return c
	}
	out, _ := g.runCluster(0, append(change, "--key", g.keyFile(0), "--out", g.pathOf("change.json"))...)
	g.wantContains(out, "let them sign first")
	out, _ = g.runCluster(0, append(change, "--key", g.keyFile(1), "--with", g.pathOf("change.json"))...)
	g.wantContains(out, "accepted", "gets a share of a new recovery key at age1pq1", "SHA-256")
	c := readStatus()
	if size := len(c.PolicySigned); c.AdminSequence != 1 || size == 0 || size > 1000 {
		t.Errorf("after statement %d, the signed node policy has %d bytes; want statement 1, and 1 to 1000 bytes", c.AdminSequence, size)
	}

	m, err := api.ParseManifest(c.Manifest)
	if err != nil {
		t.Fatal(err)
	}
	withRecipients := &api.OperatorsChange{Operators: m.Operators}
	for _, key := range m.Operators.Keys {
		withRecipients.Recipients = append(withRecipients.Recipients, recipients[hex.EncodeToString(key)])
	}
	raw, err := api.NewAdmin(c.ClusterID, c.Epoch, c.AdminSequence+1, withRecipients)
	if err != nil {
		t.Fatal(err)
	}
	key, err := files.ReadOperator(&cli.Streams{}, g.keyFile(0))
	if err != nil {
		t.Fatal(err)
	}
	text, err := json.Marshal(map[string]any{"statement": raw, "approvals": api.Approve(raw, key)})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(g.pathOf("earlier.json"), text, 0o600); err != nil {
		t.Fatal(err)
	}
	out, _ = g.runCluster(0, append(change, "--key", g.keyFile(1), "--with", g.pathOf("earlier.json"))...)
	g.wantContains(out, "accepted")
	if c = readStatus(); c.AdminSequence != 2 {
		t.Errorf("the cluster is at statement %d, want 2", c.AdminSequence)
	}
}
