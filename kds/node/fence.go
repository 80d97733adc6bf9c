package node

import (
	"bytes"
	"errors"
	"fmt"
	"sync"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node/internal/frame"
)

// ErrFenced is the readiness error after this node has stopped for a recovery.
var ErrFenced = errors.New(
	"not ready: the operators have stopped this node for a recovery of the cluster into a later epoch; it no longer serves, but keeps its roots in memory. " +
		"Restart it once the new epoch is serving, so that it joins")

// recoveryFence permanently stops a survivor (an old node that still runs during a recovery), and remembers the highest
// epoch that it was stopped for. The fence is only in memory, like the key that identifies this run of the node.
type recoveryFence struct {
	raised chan struct{} // closed when this node has stopped for a recovery

	mu        sync.Mutex
	statement []byte // the operators' recovery statement with the highest epoch so far; nil until the fence is raised
	epoch     uint64
}

func newFence() *recoveryFence { return &recoveryFence{raised: make(chan struct{})} }

func (f *recoveryFence) isRaised() bool { return isClosed(f.raised) }

// checkStatement refuses a second statement unless its epoch is higher, because two enclaves must not open the same epoch.
// The same statement may come again after a lost connection.
//
// The caller holds survivorServer.requestLock from this check until it has called raise. Otherwise two statements for the same
// epoch could both pass.
func (f *recoveryFence) checkStatement(statement []byte, epoch uint64) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.statement == nil || bytes.Equal(f.statement, statement) || epoch > f.epoch {
		return nil
	}
	return &frame.Refusal{Text: fmt.Sprintf(
		"this server was stopped for epoch %d by another statement of the operators; sign one for epoch %d or higher", f.epoch, f.epoch+1)}
}

// raise raises the fence, and reports whether this is the first call. A fence is never lowered. The statement must have
// passed checkStatement, and the caller still holds survivorServer.requestLock.
func (f *recoveryFence) raise(statement []byte, epoch uint64) (first bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	first = f.statement == nil
	if first {
		close(f.raised)
	}
	f.statement = bytes.Clone(statement)
	f.epoch = epoch
	return first
}

func (f *recoveryFence) problemForClients() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return api.NewProblem(api.CodeEnded,
		fmt.Sprintf("the operators have stopped this node for a recovery of the cluster into epoch %d; ask a node of that epoch", f.epoch))
}
