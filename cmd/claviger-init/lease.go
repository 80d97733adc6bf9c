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
	shortestLease = 20 * time.Second
	leaseRetry    = 5 * time.Second
	// maxMTU is what an internet gateway forwards. EC2 offers 9001, and its firewall drops the ICMP message about a larger packet.
	maxMTU = 1500
)

// settings are all that the init takes from DHCP. They are numbers: no text of the server reaches a file or the console.
type settings struct {
	address     net.IPNet
	routes      []*dhcpv4.Route
	nameServers []net.IP
	mtu         int // 0 leaves it as it is
}

type networkCard interface {
	// request renews a lease, or gets a new one if old is nil.
	request(ctx context.Context, old *nclient4.Lease) (*nclient4.Lease, error)
	// configure replaces the card's settings. nil takes its address away.
	configure(*settings) error
}

func parseSettings(ack *dhcpv4.DHCPv4) (*settings, error) {
	s := &settings{address: net.IPNet{IP: ack.YourIPAddr.To4(), Mask: ack.SubnetMask()}, routes: ack.ClasslessStaticRoute(), nameServers: ack.DNS()}
	if s.address.Mask == nil {
		s.address.Mask = s.address.IP.DefaultMask()
	}
	if ones, _ := s.address.Mask.Size(); ones == 0 || (!s.address.IP.IsGlobalUnicast() && !s.address.IP.IsLinkLocalUnicast()) {
		return nil, fmt.Errorf("the server offers the unusable address %v", &s.address)
	}
	for _, r := range s.routes { // RFC 3442 demands this, and Linux refuses other routes
		r.Dest.IP = r.Dest.IP.Mask(r.Dest.Mask)
	}
	// RFC 3442: classless routes replace the router.
	if routers := ack.Router(); len(s.routes) == 0 && len(routers) > 0 {
		s.routes = []*dhcpv4.Route{{Dest: &net.IPNet{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}, Router: routers[0]}}
	}
	if mtu, err := dhcpv4.GetUint16(dhcpv4.OptionInterfaceMTU, ack.Options); err == nil && mtu >= 576 {
		s.mtu = min(int(mtu), maxMTU)
	}
	return s, nil
}

// leaseKeeper holds the lease of one card.
type leaseKeeper struct {
	name    string
	card    networkCard
	lease   *nclient4.Lease // nil without an address
	applied *settings
	ends    time.Time
}

// keepLease renews a lease after half of its time. It gives the address up when the lease ends, and never stops asking.
func keepLease(ctx context.Context, name string, card networkCard, online func()) {
	k := &leaseKeeper{name: name, card: card}
	var problem lastProblem
	for wait := time.Duration(0); pause.For(ctx, wait) == nil; {
		err := k.renew(ctx)
		if _, refused := errors.AsType[*nclient4.ErrNak](err); refused {
			err, k.ends = errors.New("the server rejected the request"), time.Now()
		}
		switch wait = leaseRetry; {
		case err == nil:
			online()
			wait = time.Until(k.ends) / 2
		case k.lease == nil:
			err = fmt.Errorf("%s has no address from DHCP, retrying: %w", name, err)
		case time.Now().Before(k.ends):
			wait = min(wait, time.Until(k.ends))
			err = fmt.Errorf("%s cannot renew its lease of %v, retrying: %w", name, k.applied.address.IP, err)
		default:
			err = errors.Join(fmt.Errorf("the lease of %v has expired, so %s has no address, retrying: %w", k.applied.address.IP, name, err), card.configure(nil))
			k.lease, k.applied = nil, nil
		}
		problem.report(err)
	}
}

func (k *leaseKeeper) renew(ctx context.Context) error {
	// Packets for other purposes keep the library's own timer from running out.
	limit := time.Minute
	if k.lease != nil { // after the lease, the address may belong to another machine
		limit = min(limit, time.Until(k.ends))
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	asked := time.Now()
	lease, err := k.card.request(ctx, k.lease)
	if err != nil {
		return err
	}
	s, err := parseSettings(lease.ACK)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(s, k.applied) {
		if err := k.card.configure(s); err != nil {
			k.lease, k.applied = nil, nil
			return err
		}
		log.Printf("%s has the address %v", k.name, &s.address)
	}
	k.lease, k.applied, k.ends = lease, s, asked.Add(max(lease.ACK.IPAddressLeaseTime(time.Hour), shortestLease))
	return nil
}
