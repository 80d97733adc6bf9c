package functions

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// errPutBack: this very process has seen a newer state than the store has.
var errPutBack = errors.New("functions: the machine's host has put back an older copy of the project's data while the runtime was running")

// terms is what a process remembers of the stores that it has served. It goes on under its term after a project was closed:
// all states that callers have seen of a term are a chain, and a host cannot make it begin many terms.
type terms struct {
	mu   sync.Mutex
	over map[projectLife]term
}

// projectLife is a project from its creation to its deletion.
type projectLife struct {
	project ProjectID
	life    [wire.IDSize]byte
}

type term struct {
	id    [wire.IDSize]byte
	seen  stateID // the newest that the store has had
	tried uint64  // the last version that was to be written: it may be on a disk, and is not used again
}

// maxProjectLives bounds the memory. A life that is forgotten gets another term.
const maxProjectLives = 1 << 16

func (r *terms) of(project ProjectID, life [wire.IDSize]byte) term {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.over[projectLife{project, life}]
}

// note remembers that a state is in the store, or is about to be.
func (r *terms) note(project ProjectID, s stateID, there bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at := projectLife{project, s.life()}
	is, known := r.over[at]
	if !known {
		if len(r.over) >= maxProjectLives {
			for other := range r.over {
				delete(r.over, other)
				break
			}
		}
		_, _ = rand.Read(is.id[:]) // never fails
	}
	if !there {
		is.id, is.tried = s.term(), max(is.tried, s.version())
	} else if s.version() > is.seen.version() {
		is.seen = s
	}
	r.over[at] = is
}

// next gives the store the state that a transaction makes: the last thing that the transaction does.
func (r *terms) next(ctx context.Context, id ProjectID, store *persist.Map, tx *persist.Tx) (next stateID, err error) {
	if err := ctx.Err(); err != nil { // nothing will be written
		return next, err
	}
	s, err := storedStateOf(tx)
	if err != nil {
		return next, err
	}
	is := r.of(id, s.life())
	if err := s.follows(tx, is.seen); err != nil && !(errors.Is(err, errPutBack) && tooLate(store, tx)) {
		return next, err
	}
	if is.id == [wire.IDSize]byte{} {
		_, _ = rand.Read(is.id[:]) // never fails
	}
	if next, err = s.succeed(tx, is.id, max(s.version(), is.tried)+1); err == nil {
		r.note(id, next, false)
	}
	return next, err
}

// tooLate reports whether this process knows of a commit of another host after the transaction began. Then its own commit is refused.
func tooLate(store *persist.Map, tx *persist.Tx) bool {
	now, err := store.Stats()
	return err == nil && now.Version > tx.Version()
}

// follows refuses a store that is behind what this process has seen in it.
func (s *storedState) follows(tx *persist.Tx, seen stateID) error {
	if seen == (stateID{}) {
		return nil
	}
	there, err := s.includes(tx, seen)
	if err == nil && !there {
		err = errPutBack
	}
	return err
}

// update is store.Update for what callers may see. It returns the state that it makes.
func (p *project) update(ctx context.Context, store *persist.Map, fn func(*persist.Tx) error) (next stateID, err error) {
	err = store.Update(ctx, func(tx *persist.Tx) error {
		if err := fn(tx); err != nil {
			return err
		}
		if err := p.fits(ctx, store, tx); err != nil {
			return err
		}
		next, err = p.host.terms.next(ctx, p.id, store, tx)
		return err
	})
	if err != nil {
		return stateID{}, err
	}
	p.host.terms.note(p.id, next, true)
	return next, nil
}

// look returns the state of the data that a call sees.
func (p *project) look(tx *persist.Tx) (stateID, error) {
	s, err := storedStateOf(tx)
	if err == nil && s.stateID != (stateID{}) {
		p.host.terms.note(p.id, s.stateID, true)
	}
	return s.stateID, err
}

// checkSeen refuses callers who have seen a state that is not in the store's history.
func (p *project) checkSeen(ctx context.Context, store *persist.Map, seen [][]byte) (refused *CallError) {
	if len(seen) > wire.MaxMarks {
		return wire.Refuse(CodeBadArguments, "a call shows up to %d states", wire.MaxMarks)
	}
	var before stateID
	err := store.View(ctx, func(tx *persist.Tx) error {
		s, err := storedStateOf(tx)
		before = p.host.terms.of(p.id, s.life()).seen
		return err
	})
	if err != nil {
		return p.viewRefusal(ctx, err)
	}
	if before == (stateID{}) && len(seen) == 0 {
		return nil // nobody has seen anything
	}
	// By now the store has that state, unless it was put back: others may write meanwhile.
	err = store.View(ctx, func(tx *persist.Tx) error {
		s, err := storedStateOf(tx)
		if err != nil {
			return err
		}
		if err := s.follows(tx, before); err != nil {
			return err
		}
		refused, err = p.missing(tx, &s, seen)
		return err
	})
	if err != nil {
		return p.viewRefusal(ctx, err)
	}
	return refused
}

// missing refuses marks of states that are not in the store's history.
func (p *project) missing(tx *persist.Tx, s *storedState, seen [][]byte) (refused *CallError, err error) {
	for _, mark := range seen {
		id, ok, err := p.host.marks.openIn(tx, p.id, mark)
		if err != nil {
			return nil, err
		}
		if !ok {
			refused = wire.Refuse(CodeOlderState, "what the caller keeps of the project's data is damaged, or of another runtime")
			continue
		}
		there, err := s.includes(tx, id)
		if err != nil {
			return nil, err
		}
		if !there {
			refused = s.refusal(id)
		}
	}
	return refused, nil
}

func (p *project) viewRefusal(ctx context.Context, err error) *CallError {
	if ctx.Err() != nil {
		return wire.Refuse(CodeDeadline, "the call was given up before it began")
	}
	return p.storeRefusal(err)
}

// begin begins the history of a store from a release that kept none. A full one has none until it has room.
func (p *project) begin(ctx context.Context, store *persist.Map) stateID {
	now, err := p.update(ctx, store, func(*persist.Tx) error { return nil })
	if err != nil {
		p.host.cfg.Logger.Warn("beginning a project's history", "project", p.id.String(), "error", err)
		if p.host.stopped(err) {
			_ = p.closeStore(store) // the next call opens it again, and says what is wrong
		}
		return stateID{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.settle(store, 0)
	return now
}

// refusal says how the store differs from what a caller has seen.
func (s *storedState) refusal(seen stateID) *CallError {
	switch {
	case s.stateID == (stateID{}) || s.life() != seen.life():
		return wire.Refuse(CodeOlderState, "the caller has seen data of this project which was never here: the project begins anew, and its owner has not deleted it here")
	case s.version() < seen.version():
		return wire.Refuse(CodeOlderState, "the caller has seen newer data of this project: the host has put back an older copy")
	}
	return wire.Refuse(CodeOlderState, "the caller has seen other data of this project: the host has put back an older copy, which has changed since")
}
