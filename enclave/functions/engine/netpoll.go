package engine

import (
	"os"
	"sync"
)

// pollPipe returns a pipe that stays open for the life of the process. Both ends are nil if the system has no pipes.
var pollPipe = sync.OnceValues(func() (r, w *os.File) {
	r, w, _ = os.Pipe()
	return r, w
})

// pollNetwork makes Go's scheduler poll the network now. It blocks on a pipe until another goroutine writes a byte, and
// the scheduler has to poll to notice that byte. There is no simpler way: runtime.Gosched does not poll, and even the
// shortest sleep can take a millisecond. Without a pipe the function does nothing, and Go still polls every 10 ms.
func pollNetwork() {
	r, w := pollPipe()
	if r == nil {
		return
	}
	go func() {
		if _, err := w.Write([]byte{0}); err != nil {
			_ = w.Close() // unblocks the read
		}
	}()
	_, _ = r.Read(make([]byte, 1)) // only the blocking matters, not the result
}
