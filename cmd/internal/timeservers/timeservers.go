// Package timeservers defines the file that tells an image's init which NTP servers to ask.
// It has one HOST or HOST:PORT on each line. An empty or missing file selects the cloud's own service.
package timeservers

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/textfile"
)

const (
	File    = "time-servers" // beside the daemon's configuration
	Off     = "off"          // as the only line, it turns clock correction off
	MaxFile = 4 << 10        // bytes

	maxServers = 4
	ntpPort    = "123"
)

var hostName = lazyregexp.New(`^[A-Za-z0-9][A-Za-z0-9.-]{0,252}$`)

// Words that are valid host names, but are meant as a switch. Tools for YAML 1.1 rewrite off as false, and on as true.
var (
	offWords = []string{Off, "false", "no", "none", "disabled"}
	onWords  = []string{"on", "true", "yes", "enabled"}
)

// MeansOff reports whether an entry of the list is a spelling of Off.
func MeansOff(entry string) bool { return slices.Contains(offWords, strings.ToLower(entry)) }

// Marshal returns the content of the file. It does not validate the servers; Parse does.
func Marshal(servers []string) []byte { return []byte(strings.Join(servers, "\n") + "\n") }

// Parse returns the servers as host:port, or a list that contains only Off.
func Parse(raw []byte) (servers []string, err error) {
	if len(raw) > MaxFile {
		return nil, fmt.Errorf("the list of time servers is larger than %d bytes", MaxFile)
	}
	raw, err = textfile.Text(raw)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(raw)) {
		line, _, _ = strings.Cut(line, "#")
		line = strings.TrimSpace(line)
		if MeansOff(line) {
			servers = append(servers, Off)
		} else if slices.Contains(onWords, strings.ToLower(line)) {
			return nil, fmt.Errorf("%q is not a time server. Name a server, or leave the list empty to use the provider's", line)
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

// withPort adds the default port to a server if it has none, and reports whether the host and the port are valid.
func withPort(server string) (address string, ok bool) {
	host, port, err := net.SplitHostPort(server)
	if err != nil {
		host = server
		port = ntpPort
	}
	ip, _ := netip.ParseAddr(host)
	validHost := (ip.IsValid() && ip.Zone() == "") || hostName.MatchString(host)
	number, err := strconv.ParseUint(port, 10, 16)
	validPort := err == nil && number > 0
	return net.JoinHostPort(host, port), validHost && validPort
}
