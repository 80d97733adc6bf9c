package egress

import (
	"context"
	"net/http"
	"net/netip"
	"strings"
	"testing"
)

// notPublic has one address of each kind that a function must not reach by default.
var notPublic = []string{
	"127.0.0.1", "127.9.9.9", "0.0.0.0", "10.0.0.1", "172.31.0.1", "192.168.1.1", "100.64.0.1", "169.254.169.254", "168.63.129.16",
	"100.100.100.200", "192.0.0.192", "198.18.0.1", "192.0.2.1", "224.0.0.1", "255.255.255.255", "::", "::1", "fe80::1", "fc00::1", "fd00:ec2::254",
	"fd20:ce::254", "ff02::1", "::ffff:127.0.0.1", "::ffff:169.254.169.254", "::127.0.0.1", "64:ff9b::7f00:1", "64:ff9b:1::a9fe:a9fe", "2002:7f00:1::", "2001::1",
	"2001:db8::1", "fe80::1%eth0",
}

// The untrusted host or an attacker controls DNS. Whatever it answers, no function reaches an address that is not public, unless
// the operator and the project list the same origin.
func TestPrivateAddresses(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": newTextHandler("public"), "x.star.example": newTextHandler("public")})
	cfg := w.newConfig()
	cfg.Private = mustList(t, "https://*.star.example", "https://inner.example")
	list := []string{"https://a.example", "https://*.star.example", "http://a.example"}
	for _, address := range notPublic {
		for _, name := range []string{"a.example", "x.star.example"} {
			w.names[name] = []string{address}
			_, err := fetchBody(t, w.beginCall(t, cfg, list...), "https://"+name)
			expectFetchError(t, err, "has no public address")
		}
		if strings.Contains(address, "%") {
			continue
		}
		// A literal address in the URL is refused too.
		host := origin{Scheme: "https", Host: address, Port: 443}.String()
		_, err := fetchBody(t, w.beginCall(t, cfg, host), host)
		expectFetchError(t, err, "has no public address")
	}
	checkList(t, "dialled", w.takeDialled(), nil)

	// If a name has both kinds of address, only the public one is dialled.
	w.names["a.example"] = []string{"127.0.0.1", "::ffff:1.2.3.1", "10.0.0.1"}
	w.servers["1.2.3.1:443"] = w.servers["1.2.3.2:443"]
	_, _ = fetchBody(t, w.beginCall(t, cfg, list...), "https://a.example")
	checkList(t, "dialled", w.takeDialled(), []string{"1.2.3.1:443"})
}

// DNS rebinding fails: a name resolves first to a public address and then to loopback. Each lookup is checked, and exactly the
// checked address is dialled.
func TestRebinding(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, map[string]http.Handler{"a.example": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close")
	})})
	turns := &rebindingResolver{fakeNetwork: w}
	cfg := w.newConfig()
	cfg.Resolver = turns
	c := w.beginCall(t, cfg, "https://a.example")
	if _, err := fetchBody(t, c, "https://a.example"); err != nil {
		t.Error(err)
	}
	_, err := fetchBody(t, c, "https://a.example")
	expectFetchError(t, err, "has no public address")
	checkList(t, "dialled", w.takeDialled(), w.addressesOf("a.example", 443))
	if turns.asked != 2 {
		t.Errorf("the name was looked up %d times for two requests, want 2", turns.asked)
	}
}

// rebindingResolver answers the first lookup correctly, and all later ones with loopback.
type rebindingResolver struct {
	*fakeNetwork
	asked int
}

func (r *rebindingResolver) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	if r.asked++; r.asked > 1 {
		return []netip.Addr{netip.MustParseAddr("127.0.0.1")}, nil
	}
	return r.fakeNetwork.LookupNetIP(ctx, network, host)
}

// Plain HTTP and private addresses are allowed only if both the project and the operator list the origin.
func TestOperatorAllows(t *testing.T) {
	t.Parallel()
	w := newFakeNetwork(t, nil)
	w.names = map[string][]string{"plain.example": {"1.2.3.9"}, "inner.example": {"10.1.1.1"}, "localhost": {"127.0.0.1"}}
	for _, address := range []string{"1.2.3.9:80", "10.1.1.1:8080", "127.0.0.1:8080", "10.1.1.1:80", "127.0.0.1:80"} {
		w.addServer(t, address, newTextHandler(address))
	}
	cfg := w.newConfig()
	cfg.Plain = mustList(t, "http://plain.example", "http://localhost", "http://inner.example")
	cfg.Private = mustList(t, "http://inner.example:8080", "http://localhost:8080", "http://127.0.0.1:8080", "http://224.0.0.1")
	all := []string{"http://plain.example", "http://inner.example:8080", "http://localhost:8080", "http://127.0.0.1:8080",
		"http://inner.example", "http://localhost", "http://127.0.0.1", "http://224.0.0.1"}
	for url, want := range map[string]string{
		"http://plain.example": "1.2.3.9:80", "http://inner.example:8080": "10.1.1.1:8080",
		"http://localhost:8080": "127.0.0.1:8080", "http://127.0.0.1:8080": "127.0.0.1:8080",
	} {
		if body, err := fetchBody(t, w.beginCall(t, cfg, all...), url); err != nil || body != want {
			t.Errorf("%s: %q, %v; want %q", url, body, err, want)
		}
		_, err := fetchBody(t, w.beginCall(t, cfg, "https://a.example"), url)
		expectFetchError(t, err, "is not listed")
		_, err = fetchBody(t, w.beginCall(t, w.newConfig(), all...), url)
		expectFetchError(t, err, "fetch.plain")
	}
	w.takeDialled()
	// The permission covers only the listed port. A listed name may resolve into a private network, but not to loopback or a
	// metadata service, whatever DNS says.
	for _, url := range []string{"http://inner.example", "http://localhost", "http://224.0.0.1"} {
		_, err := fetchBody(t, w.beginCall(t, cfg, all...), url)
		expectFetchError(t, err, "fetch.private")
	}
	for _, address := range []string{"127.0.0.1", "169.254.169.254", "100.100.100.200", "fd00:ec2::254", "0.0.0.0", "64:ff9b::a9fe:a9fe"} {
		w.names["inner.example"] = []string{address}
		_, err := fetchBody(t, w.beginCall(t, cfg, all...), "http://inner.example:8080")
		expectFetchError(t, err, "fetch.private")
	}
	checkList(t, "dialled", w.takeDialled(), nil)
}
