package container

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// ResolverAddress is where the launcher answers a container's DNS queries. It is Docker's, which many configuration files name.
const ResolverAddress = "127.0.0.11"

// Peer is a service as it appears on one network.
type Peer struct {
	Address netip.Addr
	Names   []string // its host name if it has one, its service name, and its aliases
	Network Network
}

// Peers returns the services on each network of s, including s itself.
func (a *Application) Peers(s *Service) []Peer {
	var peers []Peer
	own := a.Interfaces(s)
	for _, other := range a.Services {
		for _, theirs := range a.Interfaces(&other) {
			if !slices.ContainsFunc(own, func(ours Interface) bool { return ours.Bridge == theirs.Bridge }) {
				continue
			}
			peers = append(peers, other.asPeer(theirs))
		}
	}
	return peers
}

// AllPeers returns the services on all networks.
func (a *Application) AllPeers() []Peer {
	var peers []Peer
	for _, s := range a.Services {
		for _, connection := range a.Interfaces(&s) {
			peers = append(peers, s.asPeer(connection))
		}
	}
	return peers
}

func (s *Service) asPeer(connection Interface) Peer {
	names := slices.Concat(strings.Fields(s.Hostname), []string{s.Name}, connection.aliases)
	return Peer{Address: connection.Address.Addr(), Names: slices.Compact(names), Network: connection.network}
}

// Hosts returns a service's /etc/hosts. As with Docker, an extra host hides a service of the same name.
func (a *Application) Hosts(s *Service) string {
	var hosts strings.Builder
	hosts.WriteString("127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n")
	uplink, hasUplink := a.Uplink(s)
	isExtra := map[string]bool{}
	for _, host := range s.ExtraHosts {
		isExtra[strings.ToLower(host.Name)] = true
		if host.Address != HostGateway {
			fmt.Fprintln(&hosts, host.Address, host.Name)
		} else if hasUplink {
			fmt.Fprintln(&hosts, uplink.Gateway.Addr(), host.Name)
		}
	}
	for _, peer := range a.Peers(s) {
		names := slices.DeleteFunc(peer.Names, func(name string) bool { return isExtra[strings.ToLower(name)] })
		if len(names) > 0 {
			fmt.Fprintln(&hosts, peer.Address, strings.Join(names, " "))
		}
	}
	return hosts.String()
}

// ResolvConf returns a service's /etc/resolv.conf.
func (s *Service) ResolvConf() string {
	if len(s.Networks) == 0 {
		return ""
	}
	return "nameserver " + ResolverAddress + "\noptions edns0 ndots:0\n"
}
