// Package vsock lets a process in a Nitro Enclave reach the nodes. An enclave has no network, so its parent instance forwards one vsock
// port to each node. The parent is not trusted: channels to nodes are attested from end to end.
package vsock

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

// Ports maps the address that each node advertises, as host:port, to the parent's vsock port for that node.
type Ports map[string]uint32

// Dialer connects to a port of the parent.
type Dialer func(ctx context.Context, port uint32) (net.Conn, error)

// ParsePorts parses a list such as "10.0.1.10:7201=8001,10.0.2.10:7201=8002". An empty text gives an empty map.
func ParsePorts(text string) (Ports, error) {
	ports := Ports{}
	for entry := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || r == ' ' }) {
		node, number, _ := strings.Cut(entry, "=")
		port, err := strconv.ParseUint(number, 10, 32)
		if _, repeated := ports[node]; err != nil || repeated {
			return nil, fmt.Errorf("%.80q: write each node once, with the parent's port, such as 10.0.1.10:7201=8001", entry)
		}
		ports[node] = uint32(port)
	}
	return ports, ports.Check()
}

// Check returns an error for the first invalid entry.
func (p Ports) Check() error {
	if len(p) > clusterfile.MaxEndpoints {
		return fmt.Errorf("%d nodes are listed, and a cluster has at most %d", len(p), clusterfile.MaxEndpoints)
	}
	const anyPort = 1<<32 - 1 // VMADDR_PORT_ANY
	for _, node := range slices.Sorted(maps.Keys(p)) {
		if _, _, err := net.SplitHostPort(node); err != nil {
			return fmt.Errorf("%.80q is not the host:port of a node", node)
		}
		if port := p[node]; port == 0 || port == anyPort {
			return fmt.Errorf("%.80s has the port %d; write the port that the parent forwards to this node", node, port)
		}
	}
	return nil
}

// Route makes a process connect to the nodes through the parent. place.Cluster must already be set. The nodes in p replace the
// endpoints of the cluster file. If p is empty, Route does nothing. If dial is nil, the kernel's vsock is used.
func (p Ports) Route(place *platform.Place, dial Dialer) error {
	if len(p) == 0 {
		return nil
	}
	if err := p.Check(); err != nil {
		return err
	}
	if place.TEE.Kind() != enclave.Nitro {
		return errors.New("this machine is not a Nitro Enclave; remove the setting")
	}
	if dial == nil {
		dial = dialParent
	}
	place.Cluster.Endpoints = slices.Sorted(maps.Keys(p))
	place.Dial = func(ctx context.Context, _, node string) (net.Conn, error) {
		port, forwarded := p[node]
		if !forwarded {
			err := fmt.Errorf("no vsock port is configured for the node %.80s; forward one on the parent, and add it to the vsock setting", node)
			return nil, &net.OpError{Op: "dial", Net: "vsock", Err: err}
		}
		conn, err := dial(ctx, port)
		if err != nil {
			return nil, &net.OpError{Op: "dial", Net: "vsock", Addr: address(fmt.Sprint("port ", port, " of the parent")), Err: err}
		}
		return conn, nil
	}
	return nil
}

// address is a net.Addr that describes one end of a connection in error messages.
type address string

func (address) Network() string  { return "vsock" }
func (a address) String() string { return string(a) }
