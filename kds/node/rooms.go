package node

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// The size of each room (see rooms). Apps that use a constraint and no policy never leave the room for enclaves. This room
// must therefore hold one request from each app of a large installation.
const (
	roomConns    = 1024
	roomBytes    = 32 << 20
	enclaveConns = 4096
	enclaveBytes = 40 << 10
)

// maxHeader limits the size of HTTP headers, because a room cannot count the decrypted bytes of an unfinished header. The
// HTTP/1 server allows 4 KiB more than this.
const maxHeader = 4 << 10

// rooms limit the connections and memory that unknown clients use, on all attested listeners together. A room is a budget
// for one class of clients. Anybody can rent a production enclave. So an enclave's connection also stays in a room, until
// the service finds that the enclave satisfies a policy. AWS's machines cost cents, so they have a room of the strangers' size,
// and cannot crowd out other enclaves. The host's health checks have their own room.
type rooms struct{ strangers, debug, aws, enclaves, admin *httpserver.Room }

func newRooms(log *slog.Logger) rooms {
	return rooms{
		strangers: &httpserver.Room{Name: "clients without evidence", Conns: roomConns, Bytes: roomBytes, Body: api.MaxAttestBody, Log: log},
		debug:     &httpserver.Room{Name: "debug enclaves", Conns: roomConns, Bytes: roomBytes, Body: api.MaxAttestBody, Log: log},
		aws:       &httpserver.Room{Name: "AWS machines without a policy", Conns: roomConns, Bytes: roomBytes, Body: api.MaxAttestBody, Log: log},
		enclaves:  &httpserver.Room{Name: "enclaves without a policy", Conns: enclaveConns, Bytes: roomBytes, Each: enclaveBytes, Body: api.MaxAttestBody, Log: log},
		admin:     &httpserver.Room{Name: "clients of the admin listener", Conns: roomConns, Bytes: roomBytes, Log: log},
	}
}

// guardServer puts the connections of a server for attested TLS into their rooms.
func (r rooms) guardServer(s *http.Server) *http.Server {
	s.MaxHeaderBytes = maxHeader
	return httpserver.Guard(s, r.roomOf)
}

func (r rooms) roomOf(ctx context.Context) *httpserver.Room {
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
	case verified.Claims().TEE.OnAWS():
		return r.aws
	}
	return r.enclaves
}
