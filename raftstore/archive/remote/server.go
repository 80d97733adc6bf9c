package remote

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/raftstore"
)

const (
	maxWriters        = 64               // archives that are written concurrently; each needs memory for up to one frame
	maxOtherConns     = 256              // connections that are not writing an archive
	maxReplyBytes     = 32 << 20         // memory for the replies to those connections
	ioTimeout         = 30 * time.Second // for reading the rest of a first frame, and for writing a reply
	firstFrameTimeout = 10 * time.Second // for the first frame of a connection to begin
	lingerTimeout     = time.Second      // how long a client has to read the fault that ended its connection
	shutdownTimeout   = 10 * time.Second // for the requests that are in progress when the server stops
)

// Backend stores a server's archives. Its methods may be called concurrently for different names. The server never reads an
// archive while it is writing it.
type Backend interface {
	// Create creates an archive. If one of that name exists, the error matches fs.ErrExist.
	Create(Name) (raftstore.Archive, error)
	// Records iterates over an archive from its beginning. It yields ErrMissing if the archive does not exist.
	Records(context.Context, Name) iter.Seq2[[]byte, error]
	// List returns the names of all archives.
	List() ([]Name, error)
}

// Server stores archives for its clients. It runs on the host, outside any TEE, and is not trusted; see the package documentation.
type Server struct {
	backend Backend
	log     *slog.Logger
	// room limits the number and the memory of the connections that are not writing an archive. Each such connection has a
	// Guest, an account whose method Take reserves memory. Writers are exempt, because the limit is enforced by closing
	// connections, and that would stop a writing node permanently.
	room    *httpserver.Room
	listing sync.Mutex // allows only one listing at a time

	mu       sync.Mutex
	conns    map[net.Conn]bool
	inUse    map[Name]bool // the archives that are being written
	stopping bool
}

// NewServer returns a server that stores its archives in b. The logger may be nil.
func NewServer(b Backend, log *slog.Logger) *Server {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	room := &httpserver.Room{Name: "clients that are not writing an archive", Conns: maxOtherConns, Bytes: maxReplyBytes, Log: log}
	return &Server{backend: b, log: log, room: room, conns: map[net.Conn]bool{}, inUse: map[Name]bool{}}
}

// Serve accepts connections on l until ctx ends, and closes l. It then finishes and answers the requests in progress, and syncs
// and closes every archive before it returns. Stores that are still writing to this server stop permanently.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	const maxAccepted = maxWriters + 2*maxOtherConns // above the server's own two limits, so that those take effect first
	l = httpserver.Bounds{Conns: maxAccepted}.Listen(l, s.log)
	shutDown := func() {
		l.Close()
		s.beginShutdown()
	}
	cancelShutDown := context.AfterFunc(ctx, shutDown)

	var work sync.WaitGroup
	err := s.acceptLoop(ctx, l, &work)
	if cancelShutDown() { // shutDown has not run, so the listener failed before ctx ended
		shutDown()
	} else {
		err = nil // Accept failed only because shutDown closed the listener
	}

	deadline := time.AfterFunc(shutdownTimeout, s.closeAllConns)
	work.Wait()
	deadline.Stop()
	return err
}

// acceptLoop serves each connection of l in its own goroutine, which it adds to the WaitGroup, until Accept fails.
func (s *Server) acceptLoop(ctx context.Context, l net.Listener, work *sync.WaitGroup) error {
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		if !s.trackConn(conn) {
			conn.Close()
			continue
		}
		guest := s.room.Enter(conn)
		work.Go(func() {
			defer s.closeConn(conn)
			defer guest.Leave()
			s.serveConn(ctx, conn, guest)
		})
	}
}

// trackConn registers a new connection. It returns false if the server is stopping.
func (s *Server) trackConn(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return false
	}
	s.conns[conn] = true
	return true
}

func (s *Server) closeConn(conn net.Conn) {
	conn.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, conn)
}

// beginShutdown refuses new connections, and interrupts every connection that is waiting for its next frame.
func (s *Server) beginShutdown() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopping = true
	if n := len(s.inUse); n > 0 {
		s.log.Warn("shutting down while nodes are writing archives; their Raft stores will stop permanently", "archives", n)
	}
	for conn := range s.conns {
		conn.SetReadDeadline(time.Now())
	}
}

// closeAllConns closes the connections that are still open.
func (s *Server) closeAllConns() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.conns {
		conn.Close()
	}
}

// readRequest reads a frame that must begin within timeout, and must then be complete within ioTimeout. A timeout of 0 disables
// both deadlines. A writer's connection must have no deadlines, because either machine may be paused in the middle of a frame, and
// a closed connection stops a node permanently.
func (s *Server) readRequest(conn net.Conn, r io.Reader, timeout time.Duration, allowed ...frameType) (frameType, []byte, error) {
	var firstByteDeadline time.Time
	if timeout > 0 {
		firstByteDeadline = time.Now().Add(timeout)
	}
	s.mu.Lock()
	if s.stopping {
		firstByteDeadline = time.Now()
	}
	err := conn.SetReadDeadline(firstByteDeadline)
	s.mu.Unlock()
	if err != nil {
		return 0, nil, err
	}

	onFirstByte := func() {
		var deadline time.Time
		if timeout > 0 {
			deadline = time.Now().Add(ioTimeout)
		}
		conn.SetReadDeadline(deadline)
	}
	return readFrame(r, onFirstByte, allowed...)
}

func writeWithTimeout(conn net.Conn, frame []byte) error {
	if err := conn.SetWriteDeadline(time.Now().Add(ioTimeout)); err != nil {
		return err
	}
	_, err := conn.Write(frame)
	return err
}

// writeWithoutDeadline sends a reply to a writer, which must never time out; see readRequest. The listener sets its own deadline
// for each write, and that deadline can pass while this machine is paused. A write that times out is therefore continued.
func writeWithoutDeadline(conn net.Conn, frame []byte) error {
	for {
		if err := conn.SetWriteDeadline(time.Time{}); err != nil {
			return err
		}
		n, err := conn.Write(frame)
		frame = frame[n:]
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err
		}
	}
}

// sendFault sends an error frame that tells the client why its connection is ending. It then discards the client's input for a
// moment, because closing a socket with unread input resets the connection, and the client could lose that frame.
func sendFault(conn net.Conn, err error) {
	if writeWithTimeout(conn, appendFrame(nil, frameFault, encodeFault(err))) != nil {
		return
	}
	if tcp, ok := conn.(interface{ CloseWrite() error }); ok {
		tcp.CloseWrite()
	}
	conn.SetReadDeadline(time.Now().Add(lingerTimeout))
	io.CopyN(io.Discard, conn, maxBatch)
}

func (s *Server) serveConn(ctx context.Context, conn net.Conn, guest *httpserver.Guest) {
	log := s.log.With("from", conn.RemoteAddr().String())
	t, payload, err := s.readRequest(conn, conn, firstFrameTimeout, frameCreate, frameRecords, frameList)
	if err != nil {
		log.Debug("connection sent no valid request", "reason", err)
		return
	}
	name, err := parseHello(payload)
	if err != nil {
		sendFault(conn, err)
		return
	}

	log = log.With("archive", name.String())
	switch t {
	case frameCreate:
		guest.Leave() // writers are exempt from the capacity limit
		err = s.serveWriter(conn, bufio.NewReaderSize(conn, 64<<10), name, log)
		if err != nil {
			// Sending the fault takes time, and the connection is no longer a writer, so it counts against the limit again.
			formerWriter := s.room.Enter(conn)
			defer formerWriter.Leave()
		}
	case frameRecords:
		err = s.sendRecords(ctx, conn, guest, name)
	case frameList:
		err = s.sendNames(conn, guest)
	}
	if err != nil && ctx.Err() != nil {
		err = errStopping
	}
	if err != nil {
		log.Warn("closing the connection", "reason", err)
		sendFault(conn, err)
	}
}

var errStopping = errors.New("the archive server is stopping")

// reserveName reserves an archive's name for the connection that writes it.
func (s *Server) reserveName(name Name) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inUse[name] {
		return ErrExists
	}
	if len(s.inUse) >= maxWriters {
		return fmt.Errorf("the archive server has reached its limit of %d open archives", maxWriters)
	}
	s.inUse[name] = true
	return nil
}

func (s *Server) releaseName(name Name) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.inUse, name)
}

func (s *Server) isBeingWritten(name Name) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.inUse[name]
}

// serveWriter writes one archive, until its client closes it or disconnects.
func (s *Server) serveWriter(conn net.Conn, r io.Reader, name Name, log *slog.Logger) error {
	stored, closed, err := s.writeArchive(conn, r, name, log)
	if err != nil {
		return err
	}
	if !closed {
		log.Info("the client disconnected without closing its archive", "records", stored)
		return nil
	}
	log.Info("the archive is closed", "records", stored)
	// Acknowledge the close only now that the name is released, so that the client can read the archive at once.
	return writeWithTimeout(conn, appendCount(nil, frameDone, stored))
}

// writeArchive creates an archive, handles the client's requests, and then syncs and closes the archive. It returns the number of
// records received, and whether the client asked to close the archive.
func (s *Server) writeArchive(conn net.Conn, r io.Reader, name Name, log *slog.Logger) (stored uint64, closed bool, err error) {
	if err := s.reserveName(name); err != nil {
		return 0, false, err
	}
	defer s.releaseName(name)
	archive, err := s.backend.Create(name)
	if err != nil {
		return 0, false, err
	}
	log.Info("created an archive")
	if err := writeWithTimeout(conn, appendCount(nil, frameDone, 0)); err != nil {
		return 0, false, errors.Join(err, archive.Close())
	}

	stored, closed, err = s.handleWriteRequests(conn, r, archive, log)
	// Sync however the connection has ended. It is harmless to keep records that were never acknowledged to the client.
	syncErr := archive.Sync()
	err = cmp.Or(err, syncErr)
	return stored, closed, errors.Join(err, archive.Close())
}

// handleWriteRequests handles a writer's requests until it asks to close the archive, or disconnects.
func (s *Server) handleWriteRequests(conn net.Conn, r io.Reader, archive raftstore.Archive, log *slog.Logger) (stored uint64, closed bool, err error) {
	for {
		const noTimeout = 0
		t, payload, err := s.readRequest(conn, r, noTimeout, frameAppend, frameSync, frameCut, frameDrop, frameClose)
		if errors.Is(err, io.EOF) {
			return stored, false, nil
		}
		if err != nil {
			return stored, false, err
		}
		if t == frameAppend {
			stored, err = appendBatch(archive, payload, stored)
			if err != nil {
				return stored, false, err
			}
			continue
		}
		// Every other request carries the number of records that the client has sent.
		if parseCount(payload) != stored {
			return stored, false, fmt.Errorf("%w: the client reports %d records, but %d were received", ErrProtocol, parseCount(payload), stored)
		}
		if t == frameClose {
			return stored, true, nil
		}
		answer := appendCount(nil, frameDone, stored)
		if err := s.runCommand(archive, t, log); err != nil {
			if _, dropFailed := errors.AsType[*dropError](err); !dropFailed {
				return stored, false, err
			}
			// A failed drop is reported to the client, but does not end the connection.
			answer = appendFrame(nil, frameFault, encodeFault(err))
		}
		if err := writeWithoutDeadline(conn, answer); err != nil {
			return stored, false, err
		}
	}
}

// appendBatch appends the records of a batch to the archive. It takes the number of records stored so far, and returns the new
// number.
func appendBatch(archive raftstore.Archive, batch []byte, stored uint64) (uint64, error) {
	for len(batch) > 0 {
		record, rest, err := nextRecord(batch)
		if err != nil {
			return stored, err
		}
		if err := archive.Append(record); err != nil {
			return stored, err
		}
		stored++
		batch = rest
	}
	return stored, nil
}

// runCommand runs a sync, cut or drop request.
func (s *Server) runCommand(archive raftstore.Archive, t frameType, log *slog.Logger) error {
	switch t {
	case frameSync:
		return archive.Sync()
	case frameCut:
		return archive.Cut()
	case frameDrop:
		if err := archive.Drop(); err != nil {
			log.Warn("the archive could not be trimmed and will keep growing", "reason", err)
			return &dropError{ServerError{Text: err.Error()}}
		}
	}
	return nil
}

// sendRecords sends the records of an archive. It returns ErrBusy if the archive is being written.
func (s *Server) sendRecords(ctx context.Context, conn net.Conn, guest *httpserver.Guest, name Name) error {
	if s.isBeingWritten(name) {
		return ErrBusy
	}
	if !guest.Take(2 * maxBatch) { // memory for the batch, and for its copy in a frame
		return net.ErrClosed
	}

	var batch []byte
	var n uint64
	flush := func() error {
		if len(batch) == 0 {
			return nil
		}
		err := writeWithTimeout(conn, appendFrame(nil, frameBatch, batch))
		batch = batch[:0]
		return err
	}
	for record, err := range s.backend.Records(ctx, name) {
		// After a failure, first send the records that could be read.
		if err != nil {
			return errors.Join(flush(), err)
		}
		if len(record) == 0 || len(record) > MaxRecord {
			return errors.Join(flush(), ErrRecordSize)
		}
		batch = appendRecord(batch, record)
		n++
		if len(batch) < batchSize {
			continue
		}
		if err := flush(); err != nil {
			return err
		}
	}
	if err := flush(); err != nil {
		return err
	}
	return writeWithTimeout(conn, appendCount(nil, frameEnd, n))
}

// listNames lists the backend's archives, and charges the memory of the list to the connection.
func (s *Server) listNames(guest *httpserver.Guest) ([]Name, error) {
	s.listing.Lock()
	defer s.listing.Unlock()
	// Taking no memory only checks whether the connection was evicted while it waited for the lock.
	if !guest.Take(0) {
		return nil, net.ErrClosed
	}
	names, err := s.backend.List()
	if err == nil && !guest.Take(min(len(names), MaxList)*nameSize) {
		return nil, net.ErrClosed
	}
	return names, err
}

func (s *Server) sendNames(conn net.Conn, guest *httpserver.Guest) error {
	names, err := s.listNames(guest)
	if err != nil {
		return err
	}
	if len(names) > MaxList {
		return fmt.Errorf("archive/remote: more than %d archives; move old ones away", MaxList)
	}
	for rest := names; len(rest) > 0; {
		n := min(len(rest), maxNames)
		var payload []byte
		for _, name := range rest[:n] {
			payload = name.appendTo(payload)
		}
		if err := writeWithTimeout(conn, appendFrame(nil, frameNames, payload)); err != nil {
			return err
		}
		rest = rest[n:]
	}
	return writeWithTimeout(conn, appendCount(nil, frameEnd, uint64(len(names))))
}
