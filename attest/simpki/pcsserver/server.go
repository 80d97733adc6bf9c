package pcsserver

import (
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/simpki"
)

// ErrConfig says that a Server was configured without a PKI.
var ErrConfig = errors.New("pcsserver: bad configuration")

// Document identifies one kind of response, so that faults can be injected into it.
type Document string

// The documents that make a set of collateral.
const (
	TCBInfo    Document = "tcb"
	QEIdentity Document = "qe/identity"
	PCKCRL     Document = "pckcrl"
	RootCRL    Document = "rootcacrl"
)

// Names of headers, as Intel spells them.
const (
	TCBInfoChain    = "TCB-Info-Issuer-Chain"
	TCBInfoChainOld = "SGX-TCB-Info-Issuer-Chain"
	QEIdentityChain = "SGX-Enclave-Identity-Issuer-Chain"
	PCKCRLChain     = "SGX-PCK-CRL-Issuer-Chain"
	keyHeader       = "Ocp-Apim-Subscription-Key"
)

// Config describes a server.
type Config struct {
	// PKI is the simulated PKI whose collateral is served. Required.
	PKI *simpki.PKI
	// Clock returns the time for which collateral is served; nil means time.Now.
	Clock func() time.Time
	// PCCS makes the server answer as Intel's caching service does.
	PCCS bool
	// APIKey, if set, is required for every request except those for the root's revocation list, which Intel serves from
	// outside the API.
	APIKey string
	// FMSPCs lists the platform families for which TCB info exists; empty means all.
	FMSPCs [][6]byte
}

// Request is a request that a Server received.
type Request struct {
	Document Document
	Path     string
	Query    url.Values
	Key      bool // whether the request had the right API key
}

// maxLog bounds the log of requests.
const maxLog = 10_000

// Server is an http.Handler. It is safe for concurrent use.
type Server struct {
	config Config

	mu     sync.Mutex
	faults map[Document]*injection
	log    []Request
}

type injection struct {
	remaining int // how many more responses are faulty; negative means all
	fault     Fault
}

// New returns a server, or ErrConfig without a PKI.
func New(config Config) (*Server, error) {
	if config.PKI == nil {
		return nil, fmt.Errorf("%w: set Config.PKI", ErrConfig)
	}
	if config.Clock == nil {
		config.Clock = time.Now
	}
	return &Server{config: config, faults: map[Document]*injection{}}, nil
}

// Inject applies the fault f to the next n responses for the document d, or to all of them if n is negative. It replaces
// the document's previous fault, so n = 0 removes that fault.
func (s *Server) Inject(d Document, n int, f Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[d] = &injection{n, f}
}

// Requests returns the requests received so far, in order.
func (s *Server) Requests() []Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]Request(nil), s.log...)
}

// recordRequest logs a request, and returns the fault to apply to its response.
func (s *Server) recordRequest(r Request) Fault {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.log) < maxLog {
		s.log = append(s.log, r)
	}
	injected := s.faults[r.Document]
	if injected == nil || injected.remaining == 0 {
		return Fault{}
	}
	if injected.remaining > 0 {
		injected.remaining--
	}
	return injected.fault
}

// ServeHTTP answers one request.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	tee, document, known := parsePath(r.URL.Path)
	if !known || (document == RootCRL && !s.servesRootCRLAt(r.URL.Path)) {
		http.Error(w, "no such resource", http.StatusNotFound)
		return
	}
	if r.Method != http.MethodGet {
		http.Error(w, "GET only", http.StatusMethodNotAllowed)
		return
	}
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		http.Error(w, "malformed query", http.StatusBadRequest)
		return
	}

	hasKey := s.config.APIKey != "" && r.Header.Get(keyHeader) == s.config.APIKey
	fault := s.recordRequest(Request{Document: document, Path: r.URL.Path, Query: query, Key: hasKey})
	answer := emptyAnswer(http.StatusUnauthorized)
	if s.config.APIKey == "" || hasKey || document == RootCRL {
		at := s.config.Clock()
		if !fault.at.IsZero() {
			at = fault.at
		}
		answer = s.buildAnswer(tee, document, query, at)
	}
	answer.Header.Set("Request-ID", "simulated")
	if fault.change != nil {
		fault.change(answer)
	}
	answer.write(w, r)
}

// rootPath is the path of the distribution point for the root's revocation list.
const rootPath = "/IntelSGXRootCA.der"

// servesRootCRLAt reports whether this kind of server has the root's revocation list at path. A PCCS serves it within the
// API, and Intel only at the distribution point.
func (s *Server) servesRootCRLAt(path string) bool {
	if s.config.PCCS {
		return path != rootPath
	}
	return path == rootPath
}

// parsePath returns the TEE and the document that a path asks for, and whether the path is known.
func parsePath(path string) (attest.TEE, Document, bool) {
	if path == rootPath {
		return attest.SGX, RootCRL, true
	}
	for _, tee := range []attest.TEE{attest.SGX, attest.TDX} {
		rest, ok := strings.CutPrefix(path, "/"+string(tee)+"/certification/v4/")
		if !ok {
			continue
		}
		switch d := Document(rest); d {
		case TCBInfo, QEIdentity:
			return tee, d, true
		case PCKCRL, RootCRL: // only the SGX half of the API has the revocation lists
			if tee == attest.SGX {
				return tee, d, true
			}
		}
	}
	return "", "", false
}

// emptyAnswer returns a response with only a status code.
func emptyAnswer(status int) *Answer { return &Answer{Status: status, Header: http.Header{}} }

// buildAnswer returns the response before any fault is applied.
func (s *Server) buildAnswer(tee attest.TEE, document Document, query url.Values, at time.Time) *Answer {
	fmspc, ca, ok := parseQuery(document, query)
	if !ok {
		return emptyAnswer(http.StatusBadRequest)
	}
	if !s.knowsFamily(document, fmspc) {
		return emptyAnswer(http.StatusNotFound)
	}

	serve := s.config.PKI.CollateralFor
	if query.Get("update") == "early" {
		serve = s.config.PKI.EarlyCollateralFor
	}
	c, err := serve(tee, fmspc, ca, at)
	if err != nil {
		return emptyAnswer(http.StatusInternalServerError)
	}

	switch document {
	case TCBInfo:
		headerName := TCBInfoChain
		if s.config.PCCS {
			headerName = TCBInfoChainOld
		}
		return signedAnswer(c.TCBInfo, headerName, c.TCBSigningChain, query)
	case QEIdentity:
		return signedAnswer(c.QEIdentity, QEIdentityChain, c.TCBSigningChain, query)
	case PCKCRL:
		chain, err := s.config.PKI.IssuerChain(ca)
		if err != nil {
			return emptyAnswer(http.StatusInternalServerError)
		}
		a := s.crlAnswer(c.PCKCRL, query.Get("encoding"))
		a.Header.Set(PCKCRLChain, EncodeChain(chain))
		return a
	default: // RootCRL
		if s.config.PCCS {
			return s.crlAnswer(c.RootCRL, "")
		}
		return s.crlAnswer(c.RootCRL, "der")
	}
}

// parseQuery returns the platform family and the CA that a request names, and whether its parameters are valid. The family
// is zero unless the document is TCBInfo, and the CA is the platform CA unless the document is PCKCRL.
func parseQuery(document Document, query url.Values) (fmspc [6]byte, ca simpki.CA, ok bool) {
	for _, values := range query {
		if len(values) != 1 {
			return fmspc, "", false
		}
	}
	update := query.Get("update")
	if update != "" && update != "early" && update != "standard" {
		return fmspc, "", false
	}
	if update != "" && query.Get("tcbEvaluationDataNumber") != "" {
		return fmspc, "", false
	}

	ca = simpki.PlatformCA
	switch document {
	case TCBInfo:
		raw, err := hex.DecodeString(query.Get("fmspc"))
		if err != nil || len(raw) != len(fmspc) {
			return fmspc, "", false
		}
		copy(fmspc[:], raw)
	case PCKCRL:
		ca = simpki.CA(query.Get("ca"))
		encoding := query.Get("encoding")
		knownCA := ca == simpki.PlatformCA || ca == simpki.ProcessorCA
		knownEncoding := encoding == "" || encoding == "der" || encoding == "pem"
		if !knownCA || !knownEncoding {
			return fmspc, "", false
		}
	}
	return fmspc, ca, true
}

// knowsFamily reports whether the server has the document for a platform family. Only TCB info depends on the family.
func (s *Server) knowsFamily(document Document, fmspc [6]byte) bool {
	if document != TCBInfo || len(s.config.FMSPCs) == 0 {
		return true
	}
	for _, f := range s.config.FMSPCs {
		if f == fmspc {
			return true
		}
	}
	return false
}

// signedAnswer returns a response with a signed document, and its chain in the header called headerName. If the query asks
// for a different evaluation number, the status is 404 for a future one, and 410 for one that is no longer published.
func signedAnswer(body []byte, headerName string, chain []byte, query url.Values) *Answer {
	a := &Answer{Status: http.StatusOK, Header: http.Header{"Content-Type": {"application/json"}}, Body: body}
	a.Header.Set(headerName, EncodeChain(chain))
	asked := query.Get("tcbEvaluationDataNumber")
	if asked == "" {
		return a
	}
	want, wantErr := strconv.Atoi(asked)
	have, haveErr := evaluationNumber(body)
	switch {
	case wantErr != nil || haveErr != nil:
		return emptyAnswer(http.StatusBadRequest)
	case want > have:
		return emptyAnswer(http.StatusNotFound)
	case want < have:
		return emptyAnswer(http.StatusGone)
	}
	return a
}

func evaluationNumber(envelope []byte) (int, error) {
	type body struct {
		Number int `json:"tcbEvaluationDataNumber"`
	}
	var e struct {
		TCBInfo  *body `json:"tcbInfo"`
		Identity *body `json:"enclaveIdentity"`
	}
	if err := json.Unmarshal(envelope, &e); err != nil {
		return 0, err
	}
	if e.TCBInfo != nil {
		return e.TCBInfo.Number, nil
	}
	return e.Identity.Number, nil
}

// crlAnswer returns a response with a revocation list. Without an encoding, PCS sends PEM and PCCS sends hex.
func (s *Server) crlAnswer(der []byte, encoding string) *Answer {
	contentType := "application/pkix-crl"
	var body []byte
	switch {
	case encoding == "der":
		body = der
	case s.config.PCCS && encoding == "":
		body = []byte(hex.EncodeToString(der))
	default:
		contentType = "application/x-pem-file"
		body = pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
	}
	return &Answer{Status: http.StatusOK, Header: http.Header{"Content-Type": {contentType}}, Body: body}
}

// EncodeChain percent-encodes a PEM chain for a header, as Intel does.
func EncodeChain(chain []byte) string {
	return strings.ReplaceAll(url.QueryEscape(string(chain)), "+", "%20")
}
