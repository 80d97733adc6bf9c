package engine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"
)

// Limits on the HTTP requests of one call.
const (
	maxInFlight = 64       // requests and body reads in flight
	maxBodies   = 256      // responses whose bodies have not been read to the end
	maxHead     = 1 << 20  // bytes of a request's URL and header fields, as JSON
	readSize    = 64 << 10 // bytes of one read of a body
)

// requestSet tracks the asynchronous network operations of one call, which are HTTP requests and reads of response
// bodies. Each operation has an ID, and runs on its own goroutine while the script continues. That goroutine only sends
// its outcome, a completion, to a channel. The instance is accessed only by the script's own goroutine.
type requestSet struct {
	ctx     context.Context
	cancel  context.CancelFunc
	workers sync.WaitGroup

	lastID    int32
	inFlight  map[int32]context.CancelFunc // operations that the script still waits for
	isRequest map[int32]bool               // which operations are requests, as opposed to reads
	bodies    map[int32]*openBody          // by the ID of their request
	done      chan completion
}

// openBody is a response body. Only one read may be in flight on it at a time.
type openBody struct {
	io.ReadCloser
	busy bool  // a read is in flight; stays set after a cancelled read, whose data is lost, to forbid further reads
	err  error // what ended the body; only the read in flight accesses it
}

// readPiece returns either data or an error. An error that arrives with data is kept for the next call, because a reader need not
// repeat it.
func (b *openBody) readPiece() ([]byte, error) {
	piece := make([]byte, readSize)
	for b.err == nil {
		var n int
		n, b.err = b.Read(piece)
		if n > 0 {
			return piece[:n], nil
		}
	}
	return nil, b.err
}

// completion is the outcome of a network operation: a response, a piece of a body, or an error. At the end of a body,
// the error is io.EOF.
type completion struct {
	id       int32
	response *FetchResponse
	piece    []byte
	bodyID   int32 // for a read, the ID of the request whose body was read
	err      error
}

// isEndOfBody reports whether a read has reached the regular end of its body. A reader signals that with io.EOF itself. An error
// that wraps io.EOF, or an io.EOF from a request, means that a connection broke.
func (c *completion) isEndOfBody() bool { return c.bodyID != 0 && c.err == io.EOF }

// ensureRequests returns the call's requestSet, and creates it on first use.
func (st *callState) ensureRequests() *requestSet {
	if st.requests == nil {
		ctx, cancel := context.WithCancel(st.ctx)
		st.requests = &requestSet{
			ctx:       ctx,
			cancel:    cancel,
			inFlight:  map[int32]context.CancelFunc{},
			isRequest: map[int32]bool{},
			bodies:    map[int32]*openBody{},
			done:      make(chan completion, maxInFlight),
		}
	}
	return st.requests
}

// closeAll cancels all operations, waits for their goroutines, and closes all response bodies. The receiver may be nil.
func (s *requestSet) closeAll() {
	if s == nil {
		return
	}
	s.cancel()
	s.workers.Wait()
	close(s.done)
	for result := range s.done {
		result.closeResponse()
	}
	for _, body := range s.bodies {
		_ = body.Close()
	}
}

// closeResponse closes the body of a response that will not be delivered to the script.
func (c *completion) closeResponse() {
	if c.response != nil && c.response.Body != nil {
		_ = c.response.Body.Close()
	}
}

// startOperation runs work on a new goroutine, and returns the ID of the operation. It returns 0 if too many operations
// are in flight.
func (s *requestSet) startOperation(work func(ctx context.Context) completion) int32 {
	if len(s.inFlight) >= maxInFlight {
		return 0
	}
	s.lastID++
	id := s.lastID
	ctx, cancel := context.WithCancel(s.ctx)
	s.inFlight[id] = cancel
	s.workers.Go(func() {
		result := catchPanic(func() completion { return work(ctx) })
		result.id = id
		select {
		case s.done <- result:
		case <-ctx.Done(): // the result is no longer wanted, and the channel may be full
			result.closeResponse()
		}
	})
	return id
}

// errPanic reports that the Host panicked while it handled a request or a server's response.
var errPanic = errors.New("engine: a request panicked")

// catchPanic calls work, and converts a panic into an error. On a worker goroutine, a panic would otherwise end the
// process, and with it all other calls. wazero does the same for host functions, which run on the script's own goroutine.
func catchPanic(work func() completion) (result completion) {
	defer func() {
		if r := recover(); r != nil {
			result = completion{err: fmt.Errorf("%w: %T", errPanic, r)}
		}
	}()
	return work()
}

// awaitCompletion waits for the next completed operation, and skips those that were cancelled. It reports false if the
// time limit passes, the call ends, or the channel closing is closed. A negative limit means no time limit.
func (s *requestSet) awaitCompletion(limit time.Duration, closing <-chan struct{}) (completion, bool) {
	var timeout <-chan time.Time
	if limit >= 0 {
		t := time.NewTimer(limit)
		defer t.Stop()
		timeout = t.C
	}
	for {
		var result completion
		select {
		case result = <-s.done: // a completion that is already available wins over an expired limit
		default:
			select {
			case result = <-s.done:
			case <-timeout:
				return completion{}, false
			case <-s.ctx.Done():
				return completion{}, false
			case <-closing:
				return completion{}, false
			}
		}
		cancel, wanted := s.inFlight[result.id]
		if !wanted {
			result.closeResponse()
			continue
		}
		delete(s.inFlight, result.id)
		if body := s.bodies[result.bodyID]; body != nil {
			body.busy = false
		}
		if result.response == nil || result.response.Body == nil { // an open body still needs the request's context
			cancel()
		}
		return result, true
	}
}

// startFetch implements opFetch. It starts a request and returns its ID. Argument 1 is a JSON object with the method, the
// URL, the header fields and the redirect mode. The optional argument 2 is the body.
func (c *hostCall) startFetch() value {
	host, ok := c.st.host.(Fetcher)
	if !ok {
		return c.refuse(refuseNoFetch)
	}
	head := c.textArg(1, maxHead)
	var body []byte
	if !c.badArgs && tagOf(c.arg(2)) != tagUndefined {
		body = append([]byte{}, c.bytesArg(2, c.st.limits.HostBytes)...)
	}
	if c.badArgs {
		return c.refuse(refuseLarge)
	}
	var r struct {
		Method, URL, Redirect string
		Header                [][2]string
	}
	if err := json.Unmarshal(head, &r); err != nil {
		return c.refuse(refuseInvalid)
	}
	if !c.st.chargeHostCall(len(head) + len(body)) {
		return c.refuse(refuseQuota)
	}
	if len(c.st.ensureRequests().bodies) >= maxBodies {
		return c.refuseTooMany(maxBodies, "responses with unread bodies", "read or cancel each body")
	}
	request := &FetchRequest{Method: r.Method, URL: r.URL, Header: r.Header, Body: body, Redirect: r.Redirect}
	id := c.st.ensureRequests().startOperation(func(ctx context.Context) completion {
		response, err := host.Fetch(ctx, request)
		return completion{response: response, err: err}
	})
	c.st.ensureRequests().isRequest[id] = true
	return c.intOrRefusal(id)
}

// countUnanswered returns the number of requests whose outcome the script is still waiting for. The receiver may be nil.
func (s *requestSet) countUnanswered() (n int) {
	if s == nil {
		return 0
	}
	for id := range s.inFlight {
		if s.isRequest[id] {
			n++
		}
	}
	return n
}

// intOrRefusal returns id as an integer value. It refuses 0, which startOperation returns when too many operations are in
// flight.
func (c *hostCall) intOrRefusal(id int32) value {
	if id == 0 {
		return c.refuseTooMany(maxInFlight, "requests and reads in progress", "await some before you start more")
	}
	return mkInt(id)
}

// startRead implements opRead. It starts reading the next piece of a response body, and returns the ID of that read.
// Argument 1 is the ID of the request.
func (c *hostCall) startRead() value {
	requests := c.st.ensureRequests()
	id := c.intArg(1)
	body := requests.bodies[id]
	if c.badArgs || body == nil || body.busy {
		return c.refuse(refuseInvalid)
	}
	if !c.st.chargeHostCall(0) {
		return c.refuse(refuseQuota)
	}
	readID := requests.startOperation(func(context.Context) completion {
		piece, err := body.readPiece()
		return completion{piece: piece, bodyID: id, err: err}
	})
	body.busy = readID != 0 // readID is 0 if the read was not started
	return c.intOrRefusal(readID)
}

// cancelFetch implements opCancel. It cancels the operation with the given ID, and closes its response body, if any.
func (c *hostCall) cancelFetch() value {
	requests := c.st.ensureRequests()
	id := c.intArg(1)
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}
	if stop, ok := requests.inFlight[id]; ok {
		stop()
		delete(requests.inFlight, id)
	}
	requests.closeBody(id)
	return jsUndefined
}

// closeBody closes the response body of the request with the given ID, if it is open.
func (s *requestSet) closeBody(id int32) {
	if body := s.bodies[id]; body != nil {
		_ = body.Close()
		delete(s.bodies, id)
	}
}

// awaitFetch implements opWait. It blocks until a network operation completes, and returns its ID. If argument 1 is not
// negative, it returns 0 after that many milliseconds. The time spent waiting counts towards the script's timers.
func (c *hostCall) awaitFetch() value {
	requests := c.st.ensureRequests()
	ms := c.intArg(1)
	if c.badArgs {
		return c.refuse(refuseInvalid)
	}
	limit := time.Duration(ms) * time.Millisecond
	start := time.Now()
	wake := c.st.suspend()
	result, ok := requests.awaitCompletion(limit, c.in.engine.lifetime.Done())
	if err := wake(); err != nil {
		c.st.halt(err)
	}
	c.st.haltIfOverdue()
	slept := time.Since(start)
	if !ok {
		c.st.waited += max(slept, limit) // count the whole limit, so that the timer that set it is due
		return mkInt(0)
	}
	c.st.waited += slept
	c.st.completed = result
	return mkInt(result.id)
}

// responseHead is the part of a response that precedes the body, in the JSON form that the prelude expects.
type responseHead struct {
	Status     int         `json:"status"`
	StatusText string      `json:"statusText"`
	URL        string      `json:"url"`
	Redirected bool        `json:"redirected"`
	Header     [][2]string `json:"header"`
	Body       bool        `json:"body"` // whether the response has a body
}

// fetchResult implements opResult. It returns the outcome of the operation that awaitFetch last reported. That is a
// responseHead as JSON, a piece of a body as bytes, undefined at the end of a body, or, after a failure, a JSON object
// whose only member is the reason.
func (c *hostCall) fetchResult() value {
	result := c.st.completed
	c.st.completed = completion{}
	requests := c.st.ensureRequests()
	switch {
	case result.id == 0: // awaitFetch has reported nothing since the last result
		return c.refuse(refuseInvalid)
	case result.response != nil && result.err == nil:
		r := result.response
		if r.Body != nil {
			requests.bodies[result.id] = &openBody{ReadCloser: r.Body}
		}
		return c.returnJSON(responseHead{
			Status:     r.Status,
			StatusText: r.StatusText,
			URL:        r.URL,
			Redirected: r.Redirected,
			Header:     r.Header,
			Body:       r.Body != nil,
		})
	case result.isEndOfBody():
		requests.closeBody(result.bodyID)
		return jsUndefined
	case result.err == nil:
		return c.returnBytes(result.piece)
	}

	// The operation failed.
	result.closeResponse()
	reason := "the host could not do it"
	if fetchErr, ok := errors.AsType[*FetchError](result.err); ok {
		reason = fetchErr.Reason
	} else if c.st.hostErr == nil && c.st.ctx.Err() == nil {
		c.st.hostErr = fmt.Errorf("fetch: %w", result.err)
	}
	return c.returnJSON(struct {
		Reason string `json:"reason"`
	}{reason})
}

// returnJSON encodes v as JSON, charges it against the call's limit of host bytes, and returns it as a string.
func (c *hostCall) returnJSON(v any) value {
	b, err := json.Marshal(v)
	if err != nil {
		return c.refuseWithHostError(err)
	}
	if len(b) > c.st.limits.HostBytes-c.st.hostBytes {
		return c.refuse(refuseQuota)
	}
	c.st.hostBytes += len(b)
	return c.newValue(fnNewStringLen, b)
}
