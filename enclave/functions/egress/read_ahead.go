package egress

import (
	"io"
	"sync"
)

// readAheadBody buffers about readAheadBytes of a response body before the script reads it. So a small response releases its
// request slot even if the script only wanted the status and never reads the body. A separate goroutine owns the underlying
// body, and exits when the request ends.
type readAheadBody struct {
	cancel func() // ends the request

	mu       sync.Mutex // guards the fields below
	changed  sync.Cond
	buffered []byte
	err      error // returned once buffered is empty
	closed   bool
}

// startReadAhead starts reading the body in the background. It calls onEnd when the body has ended, has failed, or was closed.
func startReadAhead(body io.ReadCloser, cancel, onEnd func()) *readAheadBody {
	a := &readAheadBody{cancel: cancel}
	a.changed.L = &a.mu
	go func() {
		defer onEnd()
		defer body.Close()
		from := boundedReader{body, MaxResponseBody}
		chunk := make([]byte, 4<<10)
		for {
			n, err := from.Read(chunk)
			if !a.appendAndWait(chunk[:n], err) {
				return
			}
		}
	}()
	return a
}

// appendAndWait stores the result of a read, and waits until the buffer has space again. It reports whether to keep reading.
func (a *readAheadBody) appendAndWait(chunk []byte, err error) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.buffered = append(a.buffered, chunk...)
	a.err = err
	a.changed.Broadcast()
	for len(a.buffered) >= readAheadBytes && err == nil && !a.closed {
		a.changed.Wait()
	}
	return err == nil && !a.closed
}

func (a *readAheadBody) Read(p []byte) (int, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.buffered) == 0 && a.err == nil && !a.closed {
		a.changed.Wait()
	}
	switch {
	case a.closed:
		return 0, io.ErrClosedPipe
	case len(a.buffered) == 0:
		return 0, a.err
	}
	n := copy(p, a.buffered)
	remaining := copy(a.buffered, a.buffered[n:]) // move the unread bytes to the front
	a.buffered = a.buffered[:remaining]
	a.changed.Broadcast()
	return n, nil
}

// Close discards the unread data, and ends the request.
func (a *readAheadBody) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.closed = true
	a.buffered = nil
	a.changed.Broadcast()
	a.cancel()
	return nil
}
