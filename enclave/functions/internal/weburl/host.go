package weburl

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	"golang.org/x/net/idna"
)

// Characters that no host may have; a domain may have fewer.
const (
	forbiddenHost   = "\x00\t\n\r #/:<>?@[\\]^|"
	forbiddenDomain = forbiddenHost + "%\x7f" +
		"\x01\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x16\x17\x18\x19\x1a\x1b\x1c\x1d\x1e\x1f"
)

// domains is the standard's "domain to ASCII", not strict.
var domains = idna.New(idna.MapForLookup(), idna.BidiRule(), idna.CheckJoiners(true), idna.CheckHyphens(false),
	idna.StrictDomainName(false), idna.VerifyDNSLength(false), idna.Transitional(false))

// parseHost returns the host as it is written in a URL.
func parseHost(s string, special bool) (string, error) {
	if strings.HasPrefix(s, "[") {
		return parseIPv6(s)
	}
	if !special {
		if strings.ContainsAny(s, forbiddenHost) {
			return "", ErrInvalid
		}
		return controlSet.encode(s), nil
	}
	domain, err := toASCII(strings.ToValidUTF8(decode(s), "\uFFFD"))
	if err != nil || domain == "" || strings.ContainsAny(domain, forbiddenDomain) {
		return "", ErrInvalid
	}
	if !endsInNumber(domain) {
		return domain, nil
	}
	return parseIPv4(domain)
}

// maxMapped bounds names that need the mapping, in bytes: its time is quadratic, and no name is nearly as long.
const maxMapped = 2048

func toASCII(s string) (string, error) {
	lower, plain := strings.ToLower(s), true
	for i := range len(s) {
		plain = plain && s[i] < 0x80
	}
	if plain && !strings.HasPrefix(lower, "xn--") && !strings.Contains(lower, ".xn--") {
		return lower, nil // what the mapping comes to, also for names that it would refuse
	}
	if len(s) > maxMapped {
		return "", ErrInvalid
	}
	return domains.ToASCII(s)
}

func parseIPv6(s string) (string, error) {
	a, err := netip.ParseAddr(strings.TrimSuffix(s[1:], "]"))
	if err != nil || !strings.HasSuffix(s, "]") || !a.Is6() || a.Zone() != "" {
		return "", ErrInvalid
	}
	if a.Is4In6() {
		b := a.As16()
		return fmt.Sprintf("[::ffff:%x:%x]", int(b[12])<<8|int(b[13]), int(b[14])<<8|int(b[15])), nil
	}
	return "[" + a.String() + "]", nil
}

// endsInNumber reports whether a domain must be read as an IPv4 address.
func endsInNumber(s string) bool {
	s = strings.TrimSuffix(s, ".")
	last := s[strings.LastIndexByte(s, '.')+1:]
	if last != "" && strings.Trim(last, "0123456789") == "" {
		return true
	}
	_, ok := parseNumber(last)
	return ok
}

// parseNumber reads a decimal, octal or hexadecimal number. What is larger than an address is 1<<32.
func parseNumber(s string) (uint64, bool) {
	base := 10
	switch {
	case s == "":
		return 0, false
	case len(s) > 1 && s[0] == '0' && s[1]|0x20 == 'x':
		s, base = s[2:], 16
	case len(s) > 1 && s[0] == '0':
		s, base = s[1:], 8
	}
	for i := range len(s) {
		if d, ok := unhex(s[i]); !ok || int(d) >= base {
			return 0, false
		}
	}
	if s == "" {
		return 0, true
	}
	n, err := strconv.ParseUint(s, base, 32)
	if err != nil {
		return 1 << 32, true
	}
	return n, true
}

func parseIPv4(s string) (string, error) {
	parts := strings.SplitN(strings.TrimSuffix(s, "."), ".", 5)
	if len(parts) > 4 {
		return "", ErrInvalid
	}
	var address uint64
	for i, part := range parts {
		n, ok := parseNumber(part)
		last := i == len(parts)-1
		if !ok || !last && n > 255 || last && n >= 1<<(8*(4-i)) {
			return "", ErrInvalid
		}
		if last {
			address |= n
		} else {
			address |= n << (8 * (3 - i))
		}
	}
	return netip.AddrFrom4([4]byte{byte(address >> 24), byte(address >> 16), byte(address >> 8), byte(address)}).String(), nil
}
