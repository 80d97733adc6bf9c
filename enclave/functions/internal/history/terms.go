package history

import (
	"context"
	"errors"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// ErrPutBack says that this process has seen a newer state than the store has.
var ErrPutBack = errors.New("functions: the machine's host rolled back the project's data while the runtime was running")

// Terms is what a process remembers of the stores that it has served. A project that is opened again goes on in the same term, so the
// machine's host cannot make many terms by closing it. The zero Terms is ready.
type Terms struct {
	mu     sync.Mutex
	byLife map[projectLife]term
}

type projectLife struct {
	project wire.ProjectID
	life    randomID
}

type term struct {
	id    randomID
	seen  State  // the newest confirmed state
	tried uint64 // the last version that was to be written. It may be on a disk, so it is not used again
}

// maxProjectLives bounds the memory. A life that is forgotten gets another term.
const maxProjectLives = 1 << 16

func (t *Terms) of(project wire.ProjectID, life randomID) term {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byLife[projectLife{project, life}]
}

func (t *Terms) change(project wire.ProjectID, life randomID, change func(*term)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byLife == nil {
		t.byLife = map[projectLife]term{}
	}
	at := projectLife{project, life}
	is, known := t.byLife[at]
	if !known {
		is.id = wire.NewInvocation()
		for other := range t.byLife {
			if len(t.byLife) < maxProjectLives {
				break
			}
			delete(t.byLife, other)
		}
	}
	change(&is)
	t.byLife[at] = is
}

// Confirmed notes a state that the store has had.
func (t *Terms) Confirmed(project wire.ProjectID, s State) {
	if s == (State{}) {
		return
	}
	t.change(project, s.life(), func(is *term) {
		if s.version() > is.seen.version() {
			is.seen = s
		}
	})
}

// Seen returns the newest state that this process has seen in the life of s.
func (t *Terms) Seen(project wire.ProjectID, s State) State { return t.of(project, s.life()).seen }

// Advance gives the store the state that a transaction makes. It is the transaction's last change.
func (t *Terms) Advance(ctx context.Context, project wire.ProjectID, tx *persist.Tx) (State, error) {
	r, err := read(tx)
	if err != nil {
		return State{}, err
	}
	is := t.of(project, r.newest.life())
	if err = r.checkHas(is.seen); errors.Is(err, ErrPutBack) {
		err = blameHost(ctx, tx)
	}
	if err != nil {
		return State{}, err
	}
	if is.id == (randomID{}) {
		is.id = wire.NewInvocation()
	}
	next, err := r.advance(is.id, max(r.newest.version(), is.tried)+1)
	if err == nil {
		t.change(project, next.life(), func(is *term) { is.id, is.tried = next.term(), max(is.tried, next.version()) })
	}
	return next, err
}

// blameHost returns ErrPutBack for a transaction that lacks a state, unless a later commit explains that. The commit of tx then fails by itself.
func blameHost(ctx context.Context, tx *persist.Tx) error {
	if err := tx.Confirm(ctx); err != nil { // until then, the version of tx counts commits that may fail
		return err
	}
	if now, err := tx.Map().Stats(); err != nil || now.Version > tx.Version() {
		return err
	}
	return ErrPutBack
}

// CheckHas returns ErrPutBack unless the store's history has a state that this process had seen before tx began.
func CheckHas(tx *persist.Tx, seen State) error {
	r, err := read(tx)
	if err != nil {
		return err
	}
	return r.checkHas(seen)
}

func (r *record) checkHas(seen State) error {
	if seen == (State{}) {
		return nil
	}
	there, err := r.includes(seen)
	if err == nil && !there {
		err = ErrPutBack
	}
	return err
}
