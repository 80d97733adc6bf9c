package console

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/kds/api"
)

// mostEvents bounds each list of the newest releases and refusals.
const mostEvents = 30

// event is a release or a refusal. A node tells Key, Constraint and Reason only on the simulator.
type event struct {
	Time       time.Time `json:"time"`
	By         string    `json:"by"`             // the node or the function hosts
	From       string    `json:"from,omitempty"` // the client's address
	Kind       string    `json:"kind,omitempty"` // of the request, such as key, secret or certificate
	Key        string    `json:"key,omitempty"`
	Constraint string    `json:"constraint,omitempty"`
	Project    string    `json:"project,omitempty"` // its name, or the beginning of its id
	Calls      int       `json:"calls,omitempty"`   // that the project has had refused lately
	Code       string    `json:"code,omitempty"`
	Stage      string    `json:"stage,omitempty"`
	Means      string    `json:"means,omitempty"`  // the page's own words
	Reason     string    `json:"reason,omitempty"` // the node's words
}

// events are the newest releases and refusals. Missing says whose are not among them.
type events struct {
	Releases []event  `json:"releases"`
	Refusals []event  `json:"refusals"`
	Missing  []string `json:"missing"`
	Nodes    int      `json:"nodes"` // how many admin addresses were asked
}

// keyRefusals explains why a node refuses a key, a secret or a certificate.
var keyRefusals = map[api.Code]string{
	api.CodePolicyDenied:    "The enclave is genuine, but the constraint or policy does not allow it",
	api.CodeEvidenceRefused: "The node does not accept the enclave's evidence",
	api.CodeNotFound:        "The cluster has no such policy or version of the key",
	api.CodeNoSecret:        "The policy has no such secret; store it with 'claviger secret put'",
	api.CodeDisabled:        "The approvers have disabled this key version; 'claviger key enable' restores it",
	api.CodeUnconfirmed:     "A recovery has lost entries, and the approvers have not confirmed the policy yet",
	api.CodeQuota:           "A quota for keys is used up",
	api.CodeBusy:            "Too many requests came at once or for one policy, or the nodes' clocks differ",
	api.CodeNoQuorum:        "Too few nodes answered",
	api.CodeNotLeader:       "This node is not the leader; clients retry with the leader",
	api.CodeStale:           "A policy or the collateral changed during the request; clients retry",
	api.CodeBadRequest:      "The request is malformed",
	api.CodeTooLarge:        "The request is too large",
	api.CodeEnded:           "The operators have ended this epoch",
	api.CodeHalted:          "The node found a log entry that it does not support; upgrade it",
	api.CodeInternal:        "The node has failed; its log has the reason",
}

// recent merges the lists of the nodes, and the last refusal of each project.
func (r *consoleReader) recent(req *http.Request) (any, error) {
	ctx, cancel := context.WithTimeout(req.Context(), hostTime)
	defer cancel()
	var hosts []hostView
	var asked sync.WaitGroup
	asked.Go(func() { hosts = r.hosts.ask(ctx, nil) })
	nodes := askEach(r.nodes.list(), func(at string) events { return r.nodes.recent(ctx, at) })
	asked.Wait()
	all := events{Releases: []event{}, Refusals: []event{}, Missing: []string{}, Nodes: len(nodes)}
	for _, e := range append(nodes, refusedCalls(hosts, r.projectNames())) {
		all.Releases, all.Refusals, all.Missing = append(all.Releases, e.Releases...), append(all.Refusals, e.Refusals...), append(all.Missing, e.Missing...)
	}
	all.Releases, all.Refusals = newest(all.Releases), newest(all.Refusals)
	return all, nil
}

func newest(list []event) []event {
	slices.SortStableFunc(list, func(a, b event) int { return b.Time.Compare(a.Time) })
	return list[:min(len(list), mostEvents)]
}

// recent asks one node. Nothing proves its answer.
func (h *hosts) recent(ctx context.Context, at string) events {
	missing := func(why string) events {
		return events{Missing: []string{fmt.Sprintf("The node at %s is left out: %s.", withoutScheme(at), said(why))}}
	}
	code, raw, err := h.get(ctx, at+"/recent")
	var answer struct {
		Slot               string
		Releases, Refusals []event
	}
	switch {
	case err != nil:
		return missing(reason(err))
	case code == http.StatusNotFound:
		return missing("its software version does not provide this list")
	case code != http.StatusOK || json.Unmarshal(raw, &answer) != nil || !api.ValidSlot(answer.Slot):
		return missing("the answer is not that of a node")
	}
	tidy := func(list []event) (all []event) {
		for _, e := range newest(list) {
			if year := e.Time.UTC().Year(); year < 0 || year > 9999 { // JSON has no such time
				continue
			}
			all = append(all, event{
				Time: e.Time.UTC(), By: "node " + answer.Slot, From: short(e.From, mostName), Kind: short(e.Kind, mostName), Key: short(e.Key, mostName),
				Constraint: short(e.Constraint, mostName), Code: short(e.Code, mostName), Stage: short(e.Stage, mostName),
				Means: keyRefusals[api.Code(e.Code)], Reason: short(e.Reason, 2*mostSaid),
			})
		}
		return all
	}
	return events{Releases: tidy(answer.Releases), Refusals: tidy(answer.Refusals)}
}

func refusedCalls(hosts []hostView, names map[string]string) (e events) {
	for _, h := range hosts {
		if h.Status == nil || h.Older {
			e.Missing = append(e.Missing, fmt.Sprintf("The function host at %s is left out: %s.", h.name(), cmp.Or(h.Problem, "its software version does not provide this list")))
		}
	}
	for _, p := range projectsOf(hosts, names) {
		if !p.RefusedAt.IsZero() {
			e.Refusals = append(e.Refusals, event{
				Time: p.RefusedAt, By: "function host " + strings.Join(p.Hosts, ", "), Project: p.title(), Calls: p.Refused,
				Code: string(p.Refusal), Means: cmp.Or(faults[p.Refusal].Means, harmless[p.Refusal]),
			})
		}
	}
	return e
}
