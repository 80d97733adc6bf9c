//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"reflect"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"

	"github.com/claviger/claviger/internal/pause"
)

const (
	minLeaseTime = 20 * time.Second
	leaseRetry   = 5 * time.Second
	// maxMTU is the largest packet that an internet gateway forwards. EC2 offers an MTU of 9001, but its firewall drops the
	// ICMP message that reports a packet as too large.
	maxMTU = 1500
	// minMTU is the smallest MTU that the init accepts from a server.
	minMTU = 576
)

// leaseSettings are the only values that the init accepts from DHCP. They are all numeric, so no text from the server
// reaches a file or the console.
type leaseSettings struct {
	address     net.IPNet
	routes      []*dhcpv4.Route
	nameServers []net.IP
	mtu         int // 0 leaves the card's MTU unchanged
}

type networkCard interface {
	// requestLease renews a lease, or gets a new one if old is nil.
	requestLease(ctx context.Context, old *nclient4.Lease) (*nclient4.Lease, error)
	// configure replaces the card's settings. With nil, it removes the card's address.
	configure(*leaseSettings) error
}

func parseSettings(ack *dhcpv4.DHCPv4) (*leaseSettings, error) {
	s := &leaseSettings{
		address:     net.IPNet{IP: ack.YourIPAddr.To4(), Mask: ack.SubnetMask()},
		routes:      ack.ClasslessStaticRoute(),
		nameServers: ack.DNS(),
	}
	if s.address.Mask == nil {
		s.address.Mask = s.address.IP.DefaultMask()
	}
	prefixLength, _ := s.address.Mask.Size()
	isUnicast := s.address.IP.IsGlobalUnicast() || s.address.IP.IsLinkLocalUnicast()
	if prefixLength == 0 || !isUnicast {
		return nil, fmt.Errorf("the server offers the unusable address %v", &s.address)
	}

	// Clear the host bits of each destination. RFC 3442 requires this, and Linux refuses a route that has them set.
	for _, r := range s.routes {
		r.Dest.IP = r.Dest.IP.Mask(r.Dest.Mask)
	}
	// The router option applies only if there are no classless routes (RFC 3442).
	if routers := ack.Router(); len(s.routes) == 0 && len(routers) > 0 {
		everywhere := &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}
		s.routes = []*dhcpv4.Route{{Dest: everywhere, Router: routers[0]}}
	}
	if mtu, err := dhcpv4.GetUint16(dhcpv4.OptionInterfaceMTU, ack.Options); err == nil && mtu >= minMTU {
		s.mtu = min(int(mtu), maxMTU)
	}
	return s, nil
}

// leaseKeeper holds the lease of one card.
type leaseKeeper struct {
	name    string
	card    networkCard
	lease   *nclient4.Lease // nil without an address
	applied *leaseSettings
	expires time.Time
}

// keepLease obtains a lease and renews it after half of its time, until ctx ends. If the lease expires, it removes the
// address and keeps asking for a new one. It calls onLease after each successful request.
func keepLease(ctx context.Context, name string, card networkCard, onLease func()) {
	k := &leaseKeeper{name: name, card: card}
	var throttle errorThrottle
	for wait := time.Duration(0); pause.For(ctx, wait) == nil; {
		err := k.renew(ctx)
		if _, refused := errors.AsType[*nclient4.ErrNak](err); refused {
			err = errors.New("the server rejected the request")
			k.expires = time.Now() // a rejection ends the lease at once
		}

		wait = leaseRetry
		switch {
		case err == nil:
			onLease()
			wait = time.Until(k.expires) / 2
		case k.lease == nil:
			err = fmt.Errorf("%s has no address from DHCP, retrying: %w", name, err)
		case time.Now().Before(k.expires):
			wait = min(wait, time.Until(k.expires))
			err = fmt.Errorf("%s cannot renew its lease of %v, retrying: %w", name, k.applied.address.IP, err)
		default:
			err = fmt.Errorf("the lease of %v has expired, so %s has no address, retrying: %w", k.applied.address.IP, name, err)
			err = errors.Join(err, card.configure(nil))
			k.forgetLease()
		}
		throttle.report(err)
	}
}

func (k *leaseKeeper) forgetLease() {
	k.lease = nil
	k.applied = nil
}

// renew renews the lease or obtains a new one, and configures the card if the settings have changed.
func (k *leaseKeeper) renew(ctx context.Context) error {
	// The DHCP library's own timeout is not enough, because unrelated packets keep it from expiring.
	limit := time.Minute
	if k.lease != nil { // stop when the lease expires, because the address may then belong to another machine
		limit = min(limit, time.Until(k.expires))
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	asked := time.Now()
	lease, err := k.card.requestLease(ctx, k.lease)
	if err != nil {
		return err
	}
	s, err := parseSettings(lease.ACK)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(s, k.applied) {
		if err := k.card.configure(s); err != nil {
			k.forgetLease()
			return err
		}
		log.Printf("%s has the address %v", k.name, &s.address)
	}
	k.lease = lease
	k.applied = s
	const defaultLeaseTime = time.Hour // if the server names none
	k.expires = asked.Add(max(lease.ACK.IPAddressLeaseTime(defaultLeaseTime), minLeaseTime))
	return nil
}
