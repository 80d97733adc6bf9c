package remote

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/raftstore"
	"github.com/claviger/claviger/raftstore/archive/file"
)

// pausingConn is a client's connection that stands still once, in the middle of a write or before a read.
type pausingConn struct {
	net.Conn
	write, read *atomic.Int64 // each a time.Duration
}

func (c pausingConn) Read(p []byte) (int, error) {
	time.Sleep(time.Duration(c.read.Swap(0)))
	return c.Conn.Read(p)
}

func (c pausingConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p[:1])
	if err != nil {
		return n, err
	}
	time.Sleep(time.Duration(c.write.Swap(0)))
	n, err = c.Conn.Write(p[1:])
	return n + 1, err
}

// stallingDisk waits in its next Sync.
type stallingDisk struct {
	raftstore.Archive
	stall *atomic.Int64
}

func (d stallingDisk) Sync() error {
	time.Sleep(time.Duration(d.stall.Swap(0)))
	return d.Archive.Sync()
}

// standaloneStub is a machine without state, and a dialer without peers.
type standaloneStub struct{ raftstore.Dialer }

func (standaloneStub) Apply(uint64, []byte) any       { return nil }
func (standaloneStub) Snapshot() (io.WriterTo, error) { return nil, errors.ErrUnsupported }
func (standaloneStub) Restore(io.Reader) error        { return errors.ErrUnsupported }

// pauses holds the next delay of the server's disk, and of the client's write and read.
type pauses struct{ disk, write, read atomic.Int64 }

// startStoreAndServer starts a server, and a cluster of one store that writes there.
func startStoreAndServer(t *testing.T, p *pauses) *raftstore.Store {
	l, id := pipeListener{conns: make(chan net.Conn)}, raftstore.ServerID{1}
	server := NewServer(Directory{Root: t.TempDir(), Make: func(root string, id raftstore.ServerID) (raftstore.Archive, error) {
		a, err := file.Create(root, id)
		return stallingDisk{a, &p.disk}, err
	}}, nil)
	served := make(chan error)
	go func() { served <- server.Serve(t.Context(), l) }()
	t.Cleanup(func() { <-served })
	archive, err := Create(t.Context(), "server", Name{Attempt: 1, Server: id}, Options{Dial: func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := l.dial(ctx, address)
		return pausingConn{conn, &p.write, &p.read}, err
	}})
	key, keyErr := secret.Random(raftstore.ArchiveKeySize)
	if err := errors.Join(err, keyErr); err != nil {
		t.Fatal(err)
	}
	s, err := raftstore.Open(raftstore.Config{ID: id, Address: "a", ClusterID: [32]byte{1}, Machine: standaloneStub{}, Dialer: standaloneStub{}, Archive: archive, ArchiveKey: key})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Genesis(); err != nil {
		t.Fatal(err)
	}
	<-s.LeaderChanges()
	synctest.Wait()
	return s
}

// A write stalls for two minutes: on the server's disk, in the middle of a frame, or before the reply is read. The store reports a
// hanging disk meanwhile, and then completes the proposal.
func TestPauseDoesNotStopTheStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pauses
		s := startStoreAndServer(t, &p)
		defer s.Shutdown()
		for place, pause := range map[string]*atomic.Int64{"the disk": &p.disk, "half a frame": &p.write, "the answer": &p.read} {
			pause.Store(int64(2 * time.Minute))
			done := make(chan error, 1)
			go func() { _, _, err := s.Propose(t.Context(), []byte("entry")); done <- err }()
			time.Sleep(time.Minute)
			hung := s.DiskHangs()
			if err := <-done; err != nil || !hung || s.DiskHangs() {
				t.Fatalf("a pause at %s: %v; the disk hung: %t, and hangs: %t", place, err, hung, s.DiskHangs())
			}
		}
	})
}

// Operators must be able to stop a node, for example for a recovery, even if its archive server hangs.
func TestSilentServerDoesNotBlockShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p pauses
		s := startStoreAndServer(t, &p)
		p.disk.Store(int64(time.Hour))
		go s.Propose(t.Context(), []byte("entry"))
		time.Sleep(time.Minute)
		began := time.Now()
		if err := s.Shutdown(); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) > (Options{}).timeout() {
			t.Errorf("Shutdown returned after %v with %v, want ErrDeadlineExceeded within the default timeout", time.Since(began), err)
		}
	})
}
