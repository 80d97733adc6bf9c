package node

import (
	"context"
	"log/slog"
	"net/http"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// These constants are the budgets of connections and memory for unknown clients. A room is such a budget for one class of
// clients. Apps that use a constraint and no policy always count against the budget for enclaves. That budget must
// therefore allow one request from each app of a large installation.
const (
	roomConns    = 1024
	roomBytes    = 32 << 20
	enclaveConns = 4096
	enclaveBytes = 40 << 10 // for each connection, in addition to roomBytes
)

// maxHeader limits the size of HTTP headers, because a room cannot count the decrypted bytes of an unfinished header. The
// HTTP/1 server allows 4 KiB more than this.
const maxHeader = 4 << 10

// rooms limit the connections and memory that unknown clients use, on all attested listeners together. Anybody can rent a
// production enclave, so an enclave's connection also counts against a budget, until the service finds that the enclave
// satisfies a policy.
type rooms struct {
	unauthenticated *httpserver.Room // clients without evidence
	debug           *httpserver.Room // debug enclaves
	// AWS machines cost only cents to rent. So they get their own budget, as small as that of unauthenticated clients, and cannot
	// crowd out other enclaves.
	aws      *httpserver.Room
	enclaves *httpserver.Room // all other enclaves
	admin    *httpserver.Room // the host's health checks
}

func newRooms(log *slog.Logger) rooms {
	smallRoom := func(name string) *httpserver.Room {
		return &httpserver.Room{Name: name, Conns: roomConns, Bytes: roomBytes, Body: api.MaxAttestBody, Log: log}
	}
	return rooms{
		unauthenticated: smallRoom("clients without evidence"),
		debug:           smallRoom("debug enclaves"),
		aws:             smallRoom("AWS machines without a policy"),
		enclaves: &httpserver.Room{
			Name:  "enclaves without a policy",
			Conns: enclaveConns,
			Bytes: roomBytes,
			Each:  enclaveBytes,
			Body:  api.MaxAttestBody,
			Log:   log,
		},
		admin: &httpserver.Room{Name: "clients of the admin listener", Conns: roomConns, Bytes: roomBytes, Log: log},
	}
}

// guardServer makes each connection of a server for attested TLS count against the budget of its class.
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
		return r.unauthenticated
	case verified.Claims().Debug:
		return r.debug
	case verified.Claims().TEE.OnAWS():
		return r.aws
	}
	return r.enclaves
}
