package main

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/claviger/claviger/cmd/internal/daemon"
)

type queuedListener struct {
	net.Listener
	conns []net.Conn
}

func (l *queuedListener) Accept() (conn net.Conn, err error) {
	if len(l.conns) == 0 {
		return nil, net.ErrClosed
	}
	conn, l.conns = l.conns[0], l.conns[1:]
	return conn, nil
}

type connFrom struct {
	net.Conn
	ip string
}

func (c connFrom) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.ip), Port: 1} }

func TestUnlistedClientsAreRefused(t *testing.T) {
	t.Parallel()
	networks, err := parseClients([]string{"192.0.2.5", "2001:db8::/64"})
	if err != nil {
		t.Fatal(err)
	}
	for ip, client := range map[string]bool{"192.0.2.5": true, "::ffff:192.0.2.5": true, "2001:db8::9": true, "192.0.2.6": false, "2001:db8:1::9": false} {
		near, far := net.Pipe()
		_, err := restrictClients(&queuedListener{conns: []net.Conn{connFrom{near, ip}}}, networks, slog.New(slog.DiscardHandler)).Accept()
		if (err == nil) != client {
			t.Fatalf("accept a client at %s: %v, want success: %t", ip, err, client)
		}
		if !client {
			if _, err := far.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("%s stays connected: %v", ip, err)
			}
		}
	}
	for _, bad := range [][]string{{}, {""}, {"node-a"}, {"192.0.2.5:7000"}} {
		if _, err := parseClients(bad); !errors.Is(err, daemon.ErrConfig) {
			t.Errorf("parseClients(%q): %v, want ErrConfig", bad, err)
		}
	}
}
