package functions

import (
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// sessionCalls is how many invocations one session takes.
const sessionCalls = 1 << 15

// window makes every invocation happen at most once. It knows the ids of two
// sessions, the current one and the one before; a request that names any other is
// refused. So memory is bounded, yet no id is forgotten while a request with it
// could still be accepted; and since sessions are random and live in one process's
// memory, a replay after a restart, or to a clone, names a session unknown there.
type window struct {
	mu            sync.Mutex
	limit         int
	ids           sessions
	current, last session
}

type session struct {
	id      [wire.IDSize]byte
	number  uint32 // among those of this process
	version uint64 // of the key that the id is under
	seen    map[[wire.IDSize]byte]struct{}
}

func newWindow(limit int, ids sessions) *window {
	// last has an id that nobody was told, so that the zero id matches nothing.
	return &window{limit: limit, ids: ids, current: ids.next(), last: ids.next()}
}

// now returns the session for new requests. It is under the newest key, so that other hosts know it after a retirement.
func (w *window) now() [wire.IDSize]byte {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current.version != w.ids.keys.Newest().version {
		w.last, w.current = w.current, w.ids.next()
	}
	return w.current.id
}

// has reports whether a session is one of the two.
func (w *window) has(id [wire.IDSize]byte) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return id == w.current.id || id == w.last.id
}

// renew gives new requests another session than those up to a number.
func (w *window) renew(number uint32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.current.number <= number {
		w.last, w.current = w.current, w.ids.next()
	}
}

// use takes an invocation, once.
func (w *window) use(id, invocation [wire.IDSize]byte) *CallError {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := &w.current
	if id == w.last.id {
		s = &w.last
	}
	if id != s.id {
		return wire.StaleSession()
	}
	if _, ok := s.seen[invocation]; ok {
		return wire.Refuse(CodeDuplicate, "the runtime has taken this invocation already")
	}
	if len(s.seen) >= w.limit { // stragglers have filled the old session
		return wire.StaleSession()
	}
	s.seen[invocation] = struct{}{}
	if s == &w.current && len(s.seen) >= w.limit/2 {
		w.last, w.current = w.current, w.ids.next()
	}
	return nil
}
