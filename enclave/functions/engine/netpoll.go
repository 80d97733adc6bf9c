package engine

import (
	"os"
	"sync"
)

// pollPipe is open for the life of the process. Both ends are nil where the system has no pipes.
var pollPipe = sync.OnceValues(func() (r, w *os.File) {
	r, w, _ = os.Pipe()
	return r, w
})

// pollNetwork makes Go's scheduler poll the network now. The caller waits for a byte in a pipe, which the scheduler finds by the same poll.
// runtime.Gosched does not poll, and the shortest sleep can take a millisecond. Without a pipe, Go still polls every 10 ms.
func pollNetwork() {
	r, w := pollPipe()
	if r == nil {
		return
	}
	go func() {
		if _, err := w.Write([]byte{0}); err != nil {
			_ = w.Close() // ends the read
		}
	}()
	_, _ = r.Read(make([]byte, 1)) // only the waiting counts
}
