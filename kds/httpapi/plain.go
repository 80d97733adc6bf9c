package httpapi

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rs/cors"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// These limits bound the work that unknown clients can cause. Recent answers come from a cache, and few other requests run at once.
const (
	maxPlainRequests   = 4   // requests that reach the service at once; some read files, and an enclave has few threads
	plainRate          = 100 // requests per second that reach the service
	maxCachedBytes     = 4 << 20
	cacheEntryOverhead = 1024 // estimated bytes of an answer's headers and its entry in the map
	maxTargetLength    = 256  // bytes of the path and query of a GET
	minGzipSize        = 1400
	preflightSeconds   = 24 * 60 * 60 // how long a browser may cache a preflight answer
)

// plainHandler serves clients that cannot speak attested TLS, such as browsers.
type plainHandler struct {
	api         http.Handler
	slots       chan struct{} // a semaphore of size maxPlainRequests
	limiter     *rate.Limiter
	inFlight    singleflight.Group
	mu          sync.Mutex
	cache       map[string]*recordedAnswer
	cachedBytes int // counts all that was added since the cache was last cleared
}

// recordedAnswer is a response of the API, kept in memory so that it can be cached and sent to many clients.
type recordedAnswer struct {
	header  http.Header
	status  int
	body    []byte
	gzipped []byte // nil if compression gains too little
	etag    string
	expires time.Time
}

// Plain returns the part of the API that may be served to anybody over plain HTTP and HTTPS, also to browsers from any origin. h
// is the result of New. The routes are public, change nothing and need no evidence. Their answers are signed by the cluster, or
// can be checked against signed data. Clients must verify the signatures, because the owner of the TLS certificate can change any
// answer.
//
// Answers have this build's revision, even if the request names another. Clients must ignore unknown fields.
func Plain(h http.Handler) http.Handler {
	p := &plainHandler{
		api:     h,
		slots:   make(chan struct{}, maxPlainRequests),
		limiter: rate.NewLimiter(plainRate, plainRate),
		cache:   map[string]*recordedAnswer{},
	}
	return cors.New(cors.Options{
		AllowedOrigins:      []string{"*"},
		AllowedMethods:      append(readMethods(), http.MethodPost),
		AllowedHeaders:      []string{"Content-Type", api.RevisionHeader},
		ExposedHeaders:      []string{"ETag", "Retry-After", api.RevisionHeader},
		MaxAge:              preflightSeconds,
		AllowPrivateNetwork: true, // harmless, because all of this data is public
	}).Handler(p)
}

func (p *plainHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	rt, ok := plainRouteOf(r.URL.Path)
	switch {
	case !ok:
		refusePlain(w, http.StatusNotFound, api.CodeNotFound,
			"this address serves only the public API: "+plainPaths()+". Keys, verdicts and statements need attested TLS, at the node's API address")
	case rt.method == http.MethodPost && r.Method != http.MethodPost:
		w.Header().Set("Allow", http.MethodPost)
		refusePlain(w, http.StatusMethodNotAllowed, api.CodeNotFound, "this endpoint requires POST; see GET /v1/openapi.json")
	case rt.method == http.MethodGet && r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.Header().Set("Allow", strings.Join(readMethods(), ", "))
		refusePlain(w, http.StatusMethodNotAllowed, api.CodeNotFound, "method not allowed: use GET or HEAD")
	case rt.method == http.MethodPost:
		p.servePost(w, r)
	default:
		p.serveGet(w, r, rt)
	}
}

// plainRouteOf returns the route for a path, if Plain serves that route. It does not check the path's variables, because the
// API's router does that.
func plainRouteOf(path string) (route, bool) {
	for _, rt := range routes {
		if !rt.plain {
			continue
		}
		prefix, _, hasVariable := strings.Cut(rt.path, "{")
		if path == rt.path || (hasVariable && strings.HasPrefix(path, prefix)) {
			return rt, true
		}
	}
	return route{}, false
}

// plainPaths lists the paths that Plain serves, without their variables.
func plainPaths() string {
	var paths []string
	for _, rt := range routes {
		if rt.plain {
			prefix, _, _ := strings.Cut(rt.path, "{")
			paths = append(paths, prefix)
		}
	}
	return strings.Join(paths, ", ")
}

// serveGet serves a GET through a cache. Requests for the same URL within a short time share one call of the service.
func (p *plainHandler) serveGet(w http.ResponseWriter, r *http.Request, rt route) {
	target := r.URL.RequestURI()
	if len(target) > maxTargetLength {
		refusePlain(w, http.StatusBadRequest, api.CodeBadRequest, "the URL is too long")
		return
	}
	a := p.cachedAnswer(target)
	if a == nil {
		v, _, _ := p.inFlight.Do(target, func() (any, error) {
			if a := p.cachedAnswer(target); a != nil { // another request was faster
				return a, nil
			}
			a := p.callAPI(http.MethodGet, target, nil)
			if a.status == http.StatusOK {
				a.expires = time.Now().Add(rt.cacheFor)
				p.addToCache(target, a)
			}
			return a, nil
		})
		a = v.(*recordedAnswer)
	}
	if a.status == http.StatusOK {
		w.Header().Set("Cache-Control", "public, max-age="+strconv.Itoa(int(rt.cacheFor/time.Second)))
	}
	a.sendTo(w, r)
}

// servePost reads the whole body before it takes a slot, so that a slow sender does not delay other clients.
func (p *plainHandler) servePost(w http.ResponseWriter, r *http.Request) {
	body, err := httpserver.ReadBody(w, r, api.MaxKeyBody+1, nil)
	if err != nil {
		refusePlain(w, http.StatusRequestEntityTooLarge, api.CodeTooLarge, fmt.Sprintf("the body exceeds %d bytes, or ended early", api.MaxKeyBody))
		return
	}
	p.callAPI(http.MethodPost, r.URL.RequestURI(), body).sendTo(w, r)
}

// callAPI waits for a free slot, and passes the request on without any data about the client. The API's handler enforces
// the time limit.
func (p *plainHandler) callAPI(method, target string, body []byte) *recordedAnswer {
	if !p.limiter.Allow() {
		return busyAnswer()
	}
	select {
	case p.slots <- struct{}{}:
		defer func() { <-p.slots }()
	case <-time.After(time.Second):
		return busyAnswer()
	}
	r, err := http.NewRequest(method, "http://plain"+target, bytes.NewReader(body))
	if err != nil {
		return problemAnswer(http.StatusBadRequest, api.CodeBadRequest, "the URL is malformed")
	}
	r.Header.Set(api.RevisionHeader, strconv.FormatUint(api.KnownRevision(), 10))
	a := &recordedAnswer{header: http.Header{}}
	p.api.ServeHTTP(a, r)
	a.tagAndCompress()
	return a
}

func (p *plainHandler) cachedAnswer(target string) *recordedAnswer {
	p.mu.Lock()
	defer p.mu.Unlock()
	a := p.cache[target]
	if a == nil || time.Now().After(a.expires) {
		return nil
	}
	return a
}

func (p *plainHandler) addToCache(target string, a *recordedAnswer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	size := len(target) + len(a.body) + len(a.gzipped) + cacheEntryOverhead
	p.cachedBytes += size
	if p.cachedBytes > maxCachedBytes { // the cache is full: start again with only this answer
		clear(p.cache)
		p.cachedBytes = size
	}
	p.cache[target] = a
}

// Header, WriteHeader and Write make recordedAnswer an http.ResponseWriter for the API.

func (a *recordedAnswer) Header() http.Header { return a.header }

func (a *recordedAnswer) WriteHeader(status int) {
	if a.status == 0 {
		a.status = status
	}
}

func (a *recordedAnswer) Write(b []byte) (int, error) {
	a.WriteHeader(http.StatusOK)
	a.body = append(a.body, b...) // copy, because the API clears its buffer after the write
	return len(b), nil
}

// tagAndCompress completes a recorded answer. It computes the ETag, and a compressed body if that is worthwhile.
func (a *recordedAnswer) tagAndCompress() {
	a.WriteHeader(http.StatusOK) // sets the status only if the API has written none
	hash := sha256.Sum256(a.body)
	a.etag = base64.RawURLEncoding.EncodeToString(hash[:12])
	if a.status != http.StatusOK || len(a.body) < minGzipSize {
		return
	}

	var compressed bytes.Buffer
	z := gzip.NewWriter(&compressed)
	if _, err := z.Write(a.body); err != nil {
		return
	}
	if err := z.Close(); err != nil {
		return
	}
	if compressed.Len() < len(a.body) {
		a.gzipped = compressed.Bytes()
	}
}

// sendTo sends the answer, or 304 if the client has it already.
func (a *recordedAnswer) sendTo(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	for _, name := range []string{"Content-Type", "X-Content-Type-Options", "Retry-After", api.RevisionHeader} {
		if v := a.header.Get(name); v != "" {
			h.Set(name, v)
		}
	}

	body := a.body
	tag := a.etag
	h.Add("Vary", "Accept-Encoding")
	if a.gzipped != nil && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		body = a.gzipped
		tag += "-gzip"
		h.Set("Content-Encoding", "gzip")
	}
	if h.Get("Cache-Control") == "" { // serveGet sets this header for answers that may be cached
		h.Set("Cache-Control", "no-store")
	} else {
		h.Set("ETag", `"`+tag+`"`)
		if strings.Contains(r.Header.Get("If-None-Match"), `"`+tag+`"`) {
			h.Del("Content-Encoding")
			w.WriteHeader(http.StatusNotModified)
			return
		}
	}
	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(a.status)
	w.Write(body) // an error means that the client is gone
}

func busyAnswer() *recordedAnswer {
	a := problemAnswer(http.StatusServiceUnavailable, api.CodeBusy, "this node has too many concurrent requests; try again in a moment")
	a.header.Set("Retry-After", "1")
	return a
}

func problemAnswer(status int, code api.Code, detail string) *recordedAnswer {
	a := &recordedAnswer{header: http.Header{}}
	refusePlain(a, status, code, detail)
	a.tagAndCompress()
	return a
}

func refusePlain(w http.ResponseWriter, status int, code api.Code, detail string) {
	p := api.NewProblem(code, detail)
	p.Status = status
	body, err := api.MarshalFor(p, api.KnownRevision())
	if err != nil {
		body = []byte(`{"code":"internal"}`)
	}
	httpserver.Write(w, status, api.ProblemType, body)
}
