package node

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// The size of each room.
const (
	roomConns = 1024
	roomBytes = 32 << 20
)

// maxHeader bounds a header, because a room cannot count an unfinished one above TLS. HTTP/1 allows 4 KiB more.
const maxHeader = 4 << 10

// rooms bound what clients without evidence, and debug enclaves, take of a node on all its listeners together.
type rooms struct{ strangers, debug *httpserver.Room }

func newRooms(log *slog.Logger) rooms {
	return rooms{
		strangers: &httpserver.Room{Name: "clients without evidence", Conns: roomConns, Bytes: roomBytes, Body: api.MaxAttestBody, Log: log},
		debug:     &httpserver.Room{Name: "debug enclaves", Conns: roomConns, Bytes: roomBytes, Body: api.MaxAttestBody, Log: log},
	}
}

// guard puts the connections of a server for attested TLS into their rooms.
func (r rooms) guard(s *http.Server) *http.Server {
	s.MaxHeaderBytes = maxHeader
	return httpserver.Guard(s, r.of)
}

// of returns the room of a connection. Production enclaves have none.
func (r rooms) of(ctx context.Context) *httpserver.Room {
	channel, _ := ratls.FromContext(ctx)
	verified := channel.Verified
	if peer, ok := ratls.KeyBoundFromContext(ctx); ok {
		verified = peer.Verified
	}
	switch {
	case verified == nil:
		return r.strangers
	case verified.Claims().Debug:
		return r.debug
	}
	return nil
}
