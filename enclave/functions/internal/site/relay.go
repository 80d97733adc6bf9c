package site

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/internal/pause"
)

// Each project is served by one host, which this package calls its owner. The other hosts relay the project's requests
// to it unchanged. Ownership is only a hint, and two hosts may serve a project at the same time. If both then commit, the
// store's version, which the rollback register protects, decides which commit succeeds.
const (
	// RelayHeader marks a relayed request, which must not be relayed again. Its value is authenticated, because a caller who
	// could forge it could choose the host that serves a call, and so use up the caller's limits once at each host.
	RelayHeader = "Claviger-Relayed"
	// AnyHostHeader in the owner's response says that any host may serve the project, because it has no data and no
	// caller with limits.
	AnyHostHeader = "Claviger-Any-Host"

	relayLabel         = "claviger/functions/relay/v1"
	anyHostTime        = time.Minute // how long a host relies on AnyHostHeader
	maxAnyHostProjects = 1 << 14     // the number of projects for which a host remembers that header
	maxProblem         = 64 << 10    // bytes of an error response
)

// These errors are sent to the client.
var (
	errDeclined = &wire.Problem{
		Status: http.StatusServiceUnavailable,
		Code:   wire.CodeUnavailable,
		Detail: "this host is shutting down, or cannot reach its database; try another host",
	}
	errOwnerLost = &wire.Problem{
		Status: http.StatusBadGateway,
		Code:   wire.CodeInternal,
		Detail: "the function host that serves the project did not respond; it is unknown whether the request ran",
	}
)

// errNotAccepted reports that the owner has certainly not started to process a request.
var errNotAccepted = errors.New("functions: the host that serves the project did not accept the request")

// ownerOf returns the member that serves a project, or nil if this process does.
func (s *Shared) ownerOf(ctx context.Context, id wire.ProjectID) *member {
	withSelf := s.acceptsRequests() // this process is a candidate only while it accepts requests
	m := s.members.highestRanked(id[:], withSelf, possibleOwner)
	if m == nil || s.anyHost.contains(id) {
		return nil
	}
	if inFiles, _ := s.local.Known(ctx, id); inFiles { // the project has not migrated yet, so no other host can serve it
		return nil
	}
	return m
}

// Elsewhere implements Site.
func (s *Shared) Elsewhere(ctx context.Context, id wire.ProjectID) bool {
	return s.ownerOf(ctx, id) != nil
}

// Relay implements Site. It returns true if it has relayed the request to the project's owner. It returns false if it has
// not, in which case this host serves the request itself unless there is an error.
//
// Relay tries the next owner only if the previous one has certainly not accepted the request. If the previous one had
// accepted it, the next owner would answer wire.CodeStaleSession, and some clients would then make the call a second time.
func (s *Shared) Relay(r *http.Request, id wire.ProjectID, body []byte, onResponse func(*http.Response)) (bool, error) {
	alreadyRelayed, err := s.peers.isRelayed(r, id)
	if err != nil {
		return false, err
	}
	if alreadyRelayed {
		inFiles, _ := s.local.Known(r.Context(), id)
		if !s.acceptsRequests() && !inFiles {
			return false, errDeclined
		}
		return false, nil
	}
	if len(body) == 0 { // any host can refuse an empty body
		return false, nil
	}

	for {
		owner := s.ownerOf(r.Context(), id)
		if owner == nil {
			return false, nil
		}
		if err := r.Context().Err(); err != nil {
			return false, err
		}
		err := relayToOwner(r, s.members, owner, id, body, func(resp *http.Response) {
			if resp.Header.Get(AnyHostHeader) != "" {
				s.anyHost.add(id)
			}
			onResponse(resp)
		})
		if !errors.Is(err, errNotAccepted) {
			return true, err
		}
		// relayToOwner has marked this owner as not answering, unless the request was cancelled. So ownerOf now selects
		// another host.
	}
}

// relayToOwner sends a request to one owner, and passes a successful response to onResponse.
func relayToOwner(r *http.Request, ms *members, owner *member, id wire.ProjectID, body []byte, onResponse func(*http.Response)) error {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	// A call may take minutes, and a frozen host still accepts connections. So instead of a timeout, probes decide
	// whether to keep waiting.
	watch := time.AfterFunc(probeInterval, func() {
		ms.probeUntilUnreachable(ctx, owner)
		cancel()
	})
	defer watch.Stop()

	sending := &revocableBody{rest: body}
	resp, err := ms.peers.sendRelayed(ctx, owner, id, r.URL.EscapedPath(), sending)
	// After a lost response, a probe decides whether the owner is unreachable. A single loss must not reassign the
	// project, because calls with the owner's sessions would fail at the next host.
	responseLost := func() error {
		if ctx.Err() == nil {
			ms.probe(ctx, owner)
		}
		return errOwnerLost
	}
	if err != nil {
		if !sending.revoke() { // the transport has started to send the body, so the owner may have the request
			return responseLost()
		}
		if r.Context().Err() == nil {
			ms.setReachability(owner, unreachable, err)
		}
		return errNotAccepted
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		onResponse(resp)
		return nil
	}
	raw, _ := io.ReadAll(io.LimitReader(resp.Body, maxProblem))
	problem, _ := errors.AsType[*wire.Problem](wire.ParseProblem(resp.StatusCode, raw))
	switch problem.Code {
	case wire.CodeUnavailable:
		ms.setReachability(owner, declining, problem)
		return errNotAccepted
	case wire.CodeUnknown: // the error comes from a proxy between the hosts
		return responseLost()
	}
	return problem
}

// probeUntilUnreachable probes a member repeatedly, and returns when it does not respond or ctx ends.
func (ms *members) probeUntilUnreachable(ctx context.Context, m *member) {
	for {
		if _, reach := ms.probe(ctx, m); reach == unreachable {
			return
		}
		if err := pause.For(ctx, probeInterval); err != nil {
			return
		}
	}
}

func relayAssociatedData(id wire.ProjectID) []byte { return append([]byte(relayLabel), id[:]...) }

func (p *peers) sendRelayed(ctx context.Context, to *member, id wire.ProjectID, path string, body *revocableBody) (*http.Response, error) {
	mark, err := sealMessage(p.keys.Newest(), true, relayAssociatedData(id)) // only the authentication matters, not the content
	if err != nil {
		return nil, err
	}
	req, err := newPost(ctx, to, path, body)
	if err != nil {
		return nil, err
	}
	req.ContentLength = int64(len(body.rest))
	req.Header.Set(RelayHeader, base64.StdEncoding.EncodeToString(mark))
	return p.http.Do(req)
}

// isRelayed reports whether a request was relayed here by another host of the same runtime.
func (p *peers) isRelayed(r *http.Request, id wire.ProjectID) (bool, error) {
	mark := r.Header.Get(RelayHeader)
	if mark == "" {
		return false, nil
	}
	opens := func(key *keyring.Key) bool {
		_, err := openMessage[bool](key, mark, relayAssociatedData(id))
		return err == nil
	}
	if slices.ContainsFunc(p.keys.All(), opens) {
		return true, nil
	}
	// The sender may have noticed a key rotation first. If the cluster cannot be asked for the new key, refuse the request.
	// Treating it as not relayed could make hosts pass it back and forth, and a caller can make CatchUp fail on purpose by
	// sending many forged headers.
	if err := p.keys.CatchUp(r.Context()); err != nil {
		return false, err
	}
	return slices.ContainsFunc(p.keys.All(), opens), nil
}

// revocableBody is a request body that can be withdrawn as long as the transport has not started to read it.
type revocableBody struct {
	rest  []byte
	state atomic.Int32
}

const (
	bodyUnread = iota
	bodyRead
	bodyRevoked
)

// Read implements io.Reader.
func (b *revocableBody) Read(p []byte) (int, error) {
	b.state.CompareAndSwap(bodyUnread, bodyRead)
	if b.state.Load() == bodyRevoked {
		return 0, errNotAccepted
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	if len(b.rest) == 0 {
		return n, io.EOF
	}
	return n, nil
}

// revoke tries to withdraw the body, and returns true if it has succeeded. In that case no byte of the body has been or will
// be sent.
func (b *revocableBody) revoke() bool { return b.state.CompareAndSwap(bodyUnread, bodyRevoked) }

// anyHostProjects remembers the projects that this host may serve without being their owner.
type anyHostProjects struct {
	mu    sync.Mutex
	since map[wire.ProjectID]time.Time
}

func (a *anyHostProjects) add(id wire.ProjectID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.since == nil || len(a.since) >= maxAnyHostProjects {
		a.since = map[wire.ProjectID]time.Time{}
	}
	a.since[id] = time.Now()
}

func (a *anyHostProjects) contains(id wire.ProjectID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	since, ok := a.since[id]
	return ok && time.Since(since) < anyHostTime
}

// NeedsOwner cancels the effect of an earlier AnyHostHeader for a project. That is necessary when a later deployment
// has data, or callers with limits.
func (s *Shared) NeedsOwner(id wire.ProjectID) {
	s.anyHost.mu.Lock()
	defer s.anyHost.mu.Unlock()
	delete(s.anyHost.since, id)
}
