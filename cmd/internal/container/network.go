package container

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// Interface is a service's connection to one network. Its names and addresses follow from the order of the manifest.
type Interface struct {
	Bridge  string       // the bridge in the guest
	Veth    string       // the guest's end of the veth pair
	Address netip.Prefix // the service's address
	Gateway netip.Prefix // the bridge's address
	network Network
	aliases []string
}

// BridgePrefix begins the name of each bridge.
const BridgePrefix = "claviger"

func bridgeName(network int) string { return fmt.Sprint(BridgePrefix, network) }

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
			Bridge:  bridgeName(network),
			Veth:    fmt.Sprintf("veth%d-%d", network, service),
			Address: addressIn(network, service+2),
			Gateway: gatewayOf(network),
			network: n,
			aliases: s.Networks[i].Aliases,
		})
	}
	return interfaces
}

// Uplink returns the interface for a service's default route and published ports. It reports false if the service has
// only internal networks.
func (a *Application) Uplink(s *Service) (Interface, bool) {
	for _, candidate := range a.Interfaces(s) {
		if !candidate.network.Internal {
			return candidate, true
		}
	}
	return Interface{}, false
}

// Subnets returns the subnet of each network, in the order of Networks.
func (a *Application) Subnets() []netip.Prefix {
	var subnets []netip.Prefix
	for network := range a.Networks {
		subnets = append(subnets, gatewayOf(network).Masked())
	}
	return subnets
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
			fmt.Fprintf(&rules, "add rule inet claviger to_guest iifname %q jump published\n", bridge)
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
