package httpserver

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// privateZones are reserved names: nobody can register a name in them.
var privateZones = []string{".localhost", ".internal", ".local", ".home.arpa"}

// RefuseRebinding protects an unauthenticated plain HTTP listener from DNS rebinding, in which a web page points its
// own name at the listener's address and then reads the responses. Browsers must use the listener's IP address, or a
// name that an attacker cannot register. Other programs, such as Prometheus, may use any name. Requests for exemptPaths
// are never refused.
func RefuseRebinding(next http.Handler, exemptPaths ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isPlainHTTPBrowser(r.Header) && isPublicName(r.Host) && !slices.Contains(exemptPaths, r.URL.Path) {
			Write(w, http.StatusMisdirectedRequest, "text/plain; charset=utf-8",
				[]byte("in a browser, open this page by the server's IP address: public host names are refused to prevent DNS rebinding\n"))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// isPlainHTTPBrowser reports whether a request comes from a browser over plain HTTP. Browsers add Accept-Language to every
// request, and a page can change that header but not remove it. They send Sec-Fetch-Mode only over TLS or to loopback, and a
// page cannot add it. Node.js sends both headers, so it does not count as a browser.
func isPlainHTTPBrowser(h http.Header) bool {
	return len(h.Values("Accept-Language")) > 0 && len(h.Values("Sec-Fetch-Mode")) == 0
}

// isPublicName reports whether an attacker could own the name in a Host header.
func isPublicName(host string) bool {
	name := strings.ToLower((&url.URL{Host: host}).Hostname())
	if _, err := netip.ParseAddr(name); err == nil {
		return false
	}
	name = strings.TrimSuffix(name, ".")
	inPrivateZone := slices.ContainsFunc(privateZones, func(zone string) bool { return strings.HasSuffix(name, zone) })
	return strings.Contains(name, ".") && !inPrivateZone
}
