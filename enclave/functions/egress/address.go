package egress

import (
	"errors"
	"net/netip"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/functions/internal/allowlist"
)

// Permissions are the operator's rules for what functions may reach from this machine. They protect the operator's network,
// and never extend a project's own list. The zero value allows public servers over HTTPS.
type Permissions struct {
	// Off disables fetch for all functions.
	Off bool
	// Plain are origins that may be called over HTTP, at public addresses.
	Plain List
	// Private are https or http origins whose addresses need not be public. A project can reach one only if it lists exactly the
	// same origin.
	Private List
}

// allowsPlainHTTP reports whether HTTP without TLS may be used for an origin.
func (p *Permissions) allowsPlainHTTP(o origin) bool {
	listed, _ := allowlist.Find(p.Plain, o)
	private, _ := allowlist.Find(p.Private, o)
	return listed || private
}

// specialPurposeRanges are the IPv4 and global IPv6 ranges that no public server has. They come from the IANA registries of
// special-purpose addresses, plus one address of Azure.
var specialPurposeRanges = mustParsePrefixes(
	"0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12",
	"192.0.0.0/24", "192.0.2.0/24", "192.88.99.0/24", "192.168.0.0/16", "198.18.0.0/15",
	"198.51.100.0/24", "203.0.113.0/24", "224.0.0.0/4", "240.0.0.0/4",
	"168.63.129.16/32",                                     // Azure's VM agent endpoint
	"2001::/23", "2001:db8::/32", "2002::/16", "3fff::/20", // documentation, and protocols such as Teredo and 6to4
)

// privateRanges are the ranges that organisations use for their internal networks.
var privateRanges = mustParsePrefixes("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")

// metadataRanges are the cloud metadata services within privateRanges, which often hand out credentials. These belong to
// Alibaba, Amazon and Google. Other metadata services have link-local addresses.
var metadataRanges = mustParsePrefixes("100.100.100.200/32", "fd00:ec2::/32", "fd20:ce::/32")

// globalUnicast contains all public IPv6 addresses. Everything else is local, is multicast, or embeds an IPv4 address, as
// 64:ff9b::/96 does.
var globalUnicast = netip.MustParsePrefix("2000::/3")

func mustParsePrefixes(list ...string) (out []netip.Prefix) {
	for _, text := range list {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

func inAnyPrefix(list []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(list, func(p netip.Prefix) bool { return p.Contains(a) })
}

func isPublic(a netip.Addr) bool {
	return (a.Is4() || globalUnicast.Contains(a)) && !inAnyPrefix(specialPurposeRanges, a)
}

var errPrivate = errors.New("egress: the address is not public")

// checkAddress checks an address that was resolved for an origin. It returns the address to dial, or errPrivate. An
// IPv4-mapped IPv6 address is treated as IPv4. The argument listedExactly says that the project lists the origin without a
// wildcard.
func (p *Permissions) checkAddress(a netip.Addr, to origin, listedExactly bool) (netip.Addr, error) {
	a = a.Unmap()
	if !a.IsValid() || a.Zone() != "" {
		return a, errPrivate
	}
	if isPublic(a) {
		return a, nil
	}
	// The second result of Find says that the operator lists the origin without a wildcard, as the project must too.
	if _, operatorListsExactly := allowlist.Find(p.Private, to); operatorListsExactly && listedExactly && isPlausibleFor(a, to.Host) {
		return a, nil
	}
	return a, errPrivate
}

// isPlausibleFor reports whether a non-public address may be dialled for a host that both the project and the operator list.
// DNS is not trusted, so an ordinary name may resolve only to a private network, and neither to this machine nor to a cloud
// metadata service. To reach those, the lists must contain the address itself, or localhost for this machine.
func isPlausibleFor(a netip.Addr, host string) bool {
	if listed, err := netip.ParseAddr(host); err == nil {
		return listed.Unmap() == a && !a.IsMulticast() && !a.IsUnspecified()
	}
	if host == "localhost" || strings.HasSuffix(host, ".localhost") {
		return a.IsLoopback()
	}
	return inAnyPrefix(privateRanges, a) && !inAnyPrefix(metadataRanges, a)
}
