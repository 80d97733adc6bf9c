package console

import (
	"crypto/ed25519"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// A pending change lists the approvers who have neither signed nor rejected it. A key whose comment contains another approver's
// fingerprint must not count as that approver.
func TestChangesOf(t *testing.T) {
	t.Parallel()
	var keys, prints []string
	for i, comment := range []string{"alice", "bob", "carol", ""} {
		key, err := ssh.NewPublicKey(ed25519.NewKeyFromSeed([]byte(strings.Repeat(string(rune('a'+i)), 32))).Public())
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key)))+" "+comment)
		prints = append(prints, ssh.FingerprintSHA256(key))
	}
	raw, err := json.Marshal(map[string]any{
		"id": "1d", "name": "acme/orders", "document": govern.Document{Approvers: govern.Approvers{Threshold: 3, Keys: keys}},
		"open": []any{map[string]any{
			"statement": "9f", "says": []string{"raises min_svn"}, "signed": []string{"(" + prints[1] + ") (" + prints[0] + ")"}, "rejected": []string{prints[2]},
		}},
	})
	var life admin.Life
	if err == nil {
		err = json.Unmarshal(raw, &life)
	}
	if err != nil {
		t.Fatal(err)
	}
	got := changesOf(&life)
	if len(got) != 1 || got[0].needs != 2 || !slices.Equal(got[0].missing, []string{"bob", prints[3]}) {
		t.Fatalf("changes = %+v, want one that needs 2 signatures, from bob and the unnamed key", got)
	}
	if w := got[0].toFinding(); !strings.Contains(w.What, "acme/orders needs 2 more signatures") || w.Link != "policies/1d/proposal/9f" {
		t.Errorf("finding = %+v, want 2 missing signatures and a link to the proposal 9f", w)
	}
	if got := changesOf(&admin.Life{}); got != nil {
		t.Errorf("changes of an empty policy = %+v, want none", got)
	}
}

func TestPoliciesThatAreLeftOutAreCounted(t *testing.T) {
	line := func(name string, open uint64) admin.ListedPolicy {
		return admin.ListedPolicy{PolicyLine: api.PolicyLine{Name: name, Open: open}}
	}
	policies := []admin.ListedPolicy{line("shop/quiet", 0)}
	for i := range maxChanges {
		policies = append(policies, line(fmt.Sprint("shop/", i), 1))
	}
	if open, leftOut := withOpenChanges(policies); len(open) != maxChanges || leftOut != "" {
		t.Errorf("at the limit: got %d policies and the note %q, want all and no note", len(open), leftOut)
	}
	open, leftOut := withOpenChanges(append(policies, line("bank/vault", 2)))
	if len(open) != maxChanges || !strings.HasPrefix(leftOut, "21 policies") || !strings.Contains(leftOut, "bank/vault") {
		t.Errorf("one above the limit: got %d policies and the note %q, want %d and a note that names bank/vault", len(open), leftOut, maxChanges)
	}
}

func TestOverviewNamesRevocationsAndUnconfirmedPolicies(t *testing.T) {
	var life admin.Life
	if err := json.Unmarshal([]byte(`{"document": {}, "open": [{"expired": true}, {"revokes": true}]}`), &life); err != nil {
		t.Fatal(err)
	}
	if got := changesOf(&life); len(got) != 1 || !strings.HasPrefix(got[0].toFinding().What, "A revocation") {
		t.Errorf("changes = %+v, want only the revocation", got)
	}
	policies := []admin.ListedPolicy{
		{},
		{PolicyLine: api.PolicyLine{Name: "acme/shop"}, Unconfirmed: true},
		{PolicyLine: api.PolicyLine{Name: "acme/bank"}, Unconfirmed: true, Closed: true},
	}
	got := repairFindings(&api.Cluster{UnconfirmedPolicies: 3, ClosedPolicies: 2}, policies)
	if len(got) != 2 || !slices.Equal(got[0].For, []string{"acme/bank"}) || !slices.Equal(got[1].For, []string{"acme/shop"}) {
		t.Fatalf("findings = %+v, want one for the closed acme/bank, and one for acme/shop", got)
	}
	if !strings.HasPrefix(got[0].What, "2 policies are closed") {
		t.Errorf("the headline is %q, want it to count the closed policies of other teams too", got[0].What)
	}
}

// Accepting a backup needs the list of its stores, so it takes another command.
func TestApproveCommand(t *testing.T) {
	id := api.ID{1}
	for acceptsBackup, want := range map[bool]string{
		false: "claviger policy approve " + id.String() + " --proposal 9f --key YOUR_KEY",
		true:  "claviger policy registers " + id.String() + " --accept-all BACKUP --key YOUR_KEY",
	} {
		if got := approveCommand(id, "9f", acceptsBackup); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
