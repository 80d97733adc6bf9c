package exchange

import (
	"net/http"

	"github.com/claviger/claviger/internal/httpserver"
)

// SecondaryHeader marks the requests on a secondary connection. A client opens one to a faster server, and keeps its primary
// connection to another. If a response has the header too, the client must fall back to its primary connection.
const SecondaryHeader = "Claviger-Secondary"

// ShedSecondaryConns reserves half of each connection limit for primary connections, which the clients of a failed server need.
// Above that half, it answers a request on a secondary connection, and then closes it. The server must use httpserver.Guard.
func ShedSecondaryConns(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(SecondaryHeader) != "" && httpserver.GuestOf(r.Context()).IsAboveHalfLimit() {
			w.Header().Set(SecondaryHeader, "closed")
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}
