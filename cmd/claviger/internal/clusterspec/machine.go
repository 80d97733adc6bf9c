package clusterspec

import (
	"maps"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/manageapi"
)

// A key node's address names its peer port, and its other ports are at fixed distances.
const (
	PeerPort   = 7101
	APIAbove   = 100
	AdminAbove = 200
)

// A function host's address names its API port.
const functionsPort = 7401

// Machine is a key node or a function host.
type Machine struct {
	Name      string
	Host      string
	Port      int
	Functions bool
}

var hostName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]{0,200}$`)

// SplitAddress splits HOST or HOST:PORT. The host is empty if others could not call the address.
func SplitAddress(address string, defaultPort int) (host string, port int) {
	host, text, err := net.SplitHostPort(address)
	if err != nil {
		host, text = strings.Trim(address, "[]"), strconv.Itoa(defaultPort)
	}
	ip, noIP := netip.ParseAddr(host)
	if port, err = strconv.Atoi(text); err != nil || port < 1 || port > 65535-AdminAbove || ip.IsUnspecified() || ip.Zone() != "" || (noIP != nil && !hostName.MatchString(host)) {
		return "", 0
	}
	return strings.ToLower(host), port
}

func (s *Spec) node(slot string) Machine {
	host, port := SplitAddress(s.Nodes[slot], PeerPort)
	return Machine{Name: slot, Host: host, Port: port}
}

// KeyNodes returns the key nodes, sorted by slot.
func (s *Spec) KeyNodes() (list []Machine) {
	for _, slot := range s.Slots() {
		list = append(list, s.node(slot))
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

func (m Machine) on(host string, above int) string {
	return net.JoinHostPort(host, strconv.Itoa(m.Port+above))
}

func (m Machine) listen(above int) string {
	if ip, _ := netip.ParseAddr(m.Host); ip.IsLoopback() || m.Host == "localhost" {
		return m.on(m.Host, above)
	}
	return m.on("0.0.0.0", above)
}

// API is the address of a key node's API. Bootstraps and recoveries use it before the node serves.
func (m Machine) API() string { return m.on(m.Host, APIAbove) }

// Management is the address of the management API.
func (m Machine) Management() string {
	if m.Functions {
		return m.on(m.Host, manageapi.ManagementPort-functionsPort)
	}
	return m.on(m.Host, manageapi.ManagementAbove)
}
