// Package site decides where a function host's projects are stored, and which process serves them. A site is either one
// host with local files ([Single]), or all hosts that share a database ([Shared]). In this package, the owner of a
// project is the host that serves it. The DESIGN.md of package functions explains the design.
package site

import (
	"context"
	"net/http"

	"github.com/claviger/claviger/enclave/functions/internal/catalog"
	"github.com/claviger/claviger/enclave/functions/internal/status"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// Site is implemented by Single and Shared.
type Site interface {
	catalog.Catalog

	// Shared reports whether other processes can change the stores.
	Shared() bool
	// Self returns the id of this process, as it is stored in jobs.
	Self() []byte
	// Owns reports whether this process runs the project's schedules, and takes over its jobs from processes that are
	// gone.
	Owns(id wire.ProjectID) bool
	// Alive reports whether a process has sent a heartbeat recently.
	Alive(process []byte) bool

	// Elsewhere reports whether Relay would currently forward a request for the project to another host.
	Elsewhere(ctx context.Context, id wire.ProjectID) bool
	// Relay forwards a request to the project's owner, and passes the owner's response to answer. If it returns false and no
	// error, this process must serve the request itself. After an error, this process must not serve it.
	Relay(r *http.Request, id wire.ProjectID, body []byte, answer func(*http.Response)) (relayed bool, err error)
	// Session returns a session for new requests. If a project is given, the session is one of that project's owner. It also
	// returns the highest protocol revision that both this process and the session's issuer support.
	Session(ctx context.Context, project *wire.ProjectID) (_ wire.Session, speaks uint64)
	// Take accepts an invocation at most once, whichever process has issued its session. It also reports whether the issuer
	// is a process of this runtime.
	//
	// Set the flag final for a request that clients send again after wire.CodeStaleSession. Take then returns that refusal
	// only if the session has ended permanently, so that the first copy of the request can never run.
	Take(ctx context.Context, session wire.Session, invocation wire.Invocation, final bool) (refused *wire.CallError, ours bool)

	// Away returns wire.ErrUnreached while the database or the cluster is known to be unreachable, so that calls can
	// fail fast.
	Away() error
	// Ready returns nil if the host is ready, and otherwise the reason why a load balancer should prefer other hosts.
	Ready() error
	// Peers describes the other hosts.
	Peers() []status.PeerStatus
	// Leave lets other hosts take over, and returns when callers have had time to switch to them.
	Leave(ctx context.Context)
	Close() error
}

// Single is the site of a single host that keeps its stores in local files.
type Single struct {
	*catalog.Files
	Sessions *Sessions
}

// Shared implements Site.
func (*Single) Shared() bool { return false }

// Self implements Site.
func (s *Single) Self() []byte { return s.Sessions.self[:] }

// Owns implements Site.
func (*Single) Owns(wire.ProjectID) bool { return true }

// Alive implements Site. A single host receives no heartbeats, so the result is always false.
func (*Single) Alive([]byte) bool { return false }

// Elsewhere implements Site.
func (*Single) Elsewhere(context.Context, wire.ProjectID) bool { return false }

// Relay implements Site.
func (*Single) Relay(*http.Request, wire.ProjectID, []byte, func(*http.Response)) (bool, error) {
	return false, nil
}

// Session implements Site.
func (s *Single) Session(context.Context, *wire.ProjectID) (wire.Session, uint64) {
	return s.Sessions.Current(), wire.Speaks
}

// Take implements Site.
func (s *Single) Take(ctx context.Context, session wire.Session, invocation wire.Invocation, _ bool) (*wire.CallError, bool) {
	_, ours, _ := s.Sessions.identifyIssuer(ctx, session)
	return s.Sessions.Use(session, invocation), ours
}

// Away implements Site.
func (*Single) Away() error { return nil }

// Ready implements Site.
func (*Single) Ready() error { return nil }

// Peers implements Site.
func (*Single) Peers() []status.PeerStatus { return nil }

// Leave implements Site.
func (*Single) Leave(context.Context) {}

// Close implements Site.
func (*Single) Close() error { return nil }
