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
	Saved{}.SaveHistory(s, paths, at, c, p)
}

// Saved remembers, by a journal's path, the statements of one cluster that it records as applied.
type Saved map[string]map[string]bool

// SaveHistory is like the function of that name, but reads each journal only once.
func (saved Saved) SaveHistory(s *cli.Streams, paths []string, at Entry, c *api.Cluster, p *api.Policy) {
	for _, path := range paths {
		journal := []string{path}
		if saved[path] == nil {
			saved[path] = map[string]bool{}
			saved.remember(path, ReadIntact(s, journal, c.ClusterID))
		}
		missing := slices.DeleteFunc(at.History(c, p), func(e Entry) bool { return saved[path][e.Statement] })
		Append(s, journal, missing...)
		saved.remember(path, missing)
	}
}

func (saved Saved) remember(path string, entries []Entry) {
	for _, e := range entries {
		if e.Done {
			saved[path][e.Statement] = true
		}
	}
}

// IsRefusal reports whether an error proves that the cluster has not applied a statement.
func IsRefusal(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Stage != ""
}
