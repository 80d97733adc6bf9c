//go:build linux

package main

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"

	"github.com/claviger/claviger/internal/pause"
)

// newACK returns a DHCPACK that leases an address for 100 seconds.
func newACK(address string, options map[uint8][]byte) *dhcpv4.DHCPv4 {
	ack := &dhcpv4.DHCPv4{YourIPAddr: net.ParseIP(address), Options: dhcpv4.Options{1: {255, 255, 255, 0}, 51: {0, 0, 0, 100}}}
	for code, value := range options {
		ack.Options[code] = value
	}
	return ack
}

func TestSettingsOfALease(t *testing.T) {
	type options = map[uint8][]byte
	for want, ack := range map[string]*dhcpv4.DHCPv4{
		// Google's: a /32, classless routes and an MTU.
		`10.128.0.2/32 [route to 10.128.0.1/32 via 0.0.0.0 route to 0.0.0.0/0 via 10.128.0.1] "nameserver 10.128.0.1\n" 1460`: newACK("10.128.0.2", options{
			1: {255, 255, 255, 255}, 3: {10, 9, 9, 9}, 6: {10, 128, 0, 1}, 26: {5, 180}, 121: {32, 10, 128, 0, 1, 0, 0, 0, 0, 0, 10, 128, 0, 1}}),
		`10.0.0.2/24 [route to 0.0.0.0/0 via 10.0.0.1] "" 0`: newACK("10.0.0.2", options{3: {10, 0, 0, 1, 10, 0, 0, 9}}),
		// Text, and options of a wrong size.
		`10.0.0.3/24 [] "" 0`: newACK("10.0.0.3", options{6: []byte("1\noptions"), 12: []byte("a\nb"), 15: []byte("x\n"), 26: {0, 1}, 121: {40, 1}}),
	} {
		s, err := parseSettings(ack)
		failOnError(t, err)
		if got := fmt.Sprintf("%v %v %q %d", &s.address, s.routes, resolverText(s.nameServers), s.mtu); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
	for _, ack := range []*dhcpv4.DHCPv4{newACK("0.0.0.0", nil), newACK("127.0.0.1", nil), newACK("224.0.0.1", nil),
		newACK("10.0.0.2", options{1: {255, 0, 255, 0}})} {
		_, err := parseSettings(ack)
		wantError(t, err, "unusable address")
	}
}

// fakeCard is a network card whose DHCP replies depend on the elapsed time. It records each change of address.
type fakeCard struct {
	begin   time.Time
	answer  func(second int) (*dhcpv4.DHCPv4, error)
	changes []string
}

func (c *fakeCard) elapsedSeconds() int { return int(time.Since(c.begin).Seconds()) }

func (c *fakeCard) requestLease(context.Context, *nclient4.Lease) (*nclient4.Lease, error) {
	ack, err := c.answer(c.elapsedSeconds())
	return &nclient4.Lease{ACK: ack}, err
}

func (c *fakeCard) configure(s *leaseSettings) error {
	address := "none"
	if s != nil {
		address = s.address.IP.String()
	}
	c.changes = append(c.changes, fmt.Sprint(c.elapsedSeconds(), " ", address))
	return nil
}

// silentCard gets one lease. Its later requests time out, as slowly as those of the real client.
type silentCard struct {
	fakeCard
	silence time.Duration
}

func (c *silentCard) requestLease(ctx context.Context, _ *nclient4.Lease) (*nclient4.Lease, error) {
	if c.elapsedSeconds() == 0 {
		return &nclient4.Lease{ACK: newACK("10.0.0.2", nil)}, nil
	}
	_ = pause.For(ctx, c.silence)
	return nil, nclient4.ErrNoResponse
}

func TestAddressEndsWithItsLeaseWhileTheServerIsSilent(t *testing.T) {
	captureConsole(t)
	for _, silence := range []time.Duration{30 * time.Second, 48 * time.Second} { // the lease expires during a request, or between two
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 300*time.Second)
			defer cancel()
			card := &silentCard{fakeCard{begin: time.Now()}, silence}
			keepLease(ctx, "eth0", card, func() {})
			if !slices.Equal(card.changes, []string{"0 10.0.0.2", "100 none"}) {
				t.Errorf("requests of %v: changes %q; want the address removed at second 100", silence, card.changes)
			}
		})
	}
}

func TestLeaseLifecycle(t *testing.T) {
	refusal := &nclient4.ErrNak{Nak: newACK("0.0.0.0", map[uint8][]byte{56: []byte("text of the server")})}
	for name, c := range map[string]struct {
		from, to int // in these seconds, the server fails
		failure  error
		changes  []string
		line     string
	}{
		"renewed":    {changes: []string{"0 10.0.0.2"}, line: "eth0 has the address 10.0.0.2/24"},
		"no DHCP":    {0, 300, nclient4.ErrNoResponse, []string{"300 10.0.0.2"}, "eth0 has no address from DHCP, retrying"},
		"short gap":  {10, 90, nclient4.ErrNoResponse, []string{"0 10.0.0.2"}, "eth0 cannot renew its lease of 10.0.0.2"},
		"lease ends": {10, 200, nclient4.ErrNoResponse, []string{"0 10.0.0.2", "100 none", "200 10.0.0.2"}, "the lease of 10.0.0.2 has expired"},
		"refused":    {10, 60, refusal, []string{"0 10.0.0.2", "50 none", "60 10.0.0.2"}, "the server rejected"},
		"moved":      {100, 9999, nil, []string{"0 10.0.0.2", "100 10.0.0.3"}, "eth0 has the address 10.0.0.3/24"},
	} {
		t.Run(name, func(t *testing.T) {
			console := captureConsole(t)
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 1001*time.Second)
				defer cancel()
				card := &fakeCard{begin: time.Now(), answer: func(second int) (*dhcpv4.DHCPv4, error) {
					if c.from <= second && second < c.to {
						return newACK("10.0.0.3", nil), c.failure
					}
					return newACK("10.0.0.2", nil), nil
				}}
				online := false
				keepLease(ctx, "eth0", card, func() { online = true })
				if !slices.Equal(card.changes, c.changes) || !online {
					t.Errorf("changes %q, online %v; want %q and true", card.changes, online, c.changes)
				}
			})
			wantLine(t, console, c.line)
			if strings.Contains(console.String(), "text of the server") {
				t.Errorf("the console repeats text from the DHCP server:\n%s", console)
			}
		})
	}
}
