package functions

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/internal/keyring"
	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/revision"
)

// Handler serves the protocol over plain HTTP. Requests and replies are end-to-end encrypted, and the machine's host is the
// adversary, so TLS that terminates outside the enclave would add nothing.
//
//	GET  /v1/runtime                          the constraint, the public key and a session
//	GET  /v1/runtime/key                      the key service's signed statement of that key; with ?nonce=HEX, a new one
//	POST /v1/projects/{project}/deployments   an encrypted deployment
//	POST /v1/functions/{project}/{name}       an encrypted call
//	GET  /v1/functions/{project}              an upgrade to frames for calls, which only Claviger's daemons accept
//	POST /v1/orders                           an owner's encrypted order: list, delete, logs, secrets, or a migration step
//	POST /v1/peers                            encrypted requests from other Hosts of the Table
//
// Both /v1/runtime routes accept ?key_version=N, with which a client tells the Host about a key rotation. With ?project=ID,
// the session comes from the Host that owns that project. The Hosts of a Table relay a project's requests to that Host.
func (h *Host) Handler() http.Handler { return h.handler }

const keyPath = "/v1/runtime/key"

// server is the HTTP side of a Host.
type server struct{ host *Host }

func (h *Host) newHandler() http.Handler {
	s := server{h}
	mux := http.NewServeMux()
	routes := []struct {
		method, path string
		serve        func(http.ResponseWriter, *http.Request) error
	}{
		{http.MethodGet, "/v1/runtime", s.serveRuntime},
		{http.MethodGet, keyPath, s.serveKey},
		{http.MethodPost, "/v1/projects/{project}/deployments", s.serveDeploy},
		{http.MethodPost, "/v1/functions/{project}/{name}", s.serveCall},
		{http.MethodGet, "/v1/functions/{project}", s.serveFrames},
		{http.MethodPost, "/v1/orders", s.serveOrder},
		{http.MethodPost, site.PeersPath, s.servePeer},
	}
	for _, route := range routes {
		mux.HandleFunc(route.method+" "+route.path, func(w http.ResponseWriter, r *http.Request) {
			if err := route.serve(w, r); err != nil {
				s.writeError(w, err)
			}
		})
		// The pattern without a method catches all other methods. A route for GET also serves HEAD.
		mux.HandleFunc(route.path, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Allow", strings.Replace(route.method, http.MethodGet, "GET, HEAD", 1))
			httpserver.Refuse(w, http.StatusMethodNotAllowed, wire.CodeMethod, "this method is not allowed for the resource")
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { s.writeError(w, errNoResource) })
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(revision.Header, strconv.Itoa(wire.Speaks))
		mux.ServeHTTP(w, r)
	})
}

var (
	errNoResource   = &wire.Problem{Status: http.StatusNotFound, Code: wire.CodeNotFound, Detail: "there is no such resource"}
	errTooManyCalls = errors.New("functions: too many calls are in flight")
)

// refreshKeyIfBehind fetches the invocation key again if the client knows a newer version. If that fails, the client gets the
// version that the Host has.
func (s server) refreshKeyIfBehind(r *http.Request) {
	version, err := strconv.ParseUint(r.URL.Query().Get(wire.VersionParameter), 10, 64)
	if err == nil && version > s.host.keys.Newest().Version {
		_ = s.host.keys.Refresh(r.Context())
	}
}

// serveKey passes the key service's statement on to callers that cannot ask the key service. The statement is signed, so
// they need not trust this host.
func (s server) serveKey(w http.ResponseWriter, r *http.Request) error {
	s.refreshKeyIfBehind(r)
	statement := s.host.keys.Newest().Statement
	if statement == nil {
		statement = s.host.cfg.KeyStatement
	}
	if len(statement) == 0 {
		return &wire.Problem{
			Status: http.StatusNotFound,
			Code:   wire.CodeNotFound,
			Detail: "this function host has no signed key statement from the cluster",
		}
	}
	if query := r.URL.Query(); query.Has("nonce") {
		return s.serveNewestKey(w, r, statement, query.Get("nonce"))
	}
	return writeJSON(w, statement)
}

// serveNewestKey replaces the key in a statement with one that the cluster has signed after the caller chose its nonce.
func (s server) serveNewestKey(w http.ResponseWriter, r *http.Request, statement json.RawMessage, nonce string) error {
	var answer keyring.FreshStatement
	if err := json.Unmarshal(statement, &answer.KeyStatement); err != nil {
		return err
	}
	var err error
	answer.Key, answer.NoncePath, err = s.host.nonces.Ask(r.Context(), nonce)
	if err != nil {
		return err
	}
	return writeJSON(w, answer)
}

func (s server) serveRuntime(w http.ResponseWriter, r *http.Request) error {
	s.refreshKeyIfBehind(r)
	var projectID *wire.ProjectID
	if id, err := wire.ParseProjectID(r.URL.Query().Get(wire.ProjectParameter)); err == nil {
		projectID = &id
	}
	session, runtimeRevision := s.host.pool.Site().Session(r.Context(), projectID)
	w.Header().Set(revision.Header, strconv.FormatUint(runtimeRevision, 10))

	clientRevision, err := revision.Parse(r.Header.Values(revision.Header))
	if err != nil {
		clientRevision = 1 // treat a malformed header like a missing one
	}
	doc, err := revision.For(wire.RuntimeDocument{
		Constraint: s.host.cfg.Runtime,
		PublicKey:  base64.StdEncoding.EncodeToString(s.host.PublicKey()),
		Session:    base64.StdEncoding.EncodeToString(session[:]),
	}, clientRevision)
	if err != nil {
		return err
	}
	return writeJSON(w, doc)
}

func (s server) serveCall(w http.ResponseWriter, r *http.Request) error {
	var hash string // set when the body is parsed, before the handler runs
	members := map[string]*string{"code_hash": &hash}
	return s.serveProject(w, r, members, func(ctx context.Context, id wire.ProjectID, sealed []byte) ([]byte, error) {
		code, err := wire.ParseCodeHash(hash)
		if err != nil {
			return nil, err
		}
		reply, anyHost, err := s.callLocally(ctx, id, r.PathValue("name"), code, sealed)
		// Tell a host that has relayed this call that it can serve the project itself.
		if anyHost && r.Header.Get(site.RelayHeader) != "" {
			w.Header().Set(site.AnyHostHeader, "1")
		}
		return reply, err
	})
}

// callLocally runs a call on this host. The result anyHost says that the project needs no owning host, so that any host can
// serve it without relaying. If the project does need an owning host, callLocally makes this host forget any earlier hint
// to the contrary.
func (s server) callLocally(
	ctx context.Context, id wire.ProjectID, function string, code wire.CodeHash, sealed []byte,
) (reply []byte, anyHost bool, err error) {
	reply, err = s.host.call(ctx, id, function, code, sealed)
	if shared := s.host.shared.Load(); shared != nil {
		anyHost = s.host.pool.Stateless(id)
		if !anyHost {
			shared.NeedsOwner(id)
		}
	}
	return reply, anyHost, err
}

// request is a request whose body has arrived, over HTTP or in a frame.
type request interface {
	// tryRelay forwards the request to the host that owns the project, unless that is this host.
	tryRelay(ctx context.Context, id wire.ProjectID) (relayed bool, err error)
	// run executes the request and returns the encrypted reply. The reply is nil if run has written the response itself.
	run(ctx context.Context) ([]byte, error)
	writeReply(reply []byte, deadline time.Time) error
}

// documentRequest is a request that has arrived over HTTP, as a JSON document.
type documentRequest struct {
	server
	w       http.ResponseWriter
	r       *http.Request
	body    []byte
	members map[string]*string // where to store the body's members other than "request"
	handle  func(ctx context.Context, sealed []byte) ([]byte, error)
}

func (d *documentRequest) tryRelay(_ context.Context, id wire.ProjectID) (bool, error) {
	return d.server.relayToOwner(d.w, d.r, id, d.body)
}

func (d *documentRequest) run(ctx context.Context) ([]byte, error) {
	d.members["request"] = new(string)
	const refuseUnknownMembers = false // the value of allowUnknown
	if err := wire.ParseDocument(d.body, d.members, refuseUnknownMembers); err != nil {
		return nil, err
	}
	sealed, err := wire.ParseBase64("request", *d.members["request"])
	if err != nil {
		return nil, err
	}
	return d.handle(ctx, sealed)
}

func (d *documentRequest) writeReply(reply []byte, deadline time.Time) error {
	_ = http.NewResponseController(d.w).SetWriteDeadline(deadline)
	return writeJSON(d.w, wire.ReplyDocument{Reply: reply})
}

func (s server) serveDeploy(w http.ResponseWriter, r *http.Request) error {
	return s.serveProject(w, r, map[string]*string{}, s.host.deploy)
}

// projectHandler answers an encrypted request for a project.
type projectHandler func(ctx context.Context, id wire.ProjectID, sealed []byte) ([]byte, error)

// serveProject serves a request whose path names a project.
func (s server) serveProject(w http.ResponseWriter, r *http.Request, members map[string]*string, run projectHandler) error {
	id, err := wire.ParseProjectID(r.PathValue("project"))
	if err != nil {
		return err
	}
	body, free, err := readBody(w, r, s.host.bodies)
	defer free()
	if err != nil {
		return err
	}
	handle := func(ctx context.Context, sealed []byte) ([]byte, error) { return run(ctx, id, sealed) }
	return s.dispatch(r.Context(), id, &documentRequest{server: s, w: w, r: r, body: body, members: members, handle: handle})
}

// dispatch answers a request for a project, either here or at the host that owns the project. The body has arrived completely
// before the request takes one of the Config.MaxCalls permits, so slow senders cannot block others. A relayed request takes a
// permit only at the owning host.
func (s server) dispatch(ctx context.Context, id wire.ProjectID, r request) error {
	done, err := s.host.pool.Await(ctx, id)
	if err != nil {
		return err
	}
	defer done()
	if relayed, err := r.tryRelay(ctx, id); relayed || err != nil {
		return err
	}
	return s.runAndReply(ctx, r)
}

// serveOrder decrypts an order (a signed command of a project's owner) to find its project, and relays it to the host that
// owns that project. On another host, the order would conflict with concurrent calls. Calls that have used fetch cannot be
// retried, and would then fail.
func (s server) serveOrder(w http.ResponseWriter, r *http.Request) error {
	body, free, err := readBody(w, r, s.host.bodies)
	defer free()
	if err != nil {
		return err
	}
	handle := func(ctx context.Context, sealed []byte) ([]byte, error) {
		if id, ok := s.host.projectOfOrder(ctx, sealed); ok {
			if relayed, err := s.relayToOwner(w, r, id, body); relayed || err != nil {
				return nil, err
			}
		}
		return s.host.Order(ctx, sealed)
	}
	return s.runAndReply(r.Context(), &documentRequest{server: s, w: w, r: r, body: body, members: map[string]*string{}, handle: handle})
}

// servePeer answers another Host of the Table. It takes no permit, because Hosts at their limit would wait for each other.
func (s server) servePeer(w http.ResponseWriter, r *http.Request) error {
	shared := s.host.shared.Load()
	if shared == nil {
		return errNoResource
	}
	body, free, err := readBody(w, r, s.host.bodies)
	defer free()
	if err != nil {
		return err
	}
	reply, err := shared.ServePeer(r.Context(), body)
	if err != nil {
		return err
	}
	return writeJSON(w, wire.ReplyDocument{Reply: reply})
}

// relayToOwner forwards a request if another host owns the project, and reports whether it did. It streams the response
// without buffering it.
func (s server) relayToOwner(w http.ResponseWriter, r *http.Request, id wire.ProjectID, body []byte) (bool, error) {
	projectSite, _ := s.host.pool.SiteOf(id)
	return projectSite.Relay(r, id, body, func(resp *http.Response) {
		s.host.calls.Relayed()
		size := int64(wire.MaxDocument)
		if resp.ContentLength >= 0 && resp.ContentLength < size {
			size = resp.ContentLength
			w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
		}
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(bodyPace.Time(size)))
		// The struct hides all methods of w but Write. Errors are ignored, because the client cannot decrypt a truncated reply.
		_, _ = io.Copy(struct{ io.Writer }{w}, io.LimitReader(resp.Body, size))
	})
}

// runAndReply runs a request under a permit, and writes its reply.
func (s server) runAndReply(ctx context.Context, r request) error {
	h := s.host
	select {
	case h.permits <- struct{}{}:
	default:
		return errTooManyCalls
	}
	holdsPermit := true
	releasePermit := func() {
		if holdsPermit {
			holdsPermit = false
			<-h.permits
		}
	}
	defer releasePermit()

	ctx, cancel := h.pool.WithCallTime(ctx)
	defer cancel()
	reply, err := r.run(ctx)
	if err != nil || reply == nil {
		return err
	}

	// Release the permit before writing, so that a slow reader does not hold it. That requires reserving memory for the JSON
	// and its encoding buffer. If the budget is exhausted, the request keeps its permit instead.
	size := int64(base64.StdEncoding.EncodedLen(len(reply)))
	needed := 2 * size                     // the JSON and its encoding buffer
	extra := max(0, needed-httpserver.Own) // each request may use httpserver.Own bytes without a reservation
	if h.bodies.Reserve(extra) {
		defer h.bodies.Release(extra)
		releasePermit()
	}
	return r.writeReply(reply, time.Now().Add(bodyPace.Time(size)))
}

// writeError answers with an unencrypted problem document.
func (s server) writeError(w http.ResponseWriter, err error) {
	is := func(target error) bool { return errors.Is(err, target) }
	p, isProblem := err.(*wire.Problem)
	switch {
	case isProblem: // send it as it is
	case is(client.ErrTooLarge), is(mail.ErrTooLarge):
		p = &wire.Problem{Status: http.StatusRequestEntityTooLarge, Code: wire.CodeTooLarge, Detail: err.Error()}
	case is(wire.ErrCannotOpen):
		p = &wire.Problem{Status: http.StatusBadRequest, Code: wire.CodeCannotOpen, Detail: err.Error()}
	case is(project.ErrBusy), is(project.ErrCrowded), is(project.ErrHeld), is(errTooManyCalls), is(errBodyBudget):
		const atCapacity = true
		s.host.calls.Busy(atCapacity)
		p = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeBusy, Detail: err.Error() + "; try again"}
	case is(wire.ErrUnreached): // omit the cause, which may contain internal addresses
		const notAtCapacity = false
		s.host.calls.Busy(notAtCapacity)
		p = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeBusy, Detail: wire.ErrUnreached.Error()}
	case is(errNoContentLength):
		p = &wire.Problem{Status: http.StatusLengthRequired, Code: wire.CodeBadRequest, Detail: err.Error()}
	case is(errBodyTimeout):
		w.Header().Set("Connection", "close")
		p = &wire.Problem{Status: http.StatusRequestTimeout, Code: wire.CodeTimeout, Detail: err.Error()}
	case is(project.ErrClosed):
		p = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeUnavailable, Detail: "the runtime is shutting down; try another host"}
	case is(client.ErrFormat):
		p = &wire.Problem{Status: http.StatusBadRequest, Code: wire.CodeBadRequest, Detail: err.Error()}
	default:
		p = &wire.Problem{Status: http.StatusInternalServerError, Code: wire.CodeInternal, Detail: "the runtime failed; it is unknown whether the call ran"}
	}
	if p.Code == wire.CodeBusy {
		w.Header().Set("Retry-After", "1")
	}
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(bodyPace.Grace))
	httpserver.Refuse(w, p.Status, p.Code, p.Detail)
}

func writeJSON(w http.ResponseWriter, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	httpserver.Write(w, http.StatusOK, "application/json", append(raw, '\n'))
	return nil
}
