package sealapi

import (
	"sync"

	"github.com/claviger/claviger/internal/sealing"
)

const (
	// keptNames is how many of the names that have succeeded last keep their keys, whatever other names are tried.
	keptNames = 32
	// maxNames bounds the keys in memory.
	maxNames = keptNames + 8
)

// names holds the keys of each name. Names that are mistyped, or that wait for the cluster, replace each other, and never a name
// whose keys are needed in an outage.
type names struct {
	conn *sealing.Connection

	mu        sync.Mutex
	open      map[string]*openName
	successes uint64
}

type openName struct {
	keys        *sealing.Keys
	calls       int    // in progress
	lastSuccess uint64 // the value of names.successes; zero if no call has succeeded
}

func newNames(conn *sealing.Connection) *names {
	return &names{conn: conn, open: map[string]*openName{}}
}

// use returns the keys of a name. They stay open until the caller calls done.
func (n *names) use(name string) (_ *sealing.Keys, done func(succeeded bool), err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	entry := n.open[name]
	if entry == nil {
		entry, err = n.add(name)
		if err != nil {
			return nil, nil, err
		}
	}
	entry.calls++
	return entry.keys, func(succeeded bool) {
		n.mu.Lock()
		defer n.mu.Unlock()
		entry.calls--
		if succeeded {
			n.successes++
			entry.lastSuccess = n.successes
		}
	}, nil
}

// add opens a name. The caller holds n.mu.
func (n *names) add(name string) (*openName, error) {
	if len(n.open) == maxNames {
		oldest, found := n.longestIdle()
		if !found || n.isKept(n.open[oldest]) {
			return nil, refusalf(codeBusy, "calls for too many other names are in progress; use one name, and pass a tenant's id as additional data")
		}
		go n.open[oldest].keys.Close() // waits for its cancelled requests, so it must not hold the lock
		delete(n.open, oldest)
	}
	keys, err := n.conn.Keys(name)
	if err != nil {
		return nil, err
	}
	n.open[name] = &openName{keys: keys}
	return n.open[name], nil
}

func (n *names) longestIdle() (oldest string, found bool) {
	for name, entry := range n.open {
		if entry.calls == 0 && (!found || entry.lastSuccess < n.open[oldest].lastSuccess) {
			oldest = name
			found = true
		}
	}
	return oldest, found
}

// isKept reports whether a name is among the keptNames that have succeeded last.
func (n *names) isKept(entry *openName) bool {
	later := 0
	for _, other := range n.open {
		if other.lastSuccess > entry.lastSuccess {
			later++
		}
	}
	return entry.lastSuccess > 0 && later < keptNames
}

func (n *names) closeAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, entry := range n.open {
		_ = entry.keys.Close() // only keys that own their connection can fail
	}
}
