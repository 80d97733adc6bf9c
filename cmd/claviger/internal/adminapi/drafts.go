package adminapi

import (
	"context"
	"slices"
	"sync"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
)

// draft is a statement that a caller has seen as a plan. Its effects are not stored, because they change.
type draft struct {
	hash string
	*admin.Draft
	epoch   uint64 // a creation does not name its epoch
	expires string // as the caller gave it
}

// record returns a change that does the same as the given one, and also fills d.
func (d *draft) record(change admin.Change) admin.Change {
	return func(ctx context.Context, s *admin.Session, v *connect.View) (_ *admin.Draft, err error) {
		d.epoch = v.Now.Epoch
		d.Draft, err = change(ctx, s, v)
		return d.Draft, err
	}
}

// replay is the admin.Change that yields the recorded statement.
func (d *draft) replay(_ context.Context, _ *admin.Session, v *connect.View) (*admin.Draft, error) {
	if v.Now.Epoch != d.epoch {
		return nil, problemf(admin.CodeStale, "the cluster was recovered since this statement was planned. Plan the change again")
	}
	return d.Draft, nil
}

// draftStore holds the last maxPlans drafts. It is safe for concurrent use.
type draftStore struct {
	mu   sync.Mutex
	list []*draft // oldest first; they are not modified
}

func (s *draftStore) add(hash string, d *draft) {
	s.remove(hash)
	s.mu.Lock()
	defer s.mu.Unlock()
	d.hash = hash
	s.list = append(s.list, d)
	if len(s.list) > maxPlans {
		s.list = slices.Delete(s.list, 0, 1)
	}
}

func (s *draftStore) remove(hash string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = slices.DeleteFunc(s.list, func(d *draft) bool { return d.hash == hash })
}

// find returns the draft with a hash, or nil. It must be about the named policy, and about the one with that id unless id is empty.
func (s *draftStore) find(hash, name, id string) *draft {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.list {
		isAboutPolicy := d.Statement.Subject() == name && (id == "" || d.Statement.Policy.String() == id)
		if d.hash == hash && isAboutPolicy {
			return d
		}
	}
	return nil
}
