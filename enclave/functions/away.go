package functions

import (
	"errors"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// lookTime is how long a call waits for the database and the cluster before its function runs.
const lookTime = 15 * time.Second

var errUnreached = errors.New("this function host does not reach its database or the cluster; try again")

// meaning says in the log what follows when this Host gives no sign of life.
func meaning(err error) string {
	switch {
	case errors.Is(err, persist.ErrNoRoom):
		return "the database has no room: calls that write data are refused"
	case errors.Is(err, persist.ErrRolledBack):
		return "the database was put back to an older state: projects refuse it until people accept it"
	}
	return "this host does not reach the database or the cluster: calls are refused as busy"
}

// away refuses calls at once while this Host gives no sign of life: each of them would wait in vain. A Table without room still has the
// data to read, and where the hosts' store was put back, each project knows whether its own was.
func (h *Host) away() error {
	if h.common == nil {
		return nil
	}
	h.common.mu.Lock()
	defer h.common.mu.Unlock()
	if h.common.trouble == nil || errors.Is(h.common.trouble, persist.ErrNoRoom) || errors.Is(h.common.trouble, persist.ErrRolledBack) {
		return nil
	}
	return errUnreached
}
