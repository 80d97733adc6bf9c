package history

import (
	"context"
	"errors"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// ErrPutBack reports a rollback: this process has seen a state that is missing from the store's history.
var ErrPutBack = errors.New("functions: the machine's host rolled back the project's data while the runtime was running")

// Terms is what a process remembers about the stores that it has served. A term is the series of changes that one process
// makes in one life of a project, which lasts from the project's creation to its deletion. A project that is reopened
// continues in the same term, so the untrusted host cannot create many terms by forcing the project to close. The zero value
// is ready to use.
type Terms struct {
	mu     sync.Mutex
	byLife map[projectLife]term
}

type projectLife struct {
	project wire.ProjectID
	life    randomID
}

// term is this process's term in one life of a project.
type term struct {
	id   randomID
	seen State // the newest confirmed state
	// lastAttempted is the highest version that this process has tried to write. It is never reused, because it may
	// have reached the disk even if the commit failed.
	lastAttempted uint64
}

// maxProjectLives bounds the memory that Terms uses. A life that has been evicted gets a new term.
const maxProjectLives = 1 << 16

func (t *Terms) lookUp(project wire.ProjectID, life randomID) term {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byLife[projectLife{project, life}]
}

// updateTerm applies change to the term of a life. If there is no term yet it creates one, and evicts arbitrary other
// terms to stay within maxProjectLives.
func (t *Terms) updateTerm(project wire.ProjectID, life randomID, change func(*term)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byLife == nil {
		t.byLife = map[projectLife]term{}
	}
	key := projectLife{project, life}
	own, known := t.byLife[key]
	if !known {
		own.id = wire.NewInvocation()
		for other := range t.byLife {
			if len(t.byLife) < maxProjectLives {
				break
			}
			delete(t.byLife, other)
		}
	}
	change(&own)
	t.byLife[key] = own
}

// Confirmed records that the project's store has reached the committed state s.
func (t *Terms) Confirmed(project wire.ProjectID, s State) {
	if s == (State{}) {
		return
	}
	t.updateTerm(project, s.life(), func(own *term) {
		if s.version() > own.seen.version() {
			own.seen = s
		}
	})
}

// Seen returns the newest state that this process has seen in the life of s.
func (t *Terms) Seen(project wire.ProjectID, s State) State { return t.lookUp(project, s.life()).seen }

// Advance writes and returns the state that results from a transaction. It must be the transaction's last change. It
// returns ErrPutBack if the store has lost a state that this process has seen.
func (t *Terms) Advance(ctx context.Context, project wire.ProjectID, tx *persist.Tx) (State, error) {
	r, err := readHistory(tx)
	if err != nil {
		return State{}, err
	}
	own := t.lookUp(project, r.newest.life())
	err = r.checkIncludes(own.seen)
	if errors.Is(err, ErrPutBack) {
		err = confirmRollback(ctx, tx)
	}
	if err != nil {
		return State{}, err
	}

	if own.id == (randomID{}) {
		own.id = wire.NewInvocation()
	}
	nextVersion := max(r.newest.version(), own.lastAttempted) + 1
	next, err := r.writeNextState(own.id, nextVersion)
	if err != nil {
		return next, err
	}
	t.updateTerm(project, next.life(), func(stored *term) {
		stored.id = next.term()
		stored.lastAttempted = max(stored.lastAttempted, next.version())
	})
	return next, nil
}

// confirmRollback is called when tx does not see a state that this process knows. There are two possible reasons. If the
// store has committed a later version since tx began, confirmRollback returns nil, because the commit of tx will fail
// anyway. If it has not, the store was rolled back, and confirmRollback returns ErrPutBack.
func confirmRollback(ctx context.Context, tx *persist.Tx) error {
	// Until tx is confirmed, its version includes commits that may still fail.
	if err := tx.Confirm(ctx); err != nil {
		return err
	}
	if latest, err := tx.Map().Stats(); err != nil || latest.Version > tx.Version() {
		return err
	}
	return ErrPutBack
}

// CheckHas returns ErrPutBack unless the store's history includes the given state, which this process must have seen before
// tx began.
func CheckHas(tx *persist.Tx, seen State) error {
	r, err := readHistory(tx)
	if err != nil {
		return err
	}
	return r.checkIncludes(seen)
}

func (r *storedHistory) checkIncludes(seen State) error {
	if seen == (State{}) {
		return nil
	}
	included, err := r.includes(seen)
	if err != nil {
		return err
	}
	if !included {
		return ErrPutBack
	}
	return nil
}
