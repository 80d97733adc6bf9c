package aws

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os/exec"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

// host is a network namespace with one address on its loopback device.
type host struct {
	address netip.Addr
	calls   chan func() // run on the thread that is in the namespace
	relay   net.Listener
}

// setUpHost diverts the connections to all other instances to port 1, where the relay listens.
const setUpHost = `PATH=$PATH:/usr/sbin
ip link set lo up
ip address add "$0/32" dev lo
ip route add local 198.51.100.0/24 dev lo
nft "add table ip relay; add chain ip relay output { type nat hook output priority -100; }"
nft "add rule ip relay output ip daddr 198.51.100.0/24 ip daddr != $0 ip protocol tcp dnat to 127.0.0.1:1"`

func newHost(t *testing.T, address netip.Addr) *host {
	h := &host{address: address, calls: make(chan func())}
	go func() {
		runtime.LockOSThread() // never unlocked, so that no other goroutine gets this thread
		for call := range h.calls {
			call()
		}
	}()
	must(t, h.runInside(func() error { return unix.Unshare(unix.CLONE_NEWNET) }))
	must(t, h.runInside(func() error {
		output, err := exec.Command("sh", "-ec", setUpHost, address.String()).CombinedOutput()
		if err != nil {
			return fmt.Errorf("set up the network of %s: %w\n%s", address, err, output)
		}
		return nil
	}))
	h.relay = h.listenTCP(t, "127.0.0.1:1")
	return h
}

// runInside calls a function whose sockets and child processes belong to the host.
func (h *host) runInside(call func() error) error {
	result := make(chan error)
	h.calls <- func() { result <- call() }
	return <-result
}

func (h *host) listenTCP(t *testing.T, address string) (listener net.Listener) {
	must(t, h.runInside(func() (err error) {
		listener, err = net.Listen("tcp4", address)
		return err
	}))
	t.Cleanup(func() { listener.Close() })
	return listener
}

// relayConnections passes each outgoing connection to the host that route returns. It resets the connection if that is nil.
func (h *host) relayConnections(route func(from netip.Addr, to netip.AddrPort) *host) {
	for {
		conn, err := h.relay.Accept()
		if err != nil {
			return
		}
		go func() {
			client := conn.(*net.TCPConn)
			defer client.Close()
			if err := h.relayConnection(client, route); err != nil {
				client.SetLinger(0)
			}
		}()
	}
}

func (h *host) relayConnection(client *net.TCPConn, route func(netip.Addr, netip.AddrPort) *host) error {
	to, err := readOriginalDestination(client)
	if err != nil {
		return err
	}
	target := route(h.address, to)
	if target == nil {
		return unix.EHOSTUNREACH
	}
	var server *net.TCPConn
	err = target.runInside(func() (err error) {
		server, err = net.DialTCP("tcp4", nil, net.TCPAddrFromAddrPort(to))
		return err
	})
	if err != nil {
		return err
	}
	defer server.Close()
	var directions sync.WaitGroup
	for from, to := range map[*net.TCPConn]*net.TCPConn{client: server, server: client} {
		directions.Go(func() {
			io.Copy(to, from)
			to.CloseWrite()
		})
	}
	directions.Wait()
	return nil
}

func readOriginalDestination(conn *net.TCPConn) (netip.AddrPort, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return netip.AddrPort{}, err
	}
	var option *unix.IPv6Mreq // only as a buffer for a struct sockaddr_in
	controlErr := raw.Control(func(fd uintptr) { option, err = unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, unix.SO_ORIGINAL_DST) })
	if err := errors.Join(controlErr, err); err != nil {
		return netip.AddrPort{}, err
	}
	port, address := option.Multiaddr[2:4], option.Multiaddr[4:8]
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(address)), binary.BigEndian.Uint16(port)), nil
}
