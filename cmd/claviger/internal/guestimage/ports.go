package guestimage

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
)

const (
	firstUnprivilegedPort = 1024
	privilegedPortShift   = 8000 // turns 80 into 8080, and 443 into 8443
)

// forward connects a port of this machine's loopback address to a port of the guest.
type forward struct {
	host, guest uint16
	protocol    string
}

func (f forward) String() string      { return fmt.Sprintf("%d:%d/%s", f.host, f.guest, f.protocol) }
func (f forward) hostAddress() string { return fmt.Sprintf("127.0.0.1:%d", f.host) }

func parseForward(text string) (forward, error) {
	ports, protocol, _ := strings.Cut(text, "/")
	host, guest, _ := strings.Cut(ports, ":")
	f := forward{parsePort(host), parsePort(guest), cmp.Or(protocol, "tcp")}
	knownProtocol := f.protocol == "tcp" || f.protocol == "udp"
	if f.host == 0 || f.guest == 0 || !knownProtocol {
		return forward{}, cli.Usagef("--port %.40q: write HOST:GUEST or HOST:GUEST/udp, such as 8443:443", text)
	}
	return f, nil
}

// parsePort returns 0 for an invalid port.
func parsePort(text string) uint16 {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return 0
	}
	return uint16(port)
}

// planForwards returns the values of --port, and a forward for each published port that they do not name. It opens each port with
// probe, because QEMU would fail only after the build.
func planForwards(flags []string, published []publishedPort, probe func(forward) error) ([]forward, error) {
	var forwards []forward
	for _, text := range flags {
		f, err := parseForward(text)
		if err != nil {
			return nil, err
		}
		forwards = append(forwards, f)
	}
	for _, p := range published {
		if slices.ContainsFunc(forwards, func(f forward) bool { return f.guest == p.Port && f.protocol == p.Protocol }) {
			continue
		}
		f := forward{p.Port, p.Port, p.Protocol}
		if f.host < firstUnprivilegedPort && errors.Is(probe(f), fs.ErrPermission) {
			f.host += privilegedPortShift
		}
		forwards = append(forwards, f)
	}
	for i, f := range forwards {
		err := probe(f)
		if slices.ContainsFunc(forwards[:i], func(other forward) bool { return other.host == f.host && other.protocol == f.protocol }) {
			err = errors.New("it is needed for two ports of the guest")
		}
		if err != nil {
			return nil, fmt.Errorf("cannot forward port %d: %v; free it, or choose another one with --port HOST:%d/%s", f.host, err, f.guest, f.protocol)
		}
	}
	return forwards, nil
}

// probePort checks that this user can listen on the forward's port.
func probePort(f forward) (err error) {
	var socket io.Closer
	if f.protocol == "udp" {
		socket, err = net.ListenPacket("udp", f.hostAddress())
	} else {
		socket, err = net.Listen("tcp", f.hostAddress())
	}
	if err != nil {
		return err
	}
	return socket.Close()
}
