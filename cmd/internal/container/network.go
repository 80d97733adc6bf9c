package container

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Interface is a service's connection to one network. Its names and addresses follow from the order of the manifest.
type Interface struct {
	Bridge   string       // the bridge in the guest
	Veth     string       // the guest's end of the veth pair
	Address  netip.Prefix // the service's address
	Gateway  netip.Prefix // the bridge's address
	internal bool
	aliases  []string
}

func bridgeName(network int) string { return fmt.Sprint("claviger", network) }

// addressIn returns an address in a network's subnet. The range is that of Docker's default bridge, which most sites keep free.
func addressIn(network, host int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{172, 17, byte(network), byte(host)}), 24)
}

func gatewayOf(network int) netip.Prefix { return addressIn(network, 1) }

// Interfaces returns the interfaces of one of the application's services.
func (a *Application) Interfaces(s *Service) []Interface {
	service := slices.IndexFunc(a.Services, func(other Service) bool { return other.Name == s.Name })
	var interfaces []Interface
	for network, n := range a.Networks {
		i := slices.IndexFunc(s.Networks, func(attachment Attachment) bool { return attachment.Network == n.Name })
		if i < 0 {
			continue
		}
		interfaces = append(interfaces, Interface{
			Bridge:   bridgeName(network),
			Veth:     fmt.Sprintf("veth%d-%d", network, service),
			Address:  addressIn(network, service+2),
			Gateway:  gatewayOf(network),
			internal: n.Internal,
			aliases:  s.Networks[i].Aliases,
		})
	}
	return interfaces
}

// Uplink returns the interface for a service's default route, name server and published ports. It reports false if the service has
// only internal networks.
func (a *Application) Uplink(s *Service) (Interface, bool) {
	for _, candidate := range a.Interfaces(s) {
		if !candidate.internal {
			return candidate, true
		}
	}
	return Interface{}, false
}

// Hosts returns a service's /etc/hosts. It names the services with which it shares a network, so that the host's DNS has no say in that.
func (a *Application) Hosts(s *Service) string {
	var hosts strings.Builder
	hosts.WriteString("127.0.0.1 localhost\n::1 localhost ip6-localhost ip6-loopback\n")
	own := a.Interfaces(s)
	for _, peer := range a.Services {
		for _, theirs := range a.Interfaces(&peer) {
			if !slices.ContainsFunc(own, func(ours Interface) bool { return ours.Bridge == theirs.Bridge }) {
				continue
			}
			names := slices.Concat(strings.Fields(peer.Hostname), []string{peer.Name}, theirs.aliases)
			fmt.Fprintln(&hosts, theirs.Address.Addr(), strings.Join(slices.Compact(names), " "))
		}
	}
	return hosts.String()
}

// ResolvConf returns a service's /etc/resolv.conf. The name server is systemd-resolved, which listens on the bridge.
func (a *Application) ResolvConf(s *Service) string {
	uplink, found := a.Uplink(s)
	if !found {
		return ""
	}
	return fmt.Sprintf("nameserver %s\noptions edns0\n", uplink.Gateway.Addr())
}

func (a *Application) resolvedConfig() string {
	var config strings.Builder
	config.WriteString("[Resolve]\n")
	for network, n := range a.Networks {
		if !n.Internal {
			fmt.Fprintf(&config, "DNSStubListenerExtra=%s\n", gatewayOf(network).Addr())
		}
	}
	return config.String()
}

// firewall returns the fixed rules, followed by the elements of their sets and by the published ports.
func (a *Application) firewall(dev bool) string {
	var rules strings.Builder
	rules.WriteString(firewallRules)
	for network, n := range a.Networks {
		bridge := bridgeName(network)
		gateway := gatewayOf(network)
		fmt.Fprintf(&rules, "add element inet claviger bridges { %q }\n", bridge)
		fmt.Fprintf(&rules, "add element inet claviger subnets { %s }\n", gateway.Masked())
		fmt.Fprintf(&rules, "add rule inet claviger between_containers iifname %q oifname %q accept\n", bridge, bridge)
		if !n.Internal {
			fmt.Fprintf(&rules, "add rule inet claviger to_resolver iifname %q ip daddr %s accept\n", bridge, gateway.Addr())
			fmt.Fprintf(&rules, "add rule inet claviger to_outside iifname %q ip saddr %s accept\n", bridge, gateway.Masked())
		}
	}
	for _, s := range a.Services {
		uplink, _ := a.Uplink(&s) // Check refuses ports without an uplink
		for _, p := range s.Ports {
			if dev || !p.DevOnly {
				fmt.Fprintf(&rules, "add rule inet claviger published %s dport %d dnat ip to %s:%d\n", p.Protocol, p.Published, uplink.Address.Addr(), p.Target)
			}
		}
	}
	return rules.String()
}
