package mailbox

import "sync"

// bell wakes who waits for a name.
type bell struct {
	mu      sync.Mutex
	waiting map[string]*ringing
}

type ringing struct {
	rung  chan struct{}
	count int

	// For others.look, where posts are awaited:
	told bool
	last uint64 // post that all callers know
	anew bool   // a caller has come since the last look
}

// listen returns a channel that is closed when the bell is rung. The caller must call stop.
func (b *bell) listen(name string) (rung <-chan struct{}, stop func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.waiting[name]
	if r == nil {
		r = &ringing{rung: make(chan struct{})}
		if b.waiting == nil {
			b.waiting = map[string]*ringing{}
		}
		b.waiting[name] = r
	}
	r.count++
	return r.rung, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if r.count--; r.count == 0 && b.waiting[name] == r {
			delete(b.waiting, name)
		}
	}
}

func (b *bell) ring(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r := b.waiting[name]; r != nil {
		close(r.rung)
		delete(b.waiting, name)
	}
}

// heard reports whether anybody listens.
func (b *bell) heard() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.waiting) > 0
}

// await notes which post of a receiver is the last that a caller knows. The caller listens already.
func (b *bell) await(name string, last uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.waiting[name]
	if r == nil { // it was rung meanwhile
		return
	}
	if !r.told || last < r.last {
		r.last = last
	}
	r.told, r.anew = true, true
}

// awaited returns the receivers whose posts are awaited, with the last one that is known: all, or only new ones since the last call.
func (b *bell) awaited(all bool) map[string]uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	list := map[string]uint64{}
	for name, r := range b.waiting {
		if r.told && (all || r.anew) {
			list[name] = r.last
		}
		r.anew = false
	}
	return list
}
