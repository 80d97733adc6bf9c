package sealapi

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync"
	"time"
)

const (
	maxStreams = 64
	// streamIdle is the time without a request after which a stream ends.
	streamIdle = 10 * time.Minute
	// crowdedIdle replaces streamIdle for the oldest stream, if a new one needs its place. So crashed clients block nobody for long.
	crowdedIdle = 30 * time.Second
)

// stream is a converter that several requests use in turn.
type stream struct {
	converter
	id, name    string
	releaseName func() // its keys stay open until then, so that they still learn of a revocation

	turn   sync.Mutex // held by a request until its reply has been sent
	offset uint64     // bytes of input so far; guarded by turn

	idleSince time.Time // zero during a request; guarded by streams.mu
	expiry    *time.Timer
}

// streams holds the streams between their requests. The zero value is ready for concurrent use.
type streams struct {
	mu   sync.Mutex
	byID map[string]*stream
}

func (s *streams) add(st *stream) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.byID) >= maxStreams && !s.removeOldestIdle() {
		return refusalf(codeBusy, "%d streams are open already; end each with stream-end, also after an error of your own", maxStreams)
	}
	if s.byID == nil {
		s.byID = map[string]*stream{}
	}
	st.id = rand.Text()
	st.idleSince = time.Now()
	st.expiry = time.AfterFunc(streamIdle, func() { s.end(st) })
	s.byID[st.id] = st
	return nil
}

// removeOldestIdle reports whether a stream has been idle for crowdedIdle. The caller holds s.mu.
func (s *streams) removeOldestIdle() bool {
	var oldest *stream
	for _, st := range s.byID {
		if !st.idleSince.IsZero() && (oldest == nil || st.idleSince.Before(oldest.idleSince)) {
			oldest = st
		}
	}
	if oldest == nil || time.Since(oldest.idleSince) < crowdedIdle {
		return false
	}
	s.remove(oldest)
	return true
}

// remove forgets a stream, and with it its key. The caller holds s.mu.
func (s *streams) remove(st *stream) {
	if s.byID[st.id] != nil {
		delete(s.byID, st.id)
		st.expiry.Stop()
		st.releaseName()
	}
}

func (s *streams) end(st *stream) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(st)
}

func (s *streams) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, st := range s.byID {
		s.remove(st)
	}
}

var errNoStream = refusalf(codeStream, "the stream has ended or failed, or was idle for too long; begin it again")

// take gives a stream to one request, which must then call putBack. It waits for the previous request, because a client can have all of
// a reply before the agent knows that.
func (s *streams) take(name, id string) (*stream, error) {
	s.mu.Lock()
	st := s.byID[id]
	s.mu.Unlock()
	if st == nil || st.name != name {
		return nil, errNoStream
	}
	st.turn.Lock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byID[id] == nil {
		st.turn.Unlock()
		return nil, errNoStream
	}
	st.idleSince = time.Time{}
	st.expiry.Stop()
	return st, nil
}

// putBack ends the stream, unless it continues.
func (s *streams) putBack(st *stream, continues bool) {
	defer st.turn.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !continues || s.byID[st.id] == nil {
		s.remove(st)
		return
	}
	st.idleSince = time.Now()
	st.expiry.Reset(streamIdle)
}

func (s *Server) sealStream(ctx context.Context, c *call) ([]byte, error) {
	return s.beginStream(ctx, c, beginSealing)
}

func (s *Server) unsealStream(ctx context.Context, c *call) ([]byte, error) {
	return s.beginStream(ctx, c, beginOpening)
}

func (s *Server) beginStream(ctx context.Context, c *call, begin func(context.Context, *call) (converter, error)) ([]byte, error) {
	conv, err := begin(ctx, c)
	if err != nil {
		return nil, err
	}
	_, done, err := s.names.use(c.name)
	if err != nil {
		return nil, err
	}
	const succeeded = false // each request counts by itself
	st := &stream{converter: conv, name: c.name, offset: uint64(len(c.body)), releaseName: func() { done(succeeded) }}
	if err := s.streams.add(st); err != nil {
		st.releaseName()
		return nil, err
	}
	return []byte(st.id), nil
}

// awaitStream takes the call's stream, and waits for the cluster. The stream ends with the call, unless c.streamContinues is set.
func (s *Server) awaitStream(ctx context.Context, c *call) (err error) {
	c.stream, err = s.streams.take(c.name, c.item)
	if err != nil {
		return err
	}
	if c.number != c.stream.offset {
		return refusalf(codeStream, "the stream has received %d bytes, and this piece has the offset %d; begin it again",
			c.stream.offset, c.number)
	}
	err = c.stream.awaitKey(ctx)
	c.streamContinues = err == nil || codeOf(err).status == http.StatusServiceUnavailable // the piece can be sent again
	return err
}

func (s *Server) continueStream(_ context.Context, c *call) ([]byte, error) {
	return c.feedStream(false)
}

func (s *Server) endStream(_ context.Context, c *call) ([]byte, error) { return c.feedStream(true) }

// feedStream ends the stream with any error. A piece is never converted twice, because that could use a nonce again.
func (c *call) feedStream(last bool) ([]byte, error) {
	c.streamContinues = false
	c.stream.offset += uint64(len(c.body))
	result, err := c.stream.convert(c.body, last)
	c.streamContinues = err == nil && !last
	return result, err
}
