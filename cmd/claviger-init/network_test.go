//go:build linux

package main

import (
	"encoding/binary"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
)

func TestMTUFitsThroughAnInternetGateway(t *testing.T) {
	s, err := parseSettings(newACK("10.0.0.2", map[uint8][]byte{26: binary.BigEndian.AppendUint16(nil, 9001)}))
	if err != nil || s.mtu != 1500 {
		t.Errorf("settings for an MTU of 9001: %+v, %v; want an MTU of 1500", s, err)
	}
}

func TestFirstCardsNameServersComeFirst(t *testing.T) {
	r := &resolver{file: filepath.Join(t.TempDir(), "resolv.conf"), byCard: map[int][]net.IP{}}
	want := func(text string) {
		t.Helper()
		if raw, _ := os.ReadFile(r.file); string(raw) != text {
			t.Errorf("got %q, want %q", raw, text)
		}
	}
	failOnError(t, errors.Join(r.setServers(2, []net.IP{{192, 0, 2, 2}}), r.setServers(3, []net.IP{{192, 0, 2, 3}})))
	want("nameserver 192.0.2.2\nnameserver 192.0.2.3\n")
	failOnError(t, r.setServers(2, nil))
	want("nameserver 192.0.2.3\n")
}

func TestRenewalGoesToTheLeasesServer(t *testing.T) {
	loopback := net.IP{127, 0, 0, 1}
	fromServer := []dhcpv4.Modifier{dhcpv4.WithMessageType(dhcpv4.MessageTypeAck), dhcpv4.WithYourIP(loopback), dhcpv4.WithOption(dhcpv4.OptServerIdentifier(loopback))}
	server := serveUDP(t, func(raw []byte) []byte {
		request, err := dhcpv4.FromBytes(raw)
		if err != nil || !request.ClientIPAddr.Equal(loopback) || request.IsBroadcast() {
			return nil
		}
		reply, _ := dhcpv4.NewReplyFromRequest(request, fromServer...)
		return reply.ToBytes()
	})
	ack, err := dhcpv4.New(append(fromServer, dhcpv4.WithHwAddr(net.HardwareAddr{2, 0, 0, 0, 0, 1}))...)
	failOnError(t, err)
	ack.OpCode = dhcpv4.OpcodeBootReply
	if lease, err := renewByUnicast(t.Context(), &nclient4.Lease{Offer: ack, ACK: ack}, 0, server.Port); err != nil || lease.ACK == ack {
		t.Errorf("renewByUnicast = %v, %v; want a new acknowledgement", lease, err)
	}
}

func TestClasslessRouteIsMasked(t *testing.T) {
	s, err := parseSettings(newACK("10.0.0.2", map[uint8][]byte{121: {20, 10, 1, 17, 10, 0, 0, 1}}))
	failOnError(t, err)
	if len(s.routes) != 1 || s.routes[0].Dest.String() != "10.1.16.0/20" {
		t.Errorf("got %v, want a route to 10.1.16.0/20", s.routes)
	}
}
