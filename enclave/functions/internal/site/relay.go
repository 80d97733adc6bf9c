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

// One host owns each project, and the others relay its requests there as they came. Ownership is a hint: two hosts may both serve a project,
// and the version behind the register decides between their commits.
const (
	// RelayHeader marks a relayed request, which is not relayed again. Its value is sealed. Otherwise a caller could choose the host, and so
	// have its limits counted at each one.
	RelayHeader = "Claviger-Relayed"
	// AnyHostHeader is in the owner's response if the project needs no owner: it has no data, and no caller with limits.
	AnyHostHeader = "Claviger-Any-Host"

	relayLabel  = "claviger/functions/relay/v1"
	anyHostTime = time.Minute // for which a host relies on AnyHostHeader
	mostAnyHost = 1 << 14     // projects
	maxProblem  = 64 << 10    // bytes
)

// Answers to the caller.
var (
	errDeclined  = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeUnavailable, Detail: "this host is shutting down, or cannot reach its database; try another host"}
	errOwnerLost = &wire.Problem{Status: http.StatusBadGateway, Code: wire.CodeInternal, Detail: "the function host that serves the project did not respond; it is unknown whether the request ran"}
)

// errNotTaken says that the owner has certainly not begun with a request.
var errNotTaken = errors.New("functions: the host that serves the project did not accept the request")

// owner returns the member that serves a project, or nil for this process.
func (s *Shared) owner(ctx context.Context, id wire.ProjectID) *member {
	m := s.members.first(id[:], s.willing(), possibleOwner)
	if m == nil || s.anyHost.has(id) {
		return nil
	}
	if here, _ := s.local.Known(ctx, id); here { // no other host has it yet
		return nil
	}
	return m
}

// Elsewhere implements Site.
func (s *Shared) Elsewhere(ctx context.Context, id wire.ProjectID) bool {
	return s.owner(ctx, id) != nil
}

// Relay implements Site. A request goes to the next owner only if the one before has certainly not taken it. Otherwise the next one would answer
// wire.CodeStaleSession, and some clients would make the call a second time.
func (s *Shared) Relay(r *http.Request, id wire.ProjectID, body []byte, answer func(*http.Response)) (bool, error) {
	if relayed, err := s.peers.relayed(r, id); err != nil {
		return false, err
	} else if relayed {
		if here, _ := s.local.Known(r.Context(), id); !s.willing() && !here {
			return false, errDeclined
		}
		return false, nil
	}
	for len(body) > 0 { // each host can refuse an empty body
		owner := s.owner(r.Context(), id)
		if owner == nil {
			break
		}
		if err := r.Context().Err(); err != nil {
			return false, err
		}
		err := relay(r, s.members, owner, id, body, func(resp *http.Response) {
			if resp.Header.Get(AnyHostHeader) != "" {
				s.anyHost.add(id)
			}
			answer(resp)
		})
		if !errors.Is(err, errNotTaken) {
			return true, err
		}
	}
	return false, nil
}

// relay sends a request to one owner.
func relay(r *http.Request, ms *members, owner *member, id wire.ProjectID, body []byte, answer func(*http.Response)) error {
	ctx, cancel := context.WithCancel(r.Context())
	defer cancel()
	// A call may take minutes, and a frozen host accepts connections. So a probe decides whether to wait on.
	watch := time.AfterFunc(probeEvery, func() {
		for {
			if _, now := ms.probe(ctx, owner); now == isSilent || pause.For(ctx, probeEvery) != nil {
				cancel()
				return
			}
		}
	})
	defer watch.Stop()

	sending := &revocableBody{rest: body}
	resp, err := ms.peers.relay(ctx, owner, id, r.URL.EscapedPath(), sending)
	// One lost answer must not move the project, because calls with the owner's sessions would fail at the next host.
	lost := func() error {
		if ctx.Err() == nil {
			ms.probe(ctx, owner)
		}
		return errOwnerLost
	}
	if err != nil {
		if !sending.revoke() {
			return lost()
		}
		if r.Context().Err() == nil {
			ms.note(owner, isSilent, err)
		}
		return errNotTaken
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusOK {
		answer(resp)
		return nil
	}
	raw, _ := io.ReadAll(io.LimitReader(resp.Body, maxProblem))
	problem, _ := errors.AsType[*wire.Problem](wire.ParseProblem(resp.StatusCode, raw))
	switch problem.Code {
	case wire.CodeUnavailable:
		ms.note(owner, declines, problem)
		return errNotTaken
	case wire.CodeUnknown: // from a proxy between the hosts
		return lost()
	}
	return problem
}

func relayPurpose(id wire.ProjectID) []byte { return append([]byte(relayLabel), id[:]...) }

func (p *peers) relay(ctx context.Context, to *member, id wire.ProjectID, path string, body *revocableBody) (*http.Response, error) {
	mark, err := seal(p.keys.Newest(), true, relayPurpose(id))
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

// relayed reports whether another host of the runtime has sent a request here.
func (p *peers) relayed(r *http.Request, id wire.ProjectID) (bool, error) {
	mark := r.Header.Get(RelayHeader)
	if mark == "" {
		return false, nil
	}
	opens := func(key *keyring.Key) bool {
		_, err := open[bool](key, mark, relayPurpose(id))
		return err == nil
	}
	if slices.ContainsFunc(p.keys.All(), opens) {
		return true, nil
	}
	// The sender may have noticed a rotation first. If that stays open, the request is refused. Hosts must not pass it back and forth, and
	// a caller can make the question fail by a crowd of false headers.
	if err := p.keys.CatchUp(r.Context()); err != nil {
		return false, err
	}
	return slices.ContainsFunc(p.keys.All(), opens), nil
}

// revocableBody knows whether the transport has begun to send it.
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
	if b.state.CompareAndSwap(bodyUnread, bodyRead); b.state.Load() == bodyRevoked {
		return 0, errNotTaken
	}
	n := copy(p, b.rest)
	if b.rest = b.rest[n:]; len(b.rest) == 0 {
		return n, io.EOF
	}
	return n, nil
}

// revoke reports whether no byte was sent. None will be sent then.
func (b *revocableBody) revoke() bool { return b.state.CompareAndSwap(bodyUnread, bodyRevoked) }

// anyHostProjects remembers the projects that this host may serve without being their owner.
type anyHostProjects struct {
	mu    sync.Mutex
	since map[wire.ProjectID]time.Time
}

func (a *anyHostProjects) add(id wire.ProjectID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.since == nil || len(a.since) >= mostAnyHost {
		a.since = map[wire.ProjectID]time.Time{}
	}
	a.since[id] = time.Now()
}

func (a *anyHostProjects) has(id wire.ProjectID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	since, ok := a.since[id]
	return ok && time.Since(since) < anyHostTime
}

// NeedsOwner ends what an owner's AnyHostHeader has allowed. A later deployment may have data, or callers with limits.
func (s *Shared) NeedsOwner(id wire.ProjectID) {
	s.anyHost.mu.Lock()
	defer s.anyHost.mu.Unlock()
	delete(s.anyHost.since, id)
}
