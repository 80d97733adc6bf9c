package admin

import (
	"fmt"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Life describes a policy with its history and its pending statements. It is the output of 'claviger policy show'.
type Life struct {
	ID         string             `json:"id"`
	Name       string             `json:"name"`
	Constraint string             `json:"constraint"` // the constraint with which workloads request the policy's keys
	Counter    uint64             `json:"counter"`
	Retired    uint64             `json:"retired"`
	Disabled   uint64             `json:"disabled,omitempty"`
	Says       []string           `json:"says"`
	Document   *govern.Document   `json:"document"`
	History    []statementSummary `json:"history"` // oldest first
	Open       []statementSummary `json:"open"`
	Forgotten  uint64             `json:"forgotten"` // the number of old statements that the cluster no longer stores
}

// statementSummary describes a statement that was applied, or that is pending.
type statementSummary struct {
	Number    uint64     `json:"number,omitempty"`
	Time      *time.Time `json:"time,omitempty"`
	Kind      string     `json:"kind"`
	Statement string     `json:"statement"` // hash
	Says      []string   `json:"says"`
	Signed    []string   `json:"signed"` // the approvers' keys
	Rejected  []string   `json:"rejected,omitempty"`
	Expires   string     `json:"expires,omitempty"`
	Backup    bool       `json:"accepts_backup,omitempty"` // a pending statement that must be signed with --accept-all
}

// LifeOf describes a policy. events is its verified history, and level is the cluster's feature level.
func LifeOf(p *api.Policy, events []govern.Event, level uint64) (*Life, error) {
	current := govern.InForce(events)
	life := &Life{
		ID:         p.ID.String(),
		Name:       p.Name,
		Constraint: "POLICY:" + p.ID.String(),
		Counter:    p.Counter,
		Retired:    p.Retired,
		Disabled:   p.Disabled,
		Says:       append(current.Describe(), weaknessWarnings(current)...),
		Document:   current,
		History:    []statementSummary{},
		Open:       []statementSummary{},
		Forgotten:  p.Accepted - uint64(len(events)),
	}

	var old *govern.Document
	for i, e := range events {
		life.History = append(life.History, statementSummary{
			Number:    e.Number,
			Time:      new(p.Steps[i].Time),
			Kind:      string(e.Kind),
			Statement: e.Hash.String(),
			Says:      ExplainStep(e.Statement, old),
			Signed:    keyNames(e.By, old, current),
		})
		if e.Document != nil {
			old = e.Document
		}
	}

	for _, o := range p.Open {
		open, err := summarizePending([]byte(o.Statement), o.Signatures, o.Rejected, events, level)
		if err != nil {
			return nil, err
		}
		life.Open = append(life.Open, open)
	}
	return life, nil
}

// summarizePending describes a pending statement, and verifies its signatures. rejectedBy holds public keys in SSH wire format.
func summarizePending(text []byte, signatures, rejectedBy [][]byte, history []govern.Event, level uint64) (statementSummary, error) {
	current := govern.InForce(history)
	st, err := govern.Parse(text)
	if err != nil {
		return statementSummary{}, err
	}
	summary := statementSummary{
		Kind:      string(st.Kind),
		Statement: govern.Hash(text).String(),
		Says:      explainProposal(st, history, level),
		Signed:    []string{},
		Expires:   st.Expires,
		Backup:    st.AcceptsMany(),
	}
	for _, raw := range signatures {
		key, err := govern.Verify(text, raw)
		if err != nil {
			return statementSummary{}, err
		}
		summary.Signed = append(summary.Signed, keyNames([]govern.Key{key}, current)...)
	}
	for _, wire := range rejectedBy {
		if key, err := govern.ParseWire(wire); err == nil {
			summary.Rejected = append(summary.Rejected, keyNames([]govern.Key{key}, current)...)
		}
	}
	return summary, nil
}

// keyNames returns the fingerprint of each key, with the key's comment from the first document that has one. A document may be
// nil.
func keyNames(keys []govern.Key, documents ...*govern.Document) []string {
	out := make([]string, len(keys))
	for i, k := range keys {
		out[i] = k.Fingerprint()
		for _, d := range documents {
			if d == nil {
				continue
			}
			if text, ok := d.Approvers.Find(k.Wire); ok {
				if named, err := govern.ParseKey(text); err == nil && named.Comment != "" {
					out[i] = fmt.Sprintf("%s (%s)", named.Comment, k.Fingerprint())
					break
				}
			}
		}
	}
	return out
}
