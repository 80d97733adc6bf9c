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

// parseClients reads addresses and networks.
func parseClients(list []string) (networks []netip.Prefix, err error) {
	if list != nil && len(list) == 0 {
		return nil, fmt.Errorf("%w: clients is empty: name the nodes' addresses, or leave the key out", daemon.ErrConfig)
	}
	for _, text := range list {
		network, err := netip.ParsePrefix(text)
		if address, notOne := netip.ParseAddr(text); notOne == nil {
			network, err = address.Unmap().Prefix(address.Unmap().BitLen())
		}
		if err != nil {
			return nil, fmt.Errorf("%w: clients: %.80q: write an address or a network, such as 10.0.0.5 or 10.0.0.0/24", daemon.ErrConfig, text)
		}
		networks = append(networks, network)
	}
	return networks, nil
}

// clientListener closes connections from other networks. The protocol has no authentication, and the server cannot close a writer to make
// room, because that stops a node. So only the address keeps strangers from the places for writers.
type clientListener struct {
	net.Listener
	networks []netip.Prefix
	log      *slog.Logger
	logged   time.Time
}

// onlyClients returns l itself if no networks are named.
func onlyClients(l net.Listener, networks []netip.Prefix, log *slog.Logger) net.Listener {
	if len(networks) > 0 {
		return &clientListener{Listener: l, networks: networks, log: log}
	}
	if !addressOf(l.Addr()).IsLoopback() {
		log.Warn("anyone who can reach this port can use up the writer connections; list the nodes' addresses in clients")
	}
	return l
}

func addressOf(a net.Addr) netip.Addr {
	at, _ := netip.ParseAddrPort(a.String()) // the zero address is in no network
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
		if time.Since(l.logged) > time.Minute {
			l.logged = time.Now()
			l.log.Warn("refused a connection from an address that is not in clients; this is logged once a minute", "from", from)
		}
	}
}
