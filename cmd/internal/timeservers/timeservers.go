// Package timeservers defines the file that tells an image's init which NTP servers to ask.
// It has one HOST or HOST:PORT on each line. An empty or missing file selects the cloud's own service.
package timeservers

import (
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/internal/textfile"
)

const (
	File    = "time-servers" // beside the daemon's configuration
	Off     = "off"          // as the only line, it turns the correction off
	MaxFile = 4 << 10        // bytes

	maxServers = 4
)

var hostName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.-]{0,252}$`)

// Marshal returns the content of the file. Parse checks it.
func Marshal(servers []string) []byte { return []byte(strings.Join(servers, "\n") + "\n") }

// Parse returns the servers as host:port, or Off alone.
func Parse(raw []byte) (servers []string, err error) {
	if len(raw) > MaxFile {
		return nil, fmt.Errorf("the list of time servers is larger than %d bytes", MaxFile)
	}
	if raw, err = textfile.Text(raw); err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(raw)) {
		line, _, _ = strings.Cut(line, "#")
		if line = strings.TrimSpace(line); line == Off {
			servers = append(servers, Off)
		} else if address, ok := withPort(line); ok {
			servers = append(servers, address)
		} else if line != "" {
			return nil, fmt.Errorf("the time server %+.80q is not HOST or HOST:PORT", line)
		}
	}
	if len(servers) > maxServers || (len(servers) > 1 && slices.Contains(servers, Off)) {
		return nil, fmt.Errorf("name up to %d time servers, or only %q", maxServers, Off)
	}
	return servers, nil
}

func withPort(server string) (address string, ok bool) {
	host, port, err := net.SplitHostPort(server)
	if err != nil {
		host, port = server, "123"
	}
	ip, _ := netip.ParseAddr(host)
	number, err := strconv.ParseUint(port, 10, 16)
	return net.JoinHostPort(host, port), err == nil && number > 0 && ((ip.IsValid() && ip.Zone() == "") || hostName.MatchString(host))
}
