package faulttest

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"
)

// History records the operations of a system's clients. Its logical clock ticks at every call and return, so it also orders events
// that have the same fake time in testing/synctest. The zero value is empty.
type History struct {
	mu    sync.Mutex
	clock int64
	done  []porcupine.Operation
}

// Tick returns the time of a call or a return.
func (h *History) Tick() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.clock++
	return h.clock
}

// Add records an operation.
func (h *History) Add(o porcupine.Operation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.done = append(h.done, o)
}

// Operations returns what was added.
func (h *History) Operations() []porcupine.Operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.done)
}

// ErrNotLinearizable means that no order of the operations explains what clients were told.
var ErrNotLinearizable = errors.New("the history is not linearizable")

// checkTime is the timeout of a check, in real time. It is generous, because the machine may be busy.
const checkTime = 90 * time.Second

// Check returns an error unless the operations are linearizable under the model. Call it outside testing/synctest, whose clock does
// not advance during a computation, so the timeout would never expire.
func Check(m porcupine.Model, ops []porcupine.Operation) error {
	switch porcupine.CheckOperationsTimeout(m, ops, checkTime) {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("%d operations could not be checked in %v", len(ops), checkTime)
	}
	return ErrNotLinearizable
}
