package kds

import (
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// A list and its cursor name only the policies that the reader may see, however many others the node has to skip.
func TestListNamesOnlyPoliciesTheReaderMaySee(t *testing.T) {
	t.Parallel()
	w, _ := newPolicyWorld(t, ordersDocument(3))
	w.mustOperate(&api.Team{Name: "acme", Keys: [][]byte{alice.Wire()}, Policies: 1000})
	last := policyScanBatch + 1
	for i := range last + 1 {
		must[api.StatementReply](t)(w.submitStatement(&govern.Statement{Kind: govern.Create, Document: ordersDocument(3, func(d *govern.Document) {
			d.Policy, d.Approvers.Keys[1] = "acme/secret-"+string(rune('a'+i/26/26))+string(rune('a'+i/26%26))+string(rune('a'+i%26)), governtest.New(7).Text()
			if i == last {
				d.Approvers.Keys[1] = bob.Text()
			}
		})}, alice))
	}
	st := &govern.Statement{Claviger: govern.Label, Kind: govern.Read, Cluster: w.id, Epoch: 1, Name: "acme", Expires: w.clock.Format(time.DateOnly)}
	text := must[[]byte](t)(st.Marshal())
	for name, c := range map[string]struct {
		who  governtest.Person
		want int
	}{"an unknown signer": {mallory, 0}, "an approver of the first and the last": {bob, 2}, "one of the team": {alice, last + 2}} {
		seen, requests := 0, 0
		for after := ""; requests == 0 || after != ""; requests++ {
			list := must[api.PolicyList](t)(w.service.Policies(t.Context(), api.ListRequest{Statement: string(text), Signature: governtest.Signatures(text, c.who)[0], After: after}))
			seen += len(list.Policies)
			if list.After != "" && list.After != list.Policies[len(list.Policies)-1].Name {
				t.Errorf("%s is told of %s", name, list.After)
			}
			after = list.After
		}
		if pages := max(1, (c.want+maxListedPolicies-1)/maxListedPolicies); seen != c.want || requests != pages {
			t.Errorf("%s sees %d policies in %d requests, want %d in %d", name, seen, requests, c.want, pages)
		}
	}
}
