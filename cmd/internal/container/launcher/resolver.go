//go:build linux

package launcher

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os/exec"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/claviger/claviger/cmd/internal/container"
)

const (
	guestResolver  = "127.0.0.53:53" // systemd-resolved
	maxUDPAnswer   = 512             // every client accepts this size (RFC 1035, section 4.2.1)
	maxDNSMessage  = math.MaxUint16
	maxDNSForwards = 128 // over UDP at one time
	maxDNSClients  = 32  // over TCP at one time
	dnsTimeout     = 10 * time.Second
)

// redirectDNS leads port 53 to the resolver's real ports. As with Docker, a service can thus listen on port 53 of all its addresses.
const redirectDNS = `add table ip claviger
	add chain ip claviger dns { type nat hook output priority -100; }
	add rule ip claviger dns ip daddr %[1]s udp dport 53 dnat to %[2]s
	add rule ip claviger dns ip daddr %[1]s tcp dport 53 dnat to %[3]s`

// resolver is the DNS server of one container.
type resolver struct {
	zone     zone
	upstream string // gets the queries for other names; empty if the service has only internal networks
}

// startResolver answers in the network namespace of the calling thread, until the process ends. Its goroutines run on other threads,
// so they forward queries from the guest's namespace.
func (l *launch) startResolver() error {
	names, err := newZone(l.app, l.service)
	if err != nil {
		return err
	}
	r := &resolver{zone: names}
	if _, found := l.app.Uplink(l.service); found {
		r.upstream = guestResolver
	}
	udp, udpErr := net.ListenPacket("udp4", container.ResolverAddress+":0")
	tcp, tcpErr := net.Listen("tcp4", container.ResolverAddress+":0")
	if err := errors.Join(udpErr, tcpErr); err != nil {
		return err
	}
	output, err := exec.Command("nft", fmt.Sprintf(redirectDNS, container.ResolverAddress, udp.LocalAddr(), tcp.Addr())).CombinedOutput()
	if err != nil {
		return fmt.Errorf("nft: %w: %s", err, output)
	}
	go r.serveUDP(udp)
	go serveConnections(tcp, maxDNSClients, r.serveConnection)
	return nil
}

// serveUDP answers for the zone at once, so a host that withholds other answers cannot delay the lookup of a service.
func (r *resolver) serveUDP(socket net.PacketConn) {
	var forwards errgroup.Group
	forwards.SetLimit(maxDNSForwards)
	buffer := make([]byte, maxDNSMessage)
	for {
		size, client, err := socket.ReadFrom(buffer)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		query := bytes.Clone(buffer[:size])
		response, isForeign := r.zone.answer(query, maxUDPAnswer)
		// If the limit is reached or a write fails, the client repeats its query.
		if isForeign {
			forwards.TryGo(func() error {
				_, err := socket.WriteTo(r.forward("udp", query, response), client)
				return err
			})
		} else if response != nil {
			_, _ = socket.WriteTo(response, client)
		}
	}
}

func (r *resolver) serveConnection(conn net.Conn) error {
	defer conn.Close()
	for {
		query, err := readDNS(conn)
		if err != nil {
			return err
		}
		response, isForeign := r.zone.answer(query, maxDNSMessage)
		if response == nil {
			return nil
		}
		if isForeign {
			response = r.forward("tcp", query, response)
		}
		if err := writeDNS(conn, response); err != nil {
			return err
		}
	}
}

// forward returns the upstream server's response without parsing it, or else failure.
func (r *resolver) forward(network string, query, failure []byte) []byte {
	if r.upstream == "" {
		return failure
	}
	conn, err := net.DialTimeout(network, r.upstream, dnsTimeout)
	if err != nil {
		return failure
	}
	defer conn.Close()
	if writeDNS(conn, query) != nil {
		return failure
	}
	response, err := readDNS(conn)
	if err != nil {
		return failure
	}
	return response
}

// writeDNS sends one message. Over TCP, its length comes first (RFC 1035, section 4.2.2).
func writeDNS(conn net.Conn, message []byte) error {
	if err := conn.SetWriteDeadline(time.Now().Add(dnsTimeout)); err != nil {
		return err
	}
	if _, isUDP := conn.(*net.UDPConn); !isUDP {
		message = append(binary.BigEndian.AppendUint16(nil, uint16(len(message))), message...)
	}
	_, err := conn.Write(message)
	return err
}

func readDNS(conn net.Conn) ([]byte, error) {
	if err := conn.SetReadDeadline(time.Now().Add(dnsTimeout)); err != nil {
		return nil, err
	}
	if _, isUDP := conn.(*net.UDPConn); isUDP {
		message := make([]byte, maxDNSMessage)
		size, err := conn.Read(message)
		return message[:size], err
	}
	var size uint16
	if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	message := make([]byte, size)
	_, err := io.ReadFull(conn, message)
	return message, err
}
