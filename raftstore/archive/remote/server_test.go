package remote

import (
	"context"
	"net"
	"testing"
	"testing/synctest"

	"github.com/claviger/claviger/raftstore"
)

func TestWritersAreBounded(t *testing.T) {
	s := NewServer(nil, nil)
	name := func(i int) Name { return Name{Attempt: uint16(i + 1), Server: raftstore.ServerID{1}} }
	for i := range maxWriters {
		if err := s.reserveName(name(i)); err != nil {
			t.Fatal(err)
		}
	}
	if s.reserveName(name(maxWriters)) == nil {
		t.Error("one more writer is taken")
	}
	s.releaseName(name(0))
	if err := s.reserveName(name(maxWriters)); err != nil {
		t.Errorf("a free place: %v", err)
	}
}

// pipeListener accepts the connections that its dial makes.
type pipeListener struct {
	net.Listener
	conns chan net.Conn
}

func (l pipeListener) Accept() (net.Conn, error) {
	if c, open := <-l.conns; open {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error {
	close(l.conns)
	return nil
}

func (l pipeListener) dial(context.Context, string) (net.Conn, error) {
	client, server := net.Pipe()
	l.conns <- server
	return client, nil
}

// Clients ask to create an archive that exists, and stay connected after the refusal. A recovery can still list the archives.
func TestRefusedWritersDoNotBlockReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := pipeListener{conns: make(chan net.Conn)}
		go NewServer(&memory{}, nil).Serve(t.Context(), l)
		taken := Name{Attempt: 1, Server: raftstore.ServerID{0xee}}
		for range maxWriters + 2*maxOtherConns {
			c, _ := l.dial(t.Context(), "")
			defer c.Close()
			if _, err := c.Write(appendFrame(nil, frameCreate, encodeHello(&taken))); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		if names, err := List(t.Context(), "", Options{Dial: l.dial}); err != nil || len(names) != 1 {
			t.Errorf("%d names, %v; want one name", len(names), err)
		}
	})
}
