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

// Bounds of what a call has under way outside its instance.
const (
	maxUnderWay = 64       // requests, and reads of bodies
	maxBodies   = 256      // responses whose bodies are not read to their end
	maxHead     = 1 << 20  // bytes of a request's URL and header fields, as JSON
	readSize    = 64 << 10 // bytes of one read of a body
)

// outside is what a call has under way while its script goes on: requests, and reads of the bodies that answered them. Each is
// known by a number. A goroutine does the work and leaves the answer; only the script's own goroutine touches the instance.
type outside struct {
	ctx  context.Context
	stop context.CancelFunc
	work sync.WaitGroup

	last   int32
	way    map[int32]context.CancelFunc // under way
	asked  map[int32]bool               // which of them are requests
	bodies map[int32]*openBody          // by the number of their request
	done   chan answer
}

// openBody is a response's body, which has one reader at a time.
type openBody struct {
	io.ReadCloser
	busy bool // a read is under way, or was given up: then a piece is missing
}

// answer is how one of them ended: a response, a piece of a body, or neither at its end.
type answer struct {
	id       int32
	response *FetchResponse
	piece    []byte
	body     int32 // of which the piece is
	err      error
}

// network returns what the call has outside, which begins with the first request.
func (st *state) network() *outside {
	if st.out == nil {
		ctx, cancel := context.WithCancel(st.ctx)
		st.out = &outside{ctx: ctx, stop: cancel, way: map[int32]context.CancelFunc{}, asked: map[int32]bool{}, bodies: map[int32]*openBody{}, done: make(chan answer, maxUnderWay)}
	}
	return st.out
}

// end gives up all that is still under way, and waits for it.
func (o *outside) end() {
	if o == nil {
		return
	}
	o.stop()
	o.work.Wait()
	close(o.done)
	for a := range o.done {
		a.drop()
	}
	for _, body := range o.bodies {
		_ = body.Close()
	}
}

func (a *answer) drop() {
	if a.response != nil && a.response.Body != nil {
		_ = a.response.Body.Close()
	}
}

// begin does work on a goroutine of its own and returns its number, 0 if too much is under way.
func (o *outside) begin(work func(ctx context.Context) answer) int32 {
	if len(o.way) >= maxUnderWay {
		return 0
	}
	o.last++
	id := o.last
	ctx, cancel := context.WithCancel(o.ctx)
	o.way[id] = cancel
	o.work.Go(func() {
		a := guarded(func() answer { return work(ctx) })
		a.id = id
		select {
		case o.done <- a:
		case <-ctx.Done(): // nobody waits for it, and there may be no room
			a.drop()
		}
	})
	return id
}

// errPanic: the host's side panicked over what a server had sent.
var errPanic = errors.New("engine: a request panicked")

// guarded keeps a panic in the one call: on this goroutine it would end the process, and so all others. In host functions, which run
// on the script's own goroutine, wazero does the same.
func guarded(work func() answer) (a answer) {
	defer func() {
		if r := recover(); r != nil {
			a = answer{err: fmt.Errorf("%w: %T", errPanic, r)}
		}
	}()
	return work()
}

// next waits for an answer, up to a time; a negative one has no end. Those of work that was cancelled are dropped.
func (o *outside) next(limit time.Duration, closing <-chan struct{}) (answer, bool) {
	var over <-chan time.Time
	if limit >= 0 {
		t := time.NewTimer(limit)
		defer t.Stop()
		over = t.C
	}
	for {
		var a answer
		select {
		case a = <-o.done: // one that is there already counts, whatever the time
		default:
			select {
			case a = <-o.done:
			case <-over:
				return answer{}, false
			case <-o.ctx.Done():
				return answer{}, false
			case <-closing:
				return answer{}, false
			}
		}
		cancel, wanted := o.way[a.id]
		if wanted {
			delete(o.way, a.id)
			if body := o.bodies[a.body]; body != nil {
				body.busy = false
			}
			if a.response == nil || a.response.Body == nil {
				cancel()
			}
			return a, true
		}
		a.drop()
	}
}

// fetch begins a request: method, URL and header fields as JSON, what to do with redirects, and perhaps a body.
func (c *hostCall) fetch() value {
	host, ok := c.st.host.(Fetcher)
	if !ok {
		return c.refuse(refuseNoFetch)
	}
	head := c.text(1, maxHead)
	var body []byte
	if !c.bad && tagOf(c.arg(2)) != tagUndefined {
		body = append([]byte{}, c.bytes(2, c.st.limits.HostBytes)...)
	}
	if c.bad {
		return c.refuse(refuseLarge)
	}
	var r struct {
		Method, URL, Redirect string
		Header                [][2]string
	}
	if err := json.Unmarshal(head, &r); err != nil {
		return c.refuse(refuseInvalid)
	}
	if !c.st.charge(len(head) + len(body)) {
		return c.refuse(refuseQuota)
	}
	if len(c.st.network().bodies) >= maxBodies {
		return c.tooMany(maxBodies, "responses with unread bodies", "read or cancel each body")
	}
	request := &FetchRequest{Method: r.Method, URL: r.URL, Header: r.Header, Body: body, Redirect: r.Redirect}
	id := c.st.network().begin(func(ctx context.Context) answer {
		response, err := host.Fetch(ctx, request)
		return answer{response: response, err: err}
	})
	c.st.network().asked[id] = true
	return c.number(id)
}

// unanswered returns how many requests the script has begun, and has neither cancelled nor heard of.
func (o *outside) unanswered() (n int) {
	if o == nil {
		return 0
	}
	for id := range o.way {
		if o.asked[id] {
			n++
		}
	}
	return n
}

// number answers with the number of what has begun.
func (c *hostCall) number(id int32) value {
	if id == 0 {
		return c.tooMany(maxUnderWay, "requests and reads in progress", "await some before you start more")
	}
	return mkInt(id)
}

// read begins to read the next piece of a response's body.
func (c *hostCall) read() value {
	o, id := c.st.network(), c.integer(1)
	body := o.bodies[id]
	if c.bad || body == nil || body.busy {
		return c.refuse(refuseInvalid)
	}
	if !c.st.charge(0) {
		return c.refuse(refuseQuota)
	}
	begun := o.begin(func(context.Context) answer {
		piece := make([]byte, readSize)
		n, err := body.Read(piece)
		for n == 0 && err == nil {
			n, err = body.Read(piece)
		}
		if n > 0 { // the error comes again
			err = nil
		}
		return answer{piece: piece[:n], body: id, err: err}
	})
	body.busy = begun != 0
	return c.number(begun)
}

// cancel gives up a request, or the body that answered it.
func (c *hostCall) cancel() value {
	o, id := c.st.network(), c.integer(1)
	if c.bad {
		return c.refuse(refuseInvalid)
	}
	if stop, ok := o.way[id]; ok {
		stop()
		delete(o.way, id)
	}
	o.close(id)
	return jsUndefined
}

// close ends the body of a response, if it is open.
func (o *outside) close(id int32) {
	if body := o.bodies[id]; body != nil {
		_ = body.Close()
		delete(o.bodies, id)
	}
}

// wait lets the script sleep until something outside has ended, or for so many milliseconds if that is not negative. It answers
// with the number of what has ended, or 0. The script's timers go on meanwhile.
func (c *hostCall) wait() value {
	o, ms := c.st.network(), c.integer(1)
	if c.bad {
		return c.refuse(refuseInvalid)
	}
	limit := time.Duration(ms) * time.Millisecond
	start := time.Now()
	wake := c.st.sleep()
	a, ok := o.next(limit, c.in.engine.life.Done())
	if err := wake(); err != nil {
		c.st.halt(err)
	}
	c.st.check()
	slept := time.Since(start)
	if !ok {
		c.st.slept += max(slept, limit)
		return mkInt(0)
	}
	c.st.slept += slept
	c.st.ended = a
	return mkInt(a.id)
}

// responseHead is what the prelude learns of a response.
type responseHead struct {
	Status     int         `json:"status"`
	StatusText string      `json:"statusText"`
	URL        string      `json:"url"`
	Redirected bool        `json:"redirected"`
	Header     [][2]string `json:"header"`
	Body       bool        `json:"body"`
}

// result answers what wait has announced: a response as JSON, a piece of a body as bytes, undefined at its end, or the reason of a
// failure as JSON that has nothing else.
func (c *hostCall) result() value {
	a := c.st.ended
	c.st.ended = answer{}
	o := c.st.network()
	switch {
	case a.id == 0:
		return c.refuse(refuseInvalid)
	case a.response != nil && a.err == nil:
		r := a.response
		if r.Body != nil {
			o.bodies[a.id] = &openBody{ReadCloser: r.Body}
		}
		return c.json(responseHead{r.Status, r.StatusText, r.URL, r.Redirected, r.Header, r.Body != nil})
	case errors.Is(a.err, io.EOF):
		o.close(a.body)
		return jsUndefined
	case a.err == nil:
		return c.answer(a.piece)
	}
	a.drop()
	reason := "the host could not do it"
	if refusal, ok := errors.AsType[*FetchError](a.err); ok {
		reason = refusal.Reason
	} else if c.st.hostErr == nil && c.st.ctx.Err() == nil {
		c.st.hostErr = fmt.Errorf("fetch: %w", a.err)
	}
	return c.json(struct {
		Reason string `json:"reason"`
	}{reason})
}

// json answers with a text.
func (c *hostCall) json(v any) value {
	b, err := json.Marshal(v)
	if err != nil {
		return c.failed(err)
	}
	if len(b) > c.st.limits.HostBytes-c.st.moved {
		return c.refuse(refuseQuota)
	}
	c.st.moved += len(b)
	return c.make(fnNewStringLen, b)
}
