package journal

import (
	"cmp"
	"errors"
	"slices"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Signed returns a copy of e that holds a signed statement about a policy. p is nil if the policy does not exist yet.
func (e Entry) Signed(c *api.Cluster, p *api.Policy, text string, signatures [][]byte) Entry {
	e.Statement = text
	e.Signatures = signatures
	st, err := govern.Parse([]byte(text))
	if err != nil {
		return e
	}
	// The statement that creates a policy names no policy, because its own hash becomes the policy's id.
	e.Policy = cmp.Or(st.Policy, govern.Hash([]byte(text)))
	if p != nil && (st.Kind == govern.Create || st.Kind == govern.RotateKeys) {
		e.Generation = cmp.Or(st.Generation, p.RootOf(max(st.Counter, 1)))
		if e.Generation <= uint64(len(c.GenerationIDs)) {
			e.RootID = c.GenerationIDs[e.Generation-1]
		}
	}
	return e
}

// History returns one entry for each statement in a policy's history. The other fields are copied from e.
func (e Entry) History(c *api.Cluster, p *api.Policy) (entries []Entry) {
	for _, step := range p.Steps {
		e.Done = true
		e.Number = step.Number
		e.Time = step.Time
		entries = append(entries, e.Signed(c, p, step.Statement, step.Signatures))
	}
	return entries
}

// SaveHistory appends to each journal those statements of a policy's history that it does not yet record as applied. The
// new entries take the cluster's position from the entry at.
func SaveHistory(s *cli.Streams, paths []string, at Entry, c *api.Cluster, p *api.Policy) {
	history := at.History(c, p)
	for _, path := range paths {
		journal := []string{path}
		entries, _ := Statements(s, journal, c.ClusterID) // a damaged line is written again
		saved := map[string]bool{}
		for _, e := range entries {
			if e.Done && e.Policy == p.ID {
				saved[e.Statement] = true
			}
		}
		Append(s, journal, slices.DeleteFunc(slices.Clone(history), func(e Entry) bool { return saved[e.Statement] })...)
	}
}

// IsRefusal reports whether an error proves that the cluster has not applied a statement.
func IsRefusal(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Stage != ""
}
