package clusterspec

import (
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// A key node's address contains its peer port. Its other ports are at fixed offsets above the peer port.
const (
	PeerPort   = 7101 // the default
	APIAbove   = 100
	AdminAbove = 200
)

// A function host's address contains its API port.
const (
	functionsPort       = 7401 // the default
	functionsAdminAbove = 1    // offset of the admin port
)

// Machine is a key node or a function host.
type Machine struct {
	Name      string
	Host      string
	Port      int
	Functions bool
}

var hostName = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,200}$`)

// SplitAddress splits HOST or HOST:PORT. It returns an empty host if the address is malformed, or if other machines
// could not connect to it.
func SplitAddress(address string, defaultPort int) (host string, port int) {
	host, portText, err := net.SplitHostPort(address)
	if err != nil {
		host = strings.Trim(address, "[]")
		portText = strconv.Itoa(defaultPort)
	}
	port, err = strconv.Atoi(portText)
	if err != nil || port < 1 || port > math.MaxUint16-AdminAbove {
		return "", 0
	}
	if !isUsableHost(host) {
		return "", 0
	}
	return strings.ToLower(host), port
}

// isUsableHost reports whether host is a DNS name, or an IP address that means the same on every machine.
func isUsableHost(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return hostName.MatchString(host)
	}
	return !ip.IsUnspecified() && ip.Zone() == ""
}

func (s *Spec) keyNode(slot string) Machine {
	host, port := SplitAddress(s.Nodes[slot], PeerPort)
	return Machine{Name: slot, Host: host, Port: port}
}

// KeyNodes returns the key nodes, sorted by slot.
func (s *Spec) KeyNodes() (list []Machine) {
	for _, slot := range s.Slots() {
		list = append(list, s.keyNode(slot))
	}
	return list
}

// Machines returns the key nodes and then the function hosts, each sorted by name.
func (s *Spec) Machines() []Machine {
	list := s.KeyNodes()
	for _, name := range slices.Sorted(maps.Keys(s.Functions.Hosts)) {
		host, port := SplitAddress(s.Functions.Hosts[name], functionsPort)
		list = append(list, Machine{Name: name, Host: host, Port: port, Functions: true})
	}
	return list
}

// addressOn joins host with the port that is offset above the machine's own port.
func (m Machine) addressOn(host string, offset int) string {
	return net.JoinHostPort(host, strconv.Itoa(m.Port+offset))
}

// listenAddress returns the address on which the daemon listens for the port at offset. A machine with a loopback
// address listens only there, and any other machine listens on all interfaces.
func (m Machine) listenAddress(offset int) string {
	if ip, _ := netip.ParseAddr(m.Host); ip.IsLoopback() || m.Host == "localhost" {
		return m.addressOn(m.Host, offset)
	}
	return m.addressOn("0.0.0.0", offset)
}

// API returns the address of a key node's API. Until the node serves, its setup endpoint listens there for bootstraps
// and recoveries.
func (m Machine) API() string { return m.addressOn(m.Host, APIAbove) }

// Management returns the address of the management API.
func (m Machine) Management() string {
	if m.Functions {
		// The offset is the distance between a function host's default ports for management and for its API.
		return m.addressOn(m.Host, manageapi.ManagementPort-functionsPort)
	}
	return m.addressOn(m.Host, manageapi.ManagementAbove)
}

// GuestsKeepAddresses ends each warning about an address at which no node will answer any more. A guest cannot remember other
// addresses, because it needs a node before it can open its disk.
const GuestsKeepAddresses = "Guest images contain the nodes' addresses, and a guest cannot boot unless a node answers at one of those in its image. " +
	"Move the old address or DNS name to a new node, or give each guest a new image afterwards, as docs/how-to/nodes.md describes. " +
	"Likewise, a program that embeds only old addresses cannot start: set CLAVIGER_ENDPOINTS, or build it with a new pin"
