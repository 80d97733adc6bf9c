package sealapi

import (
	"sync"

	"github.com/claviger/claviger/internal/sealing"
)

// maxNames bounds the keys in memory, and the requests to the cluster, which each name polls.
const maxNames = 32

// names keeps the keys of the names that have succeeded last. So mistyped names replace each other, and not a name whose keys are
// needed in an outage.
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
		if !found {
			return nil, refusalf(codeBusy, "calls for %d other names are in progress; use one name, and pass a tenant's id as additional data", maxNames)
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

func (n *names) closeAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, entry := range n.open {
		_ = entry.keys.Close() // only keys that own their connection can fail
	}
}
