//go:build linux

package launcher

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/container"
)

// createNetwork creates the service's network namespace as the file netns of the bundle, and connects it to its bridges.
func (l *launch) createNetwork() error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so no other goroutine runs in the new namespace
		result <- l.createNetworkOnThisThread()
	}()
	return <-result
}

func (l *launch) createNetworkOnThisThread() error {
	// This handle stays in the guest's namespace, while netlink's functions follow the thread.
	guest, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer guest.Close()
	if err := enterNewNamespace(l.inBundle("netns")); err != nil {
		return err
	}
	if err := l.startAgentRelay(); err != nil {
		return fmt.Errorf("the agent's port: %w", err)
	}
	if len(l.service.Networks) == 0 {
		return nil
	}
	if err := l.startResolver(); err != nil {
		return fmt.Errorf("DNS: %w", err)
	}
	for i, connection := range l.app.Interfaces(l.service) {
		if err := connect(guest, connection, fmt.Sprint("eth", i)); err != nil {
			return fmt.Errorf("%s: %w", connection.Bridge, err)
		}
	}
	uplink, found := l.app.Uplink(l.service)
	if !found {
		return nil
	}
	return netlink.RouteAdd(&netlink.Route{Gw: uplink.Gateway.Addr().AsSlice()})
}

func enterNewNamespace(file string) error {
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		return err
	}
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		return err
	}
	return errors.Join(
		unix.Mount("/proc/thread-self/ns/net", file, "", unix.MS_BIND, ""),
		netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}),
		// As with Docker, every user may listen on port 80 and use ping.
		os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0),
		os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 2147483647"), 0),
	)
}

// connect joins the thread's namespace to a bridge with a veth pair.
func connect(guest *netlink.Handle, connection container.Interface, name string) error {
	bridge, err := ensureBridge(guest, connection)
	if err != nil {
		return err
	}
	// The kernel removes the pair of an earlier run with a delay.
	if old, err := guest.LinkByName(connection.Veth); err == nil {
		_ = guest.LinkDel(old) // if it is still there, LinkAdd fails
	}
	pair := netlink.NewVeth(netlink.NewLinkAttrs())
	pair.Name = connection.Veth
	pair.MasterIndex = bridge.Attrs().Index
	pair.Flags = net.FlagUp
	pair.PeerName = name
	pair.PeerHardwareAddr = hardwareAddress(connection.Address)
	pair.PeerNamespace = netlink.NsPid(unix.Gettid())
	if err := guest.LinkAdd(pair); err != nil {
		return err
	}
	// With br_netfilter, the bridge itself returns a packet that a container sends to its own published port.
	if err := guest.LinkSetHairpin(pair, true); err != nil {
		return err
	}
	inside, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	return errors.Join(netlink.AddrAdd(inside, linkAddress(connection.Address)), netlink.LinkSetUp(inside))
}

// ensureBridge creates a bridge. Each step may be repeated, because other launchers do the same at the same time.
func ensureBridge(guest *netlink.Handle, connection container.Interface) (netlink.Link, error) {
	attributes := netlink.NewLinkAttrs()
	attributes.Name = connection.Bridge
	attributes.HardwareAddr = hardwareAddress(connection.Gateway)
	if err := guest.LinkAdd(&netlink.Bridge{LinkAttrs: attributes}); err != nil && !errors.Is(err, unix.EEXIST) {
		return nil, err
	}
	bridge, err := guest.LinkByName(connection.Bridge)
	if err != nil {
		return nil, err
	}
	return bridge, errors.Join(guest.AddrReplace(bridge, linkAddress(connection.Gateway)), guest.LinkSetUp(bridge))
}

// hardwareAddress derives a MAC address from an IP address, so that the ARP caches of other services stay valid across a restart.
func hardwareAddress(address netip.Prefix) net.HardwareAddr {
	return append(net.HardwareAddr{0x02, 0x00}, address.Addr().AsSlice()...)
}

func linkAddress(address netip.Prefix) *netlink.Addr {
	return &netlink.Addr{IPNet: &net.IPNet{IP: address.Addr().AsSlice(), Mask: net.CIDRMask(address.Bits(), 32)}}
}

// serveConnections calls serve for each connection, for at most limit at one time. Further clients wait in the listener's queue.
func serveConnections(listener net.Listener, limit int, serve func(net.Conn) error) {
	var clients errgroup.Group
	clients.SetLimit(limit)
	for {
		conn, err := listener.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(pollInterval) // out of memory or descriptors
		default:
			clients.Go(func() error { return serve(conn) })
		}
	}
}
