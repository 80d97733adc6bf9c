package exchange

import (
	"net/http"

	"github.com/claviger/claviger/internal/httpserver"
)

// A visitor is a client that prefers this server for its speed, and keeps a connection to another one. Its requests have
// VisitHeader. If a response has that header too, the visitor must go back to its other server.
const VisitHeader = "Claviger-Visit"

// DismissVisitors keeps half of each connection limit free of visitors, for the clients of a server that fails. Above that, it
// answers a visitor's request, and then ends the connection. The server must use httpserver.Guard.
func DismissVisitors(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(VisitHeader) != "" && httpserver.GuestOf(r.Context()).IsCrowded() {
			w.Header().Set(VisitHeader, "ended")
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}
