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

	"github.com/claviger/claviger/enclave/functions/internal/project"
	"github.com/claviger/claviger/enclave/functions/internal/site"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/revision"
)

// Handler serves the protocol over plain HTTP. The machine's host is the adversary, so TLS that ends in front of the enclave would add nothing
// to the seals.
//
//	GET  /v1/runtime                          constraint, public key, session
//	GET  /v1/runtime/key                      the key service's signed statement of that key
//	POST /v1/projects/{project}/deployments   a sealed deployment
//	POST /v1/functions/{project}/{name}       a sealed call
//	GET  /v1/functions/{project}              an upgrade to frames for calls, which only Claviger's daemons accept
//	POST /v1/orders                           a sealed order of an owner: list, delete, logs, secrets, the steps of a move
//	POST /v1/peers                            sealed questions of other Hosts of the Table
//
// Both GET routes take ?key_version=N, by which a client tells the host of a rotation. With ?project=ID, the session is one of the Host that
// serves that project. Hosts of a Table relay the requests of a project to that Host.
func (h *Host) Handler() http.Handler { return h.handler }

const keyPath = "/v1/runtime/key"

// server is the HTTP side of a Host.
type server struct{ host *Host }

func (h *Host) routes() http.Handler {
	s, mux := server{h}, http.NewServeMux()
	for _, route := range []struct {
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
	} {
		mux.HandleFunc(route.method+" "+route.path, func(w http.ResponseWriter, r *http.Request) {
			if err := route.serve(w, r); err != nil {
				s.writeError(w, err)
			}
		})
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
	errNoResource = &wire.Problem{Status: http.StatusNotFound, Code: wire.CodeNotFound, Detail: "there is no such resource"}
	errInFlight   = errors.New("functions: too many calls are in flight")
)

// catchUp gets the version of the key that a client knows of. If that fails, the client gets the one that the host has.
func (s server) catchUp(r *http.Request) {
	version, err := strconv.ParseUint(r.URL.Query().Get(wire.VersionParameter), 10, 64)
	if err == nil && version > s.host.keys.Newest().Version {
		_ = s.host.keys.Refresh(r.Context())
	}
}

// serveKey passes the key service's statement to callers that cannot ask for it. The statement proves itself.
func (s server) serveKey(w http.ResponseWriter, r *http.Request) error {
	s.catchUp(r)
	statement := s.host.keys.Newest().Statement
	if statement == nil {
		statement = s.host.cfg.KeyStatement
	}
	if len(statement) == 0 {
		return &wire.Problem{Status: http.StatusNotFound, Code: wire.CodeNotFound, Detail: "this function host has no signed key statement from the cluster"}
	}
	return writeJSON(w, statement)
}

func (s server) serveRuntime(w http.ResponseWriter, r *http.Request) error {
	s.catchUp(r)
	var of *wire.ProjectID
	if id, err := wire.ParseProjectID(r.URL.Query().Get(wire.ProjectParameter)); err == nil {
		of = &id
	}
	session, speaks := s.host.pool.Site().Session(r.Context(), of)
	w.Header().Set(revision.Header, strconv.FormatUint(speaks, 10))
	reader, err := revision.Parse(r.Header.Values(revision.Header))
	if err != nil {
		reader = 1
	}
	doc, err := revision.For(wire.RuntimeDocument{
		Constraint: s.host.cfg.Runtime, PublicKey: base64.StdEncoding.EncodeToString(s.host.PublicKey()), Session: base64.StdEncoding.EncodeToString(session[:]),
	}, reader)
	if err != nil {
		return err
	}
	return writeJSON(w, doc)
}

func (s server) serveCall(w http.ResponseWriter, r *http.Request) error {
	var hash string
	return s.serveProject(w, r, map[string]*string{"code_hash": &hash}, func(ctx context.Context, id wire.ProjectID, sealed []byte) ([]byte, error) {
		code, err := wire.ParseCodeHash(hash)
		if err != nil {
			return nil, err
		}
		reply, anyHost, err := s.call(ctx, id, r.PathValue("name"), code, sealed)
		if anyHost && r.Header.Get(site.RelayHeader) != "" {
			w.Header().Set(site.AnyHostHeader, "1")
		}
		return reply, err
	})
}

// call runs a call here. AnyHost says that its project needs no owner.
func (s server) call(ctx context.Context, id wire.ProjectID, function string, code wire.CodeHash, sealed []byte) (reply []byte, anyHost bool, err error) {
	reply, err = s.host.call(ctx, id, function, code, sealed)
	if shared := s.host.shared.Load(); shared != nil {
		if anyHost = s.host.pool.Stateless(id); !anyHost {
			shared.NeedsOwner(id)
		}
	}
	return reply, anyHost, err
}

// request is a request whose body has arrived, over HTTP or in a frame.
type request interface {
	// relay passes it to the owner of the project, if that is another host.
	relay(ctx context.Context, id wire.ProjectID) (relayed bool, err error)
	// run returns the sealed reply, or none if it has written the response itself.
	run(ctx context.Context) ([]byte, error)
	writeReply(reply []byte, deadline time.Time) error
}

// documentRequest is a request over HTTP.
type documentRequest struct {
	server
	w       http.ResponseWriter
	r       *http.Request
	body    []byte
	members map[string]*string // of the body, beside "request"
	handle  func(ctx context.Context, sealed []byte) ([]byte, error)
}

func (d *documentRequest) relay(_ context.Context, id wire.ProjectID) (bool, error) {
	return d.server.relay(d.w, d.r, id, d.body)
}

func (d *documentRequest) run(ctx context.Context) ([]byte, error) {
	d.members["request"] = new(string)
	if err := wire.ParseDocument(d.body, d.members, false); err != nil {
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

// serveProject serves a request whose path names a project.
func (s server) serveProject(w http.ResponseWriter, r *http.Request, members map[string]*string, run func(context.Context, wire.ProjectID, []byte) ([]byte, error)) error {
	id, err := wire.ParseProjectID(r.PathValue("project"))
	if err != nil {
		return err
	}
	body, free, err := readBody(w, r, s.host.bodies)
	defer free()
	if err != nil {
		return err
	}
	return s.dispatch(r.Context(), id, &documentRequest{s, w, r, body, members, func(ctx context.Context, sealed []byte) ([]byte, error) { return run(ctx, id, sealed) }})
}

// dispatch answers a request of a project, here or at its owner. The body is whole before the request takes a permit, so slow senders keep nobody
// out. A relayed request takes a permit only at the owner.
func (s server) dispatch(ctx context.Context, id wire.ProjectID, r request) error {
	done, err := s.host.pool.Await(ctx, id)
	if err != nil {
		return err
	}
	defer done()
	if relayed, err := r.relay(ctx, id); relayed || err != nil {
		return err
	}
	return s.answer(ctx, r)
}

// serveOrder opens an order to learn its project. An order on another host would make calls fail that have used fetch.
func (s server) serveOrder(w http.ResponseWriter, r *http.Request) error {
	body, free, err := readBody(w, r, s.host.bodies)
	defer free()
	if err != nil {
		return err
	}
	return s.answer(r.Context(), &documentRequest{s, w, r, body, map[string]*string{}, func(ctx context.Context, sealed []byte) ([]byte, error) {
		if id, ok := s.host.projectOfOrder(ctx, sealed); ok {
			if relayed, err := s.relay(w, r, id, body); relayed || err != nil {
				return nil, err
			}
		}
		return s.host.Order(ctx, sealed)
	}})
}

// servePeer takes no permit, because hosts that are full would wait for each other.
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

// relay copies the response of the project's owner, and keeps none of it in memory.
func (s server) relay(w http.ResponseWriter, r *http.Request, id wire.ProjectID, body []byte) (bool, error) {
	at, _ := s.host.pool.SiteOf(id)
	return at.Relay(r, id, body, func(resp *http.Response) {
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
		_, _ = io.Copy(struct{ io.Writer }{w}, io.LimitReader(resp.Body, size)) // a reply that is cut short does not open
	})
}

// answer runs a request under a permit, and writes its reply.
func (s server) answer(ctx context.Context, r request) error {
	h := s.host
	select {
	case h.permits <- struct{}{}:
	default:
		return errInFlight
	}
	permitted := true
	leave := func() {
		if permitted {
			permitted = false
			<-h.permits
		}
	}
	defer leave()
	ctx, cancel := h.pool.WithCallTime(ctx)
	defer cancel()
	reply, err := r.run(ctx)
	if err != nil || reply == nil {
		return err
	}
	// A slow reader keeps no permit, unless other bodies leave no room for the JSON and the buffer that it is made in.
	size := int64(base64.StdEncoding.EncodedLen(len(reply)))
	if beyond := max(0, 2*size-httpserver.Own); h.bodies.Reserve(beyond) {
		defer h.bodies.Release(beyond)
		leave()
	}
	return r.writeReply(reply, time.Now().Add(bodyPace.Time(size)))
}

// writeError answers in the clear.
func (s server) writeError(w http.ResponseWriter, err error) {
	is := func(target error) bool { return errors.Is(err, target) }
	p, decided := err.(*wire.Problem)
	switch {
	case decided:
	case is(ErrTooLarge), is(mail.ErrTooLarge):
		p = &wire.Problem{Status: http.StatusRequestEntityTooLarge, Code: wire.CodeTooLarge, Detail: err.Error()}
	case is(wire.ErrCannotOpen):
		p = &wire.Problem{Status: http.StatusBadRequest, Code: wire.CodeCannotOpen, Detail: err.Error()}
	case is(project.ErrBusy), is(project.ErrCrowded), is(project.ErrHeld), is(errInFlight), is(errBodies):
		s.host.calls.Busy(true)
		p = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeBusy, Detail: err.Error() + "; try again"}
	case is(wire.ErrUnreached): // without the cause, which may name addresses of the site
		s.host.calls.Busy(false)
		p = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeBusy, Detail: wire.ErrUnreached.Error()}
	case is(errLength):
		p = &wire.Problem{Status: http.StatusLengthRequired, Code: wire.CodeBadRequest, Detail: err.Error()}
	case is(errTimeout):
		w.Header().Set("Connection", "close")
		p = &wire.Problem{Status: http.StatusRequestTimeout, Code: wire.CodeTimeout, Detail: err.Error()}
	case is(project.ErrClosed):
		p = &wire.Problem{Status: http.StatusServiceUnavailable, Code: wire.CodeUnavailable, Detail: "the runtime is shutting down; try another host"}
	case is(ErrFormat):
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
	if err == nil {
		httpserver.Write(w, http.StatusOK, "application/json", append(raw, '\n'))
	}
	return err
}
