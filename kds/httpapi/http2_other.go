//go:build !ego

package httpapi

import "net/http"

// selectHTTP2 keeps the HTTP/2 server of net/http, because releases are built with a Go that has its fixes.
func selectHTTP2(*http.Server) {}
