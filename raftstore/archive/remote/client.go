package remote

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"net"
	"sync"
	"time"

	"github.com/claviger/claviger/raftstore"
)

// Options configures a client. The zero value is ready to use.
type Options struct {
	// Timeout limits each exchange with the server. For Records and List, it limits each frame. The default is 10 s. An exchange
	// that times out has failed. While a store runs, the timeout is disabled; see Archive.WaitWhile.
	Timeout time.Duration
	// Dial opens the connection. The default uses TCP. Inside EGo, the address must be numeric, because there is no resolver.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

func (o Options) timeout() time.Duration {
	if o.Timeout <= 0 {
		return 10 * time.Second
	}
	return o.Timeout
}

// clientConn is a connection to an archive server.
type clientConn struct {
	conn    net.Conn
	r       *bufio.Reader
	timeout time.Duration

	mu         sync.Mutex // guards noDeadline, and is held while a deadline is set
	noDeadline bool       // the timeout is disabled
}

// renewDeadline sets the deadline for the next read or write.
func (c *clientConn) renewDeadline() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.noDeadline {
		return c.conn.SetDeadline(time.Time{})
	}
	return c.conn.SetDeadline(time.Now().Add(c.timeout))
}

// setNoDeadline disables or enables the timeout. The change also applies to an exchange that is in progress.
func (c *clientConn) setNoDeadline(noDeadline bool) {
	c.mu.Lock()
	c.noDeadline = noDeadline
	c.mu.Unlock()
	_ = c.renewDeadline() // fails only on a closed connection
}

func (o Options) dial(ctx context.Context, address string) (*clientConn, error) {
	ctx, cancel := context.WithTimeout(ctx, o.timeout())
	defer cancel()
	dial := o.Dial
	if dial == nil {
		dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	conn, err := dial(ctx, address)
	if err != nil {
		return nil, fmt.Errorf("archive/remote: no connection to the archive server: %w", err)
	}
	return &clientConn{conn: conn, r: bufio.NewReaderSize(conn, 4096), timeout: o.timeout()}, nil
}

// send writes complete frames before the deadline. If the write fails, the server may have sent a fault (an error frame) before
// it closed the connection. In that case send returns the fault.
func (c *clientConn) send(frames []byte) error {
	if err := c.renewDeadline(); err != nil {
		return err
	}
	_, err := c.conn.Write(frames)
	if err == nil {
		return nil
	}
	c.conn.SetReadDeadline(time.Now().Add(min(c.timeout, time.Second)))
	if _, payload, rerr := readFrame(c.r, nil, frameFault); rerr == nil {
		return parseFault(payload)
	}
	return err
}

// readReply reads one frame of an allowed type before the deadline. If the server sends a fault, readReply returns it as an error.
func (c *clientConn) readReply(allowed ...frameType) (frameType, []byte, error) {
	if err := c.renewDeadline(); err != nil {
		return 0, nil, err
	}
	t, payload, err := readFrame(c.r, nil, append(allowed, frameFault)...)
	switch {
	case err != nil:
		return 0, nil, noEOF(err)
	case t == frameFault:
		return 0, nil, parseFault(payload)
	}
	return t, payload, nil
}

// Archive writes the records of one boot to a server. It implements raftstore.Archive, and is not safe for concurrent use. The
// first failure is final: the Archive sends nothing afterwards.
type Archive struct {
	server *clientConn
	batch  []byte // a frame header, followed by the records that have not been sent yet
	count  uint64 // number of records that Append has accepted
	err    error
}

var _ raftstore.Archive = (*Archive)(nil)

// Create asks the server at address (host:port) to create a new archive. It returns ErrExists if an archive of that name exists.
// Both ctx and the timeout limit the call.
func Create(ctx context.Context, address string, name Name, o Options) (*Archive, error) {
	if err := name.check(); err != nil {
		return nil, err
	}
	server, err := o.dial(ctx, address)
	if err != nil {
		return nil, err
	}
	a := &Archive{server: server}
	unwatch := context.AfterFunc(ctx, func() { server.conn.Close() })
	err = a.roundTrip(appendFrame(nil, frameCreate, encodeHello(&name)))
	if !unwatch() || err != nil { // unwatch returns false if ctx has ended, which closes the connection
		return nil, errors.Join(ctx.Err(), err, server.conn.Close())
	}
	return a, nil
}

// WaitWhile disables the timeout until ctx ends. A store calls it for its whole lifetime, because a failed write would stop the
// store permanently, and a silent server may only be paused.
func (a *Archive) WaitWhile(ctx context.Context) {
	if server := a.server; server != nil {
		server.setNoDeadline(true)
		context.AfterFunc(ctx, func() { server.setNoDeadline(false) })
	}
}

// fail makes the archive fail permanently, and returns its first error.
func (a *Archive) fail(err error) error {
	if a.err == nil {
		a.err = fmt.Errorf("archive/remote: the archive has failed permanently: %w", err)
	}
	return a.err
}

// roundTrip sends frames, waits for the reply, and checks that the server reports as many records as were appended.
func (a *Archive) roundTrip(frames []byte) error {
	if err := a.server.send(frames); err != nil {
		return a.fail(err)
	}
	_, payload, err := a.server.readReply(frameDone)
	if err != nil {
		return a.fail(err)
	}
	if stored := parseCount(payload); stored != a.count {
		return a.fail(fmt.Errorf("%w: the server reports %d records, but %d were sent", ErrProtocol, stored, a.count))
	}
	return nil
}

// Append buffers a record, and sends the buffer once it is large enough. The record is durable after the next Sync.
func (a *Archive) Append(record []byte) error {
	if a.err != nil {
		return a.err
	}
	if len(record) == 0 || len(record) > MaxRecord {
		return a.fail(ErrRecordSize)
	}
	if len(a.batch) == 0 {
		a.batch = append(a.batch, 0, 0, 0, 0, byte(frameAppend)) // takeBatchFrame fills in the length
	}
	a.batch = appendRecord(a.batch, record)
	a.count++
	if len(a.batch) < batchSize {
		return nil
	}
	frames := a.takeBatchFrame()
	if err := a.server.send(frames); err != nil {
		return a.fail(err)
	}
	return nil
}

// takeBatchFrame completes and returns the frame with the buffered records. The result is empty if there are none. The next
// Append reuses its memory.
func (a *Archive) takeBatchFrame() []byte {
	frame := a.batch
	if len(frame) > 0 {
		binary.BigEndian.PutUint32(frame, uint32(len(frame)-headerSize))
	}
	a.batch = a.batch[:0]
	return frame
}

// sendRequest sends the buffered records followed by a request, and waits for the reply.
func (a *Archive) sendRequest(t frameType) error {
	if a.err != nil {
		return a.err
	}
	return a.roundTrip(appendCount(a.takeBatchFrame(), t, a.count))
}

// Sync returns once the server reports that all appended records are durable.
func (a *Archive) Sync() error { return a.sendRequest(frameSync) }

// Cut marks the current end of the archive as the position up to which Drop removes records.
func (a *Archive) Cut() error { return a.sendRequest(frameCut) }

// Drop asks the server to remove the records before the last Cut. If the server cannot remove them, Drop returns an error, but the
// archive remains usable. Any other error is final.
func (a *Archive) Drop() error {
	if a.err != nil {
		return a.err
	}
	err := a.sendRequest(frameDrop)
	if dropErr, ok := errors.AsType[*dropError](err); ok {
		a.err = nil // undo the permanent failure that roundTrip recorded
		return &dropErr.ServerError
	}
	return err
}

// Close tells the server to close the archive, and ends the connection. Records that were not synced may be lost.
func (a *Archive) Close() error {
	if a.server == nil {
		return nil
	}
	var err error
	if a.err == nil {
		err = a.sendRequest(frameClose)
	}
	err = errors.Join(err, a.server.conn.Close())
	a.server = nil
	a.batch = nil
	a.fail(ErrClosed)
	return err
}

// Records iterates over the records of an archive on the server at address. It is for recovery. The records are untrusted input
// until a raftstore.Opener has authenticated them. The iteration ends after an error. It holds one batch in memory at a time, and
// the caller may retain the records.
func Records(ctx context.Context, address string, name Name, o Options) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		fail := func(err error) { yield(nil, fmt.Errorf("archive/remote: reading %s: %w", name, err)) }
		if err := name.check(); err != nil {
			fail(err)
			return
		}
		server, stop, err := o.dialAndSend(ctx, address, appendFrame(nil, frameRecords, encodeHello(&name)))
		if err != nil {
			fail(err)
			return
		}
		defer stop()

		var received uint64
		for {
			batch, err := server.readBatch(received)
			if err != nil {
				fail(errors.Join(err, ctx.Err()))
				return
			}
			if batch == nil {
				return
			}
			for len(batch) > 0 {
				record, rest, err := nextRecord(batch)
				if err != nil {
					fail(err)
					return
				}
				if !yield(record, nil) {
					return
				}
				received++
				batch = rest
			}
		}
	}
}

// readBatch returns the next batch of records, or nil at the end of the archive. At the end, it checks that the server reports
// the number of records that were received.
func (c *clientConn) readBatch(received uint64) ([]byte, error) {
	t, payload, err := c.readReply(frameBatch, frameEnd)
	if err != nil {
		return nil, err
	}
	if t == frameBatch {
		return payload, nil
	}
	if reported := parseCount(payload); reported != received {
		return nil, fmt.Errorf("%w: received %d records, but the server reports %d", ErrProtocol, received, reported)
	}
	return nil, nil
}

// dialAndSend opens a connection and sends one request on it. The connection is closed when ctx ends or stop is called.
func (o Options) dialAndSend(ctx context.Context, address string, frame []byte) (server *clientConn, stop func(), err error) {
	server, err = o.dial(ctx, address)
	if err != nil {
		return nil, nil, err
	}
	unwatch := context.AfterFunc(ctx, func() { server.conn.Close() })
	stop = func() {
		unwatch()
		server.conn.Close()
	}
	if err := server.send(frame); err != nil {
		stop()
		return nil, nil, err
	}
	return server, stop, nil
}

// List returns the names of the archives that the server claims to have. It fails if there are more than MaxList.
func List(ctx context.Context, address string, o Options) ([]Name, error) {
	server, stop, err := o.dialAndSend(ctx, address, appendFrame(nil, frameList, encodeHello(nil)))
	if err != nil {
		return nil, err
	}
	defer stop()
	var names []Name
	for {
		t, payload, err := server.readReply(frameNames, frameEnd)
		if err != nil {
			return nil, fmt.Errorf("archive/remote: listing: %w", errors.Join(err, ctx.Err()))
		}
		if t == frameEnd {
			if parseCount(payload) != uint64(len(names)) {
				return nil, fmt.Errorf("%w: received %d names, but the server reports %d", ErrProtocol, len(names), parseCount(payload))
			}
			return names, nil
		}
		names, err = appendNames(names, payload)
		if err != nil {
			return nil, err
		}
	}
}

func appendNames(names []Name, payload []byte) ([]Name, error) {
	if len(payload)%nameSize != 0 || len(names)+len(payload)/nameSize > MaxList {
		return nil, fmt.Errorf("%w: a malformed list, or more than %d archives", ErrProtocol, MaxList)
	}
	for len(payload) > 0 {
		name, rest, err := parseName(payload)
		if err != nil {
			return nil, err
		}
		names = append(names, name)
		payload = rest
	}
	return names, nil
}
