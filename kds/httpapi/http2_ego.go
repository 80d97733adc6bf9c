//go:build ego

package httpapi

import (
	"net/http"

	"golang.org/x/net/http2"
)

// selectHTTP2 serves HTTP/2 with golang.org/x/net, which has the fixes that the copy in EGo 1.9's Go lacks. With that copy, a client without
// evidence could crash the node (GO-2026-6617) or exhaust its memory (GO-2026-6603). The limits in s apply to both.
// From Go 1.27 on, and so under EGo 1.11, golang.org/x/net passes the connections to net/http, which has these fixes.
func selectHTTP2(s *http.Server) {
	//lint:ignore SA1019 the replacement would select the copy in net/http
	if err := http2.ConfigureServer(s, nil); err != nil {
		panic(err) // only an unsuitable s.TLSConfig causes an error, and s has none
	}
}
