package client

import (
	"encoding/json"
	"net/http"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestUsageOfAnOlderNodeMayBeIncomplete(t *testing.T) {
	inSite(t, func(s *site) {
		for revision, want := range map[string]bool{"17": true, "18": false} {
			reply := api.Usage{Policy: api.ID{1}}
			answer := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set(api.RevisionHeader, revision)
				json.NewEncoder(w).Encode(reply)
			})
			s.startNode("a:"+revision, func(n *nodeConfig) { n.build = func(http.Handler) http.Handler { return answer } })
			c := s.newClient([]string{"a:" + revision}, noMembers)
			reply.ClusterID = c.cfg.ClusterID
			read := govern.Statement{
				Claviger: govern.Label, Kind: govern.Read, Cluster: reply.ClusterID, Epoch: 1, Name: "acme", Expires: "2027-01-01",
			}
			text, err := read.Marshal()
			if err != nil {
				s.Fatalf("encode the statement: %v", err)
			}
			usage, err := c.Usage(s.Context(), api.UsageRequest{Policy: reply.Policy, Statement: string(text), Signature: text})
			if err != nil {
				s.Fatalf("ask for the usage: %v", err)
			}
			if usage.Forgotten != want {
				s.Errorf("revision %s: Forgotten = %t, want %t", revision, usage.Forgotten, want)
			}
		}
	})
}
