//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/vishvananda/netlink"

	"github.com/claviger/claviger/internal/durable"
)

// resolverFile is the target of the link /etc/resolv.conf.
const resolverFile = "/run/resolv.conf"

// runNetwork keeps a DHCP lease on each Ethernet card. It never returns, so the network stays up while the daemon shuts
// down. It calls onLease whenever a card has obtained or renewed a lease.
func runNetwork(onLease func()) {
	// Block until the kernel's random generator is ready. The DHCP library only polls it, and on a processor without RDRAND
	// the kernel gathers no entropy until a caller blocks.
	rand.Text()
	var throttle errorThrottle
	throttle.report(netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}))
	dns := &resolver{file: resolverFile, byCard: map[int][]net.IP{}}
	known := map[int]bool{} // by interface index
	for {
		links, err := netlink.LinkList()
		for _, link := range links {
			if attrs := link.Attrs(); attrs.EncapType == "ether" && !known[attrs.Index] {
				known[attrs.Index] = true
				go keepLease(context.Background(), attrs.Name, ethernetCard{link, dns}, onLease)
			}
		}
		if err == nil && len(known) == 0 {
			err = errors.New("no network card: the image has drivers for virtio, gVNIC, ENA and Hyper-V")
		}
		throttle.report(err)
		time.Sleep(pollInterval)
	}
}

type ethernetCard struct {
	link     netlink.Link
	resolver *resolver
}

var leaseOptions = dhcpv4.WithRequestedOptions(dhcpv4.OptionClasslessStaticRoute, dhcpv4.OptionInterfaceMTU)

func (c ethernetCard) requestLease(ctx context.Context, old *nclient4.Lease) (*nclient4.Lease, error) {
	if err := netlink.LinkSetUp(c.link); err != nil {
		return nil, err
	}
	if old != nil {
		if lease, err := renewByUnicast(ctx, old, nclient4.ClientPort, nclient4.ServerPort); err == nil {
			return lease, nil
		}
	}
	// This client receives a copy of every packet on the card, so it is kept open only for this exchange.
	client, err := nclient4.New(c.link.Attrs().Name, nclient4.WithTimeout(time.Second), nclient4.WithRetry(4))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	if old != nil {
		// Broadcast the renewal. If nobody responds, ask any server for a new lease.
		if lease, err := client.Renew(ctx, old, leaseOptions); !errors.Is(err, nclient4.ErrNoResponse) {
			return lease, err
		}
	}
	return client.Request(ctx, leaseOptions)
}

// renewByUnicast sends a renewal from the leased address to the server that granted the lease. RFC 2131, section 4.4.5,
// requires this attempt before a broadcast.
func renewByUnicast(ctx context.Context, old *nclient4.Lease, clientPort, serverPort int) (*nclient4.Lease, error) {
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: old.ACK.YourIPAddr, Port: clientPort})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	server := &net.UDPAddr{IP: old.ACK.ServerIdentifier(), Port: serverPort}
	client, err := nclient4.NewWithConn(conn, old.ACK.ClientHWAddr,
		nclient4.WithServerAddr(server), nclient4.WithTimeout(time.Second), nclient4.WithRetry(2))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Renew(ctx, old, leaseOptions)
}

func (c ethernetCard) configure(s *leaseSettings) error {
	// Remove the old addresses. The kernel removes a card's routes together with its last address.
	addresses, err := netlink.AddrList(c.link, netlink.FAMILY_V4)
	for _, address := range addresses {
		err = errors.Join(err, netlink.AddrDel(c.link, &address))
	}
	if err != nil || s == nil {
		return errors.Join(err, c.resolver.setServers(c.link.Attrs().Index, nil))
	}

	if s.mtu != 0 {
		if err := netlink.LinkSetMTU(c.link, s.mtu); err != nil {
			log.Printf("%s refuses the MTU %d: %v", c.link.Attrs().Name, s.mtu, err)
		}
	}
	if err := netlink.AddrAdd(c.link, &netlink.Addr{IPNet: &s.address}); err != nil {
		return err
	}
	for _, r := range s.routes {
		// The interface index is the metric, so the first card's routes are preferred.
		index := c.link.Attrs().Index
		route := &netlink.Route{LinkIndex: index, Priority: index, Dst: r.Dest, Scope: netlink.SCOPE_LINK}
		if !r.Router.IsUnspecified() {
			route.Gw = r.Router
			route.Scope = netlink.SCOPE_UNIVERSE
			// Google Cloud assigns a /32, so its router is on the link but outside of the subnet.
			route.Flags = int(netlink.FLAG_ONLINK)
		}
		if err := netlink.RouteReplace(route); err != nil {
			log.Printf("%s refuses the %v: %v", c.link.Attrs().Name, r, err)
		}
	}
	return c.resolver.setServers(c.link.Attrs().Index, s.nameServers)
}

// resolver writes the name servers of all cards to resolv.conf. As with routes, those of the first card take precedence.
type resolver struct {
	file   string
	mu     sync.Mutex
	byCard map[int][]net.IP
}

func (r *resolver) setServers(card int, servers []net.IP) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.byCard[card] = servers
	var text []byte
	for _, card := range slices.Sorted(maps.Keys(r.byCard)) {
		text = append(text, resolverText(r.byCard[card])...)
	}
	return durable.Replace(r.file, text, 0o644)
}

func resolverText(servers []net.IP) (text []byte) {
	for _, server := range servers {
		text = fmt.Appendf(text, "nameserver %s\n", server)
	}
	return text
}
