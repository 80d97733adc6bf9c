package main

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/claviger/claviger/cmd/internal/daemon"
)

// parseClients parses a list of IP addresses and networks. A single address becomes a network that contains only itself.
func parseClients(list []string) (networks []netip.Prefix, err error) {
	if list != nil && len(list) == 0 {
		return nil, fmt.Errorf("%w: clients is empty: name the nodes' addresses, or leave the key out", daemon.ErrConfig)
	}
	for _, text := range list {
		network, err := netip.ParsePrefix(text)
		if address, addressErr := netip.ParseAddr(text); addressErr == nil {
			network, err = address.Unmap().Prefix(address.Unmap().BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%w: clients: %.80q: write an address or a network, such as 10.0.0.5 or 10.0.0.0/24", daemon.ErrConfig, text)
		}
		networks = append(networks, network)
	}
	return networks, nil
}

// clientListener closes connections that come from outside the allowed networks. The protocol has no authentication, and
// the server cannot evict a writer to free a connection, because that would stop a node. So the source address is the only
// thing that keeps other clients from using up the writer connections.
type clientListener struct {
	net.Listener
	networks    []netip.Prefix
	log         *slog.Logger
	lastWarning time.Time
}

// restrictClients wraps l in a clientListener. If no networks are given, it returns l itself, and warns unless l is on
// loopback.
func restrictClients(l net.Listener, networks []netip.Prefix, log *slog.Logger) net.Listener {
	if len(networks) > 0 {
		return &clientListener{Listener: l, networks: networks, log: log}
	}
	if !addressOf(l.Addr()).IsLoopback() {
		log.Warn("anyone who can reach this port can use up the writer connections; list the nodes' addresses in clients")
	}
	return l
}

func addressOf(a net.Addr) netip.Addr {
	at, _ := netip.ParseAddrPort(a.String()) // an error gives the zero address, which no network contains
	return at.Addr().Unmap().WithZone("")
}

func (l *clientListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		from := addressOf(conn.RemoteAddr())
		if slices.ContainsFunc(l.networks, func(n netip.Prefix) bool { return n.Contains(from) }) {
			return conn, nil
		}
		conn.Close()
		if time.Since(l.lastWarning) > time.Minute {
			l.lastWarning = time.Now()
			l.log.Warn("refused a connection from an address that is not in clients; this is logged once a minute", "from", from)
		}
	}
}
