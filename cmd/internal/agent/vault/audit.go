package vault

import (
	"cmp"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/sealapi"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// withAudit records each request to next in the agent's audit file, before any part of the response is sent.
func (s *server) withAudit(next http.Handler) http.Handler {
	if s.agent.Audit == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, trace := agent.WithTrace(r.Context())
		r = r.WithContext(ctx)
		line := agent.AuditLine{Type: "request", Request: describeRequest(r)}
		if s.hasValidToken(r) {
			line.Auth.DisplayName = "claviger-agent"
		}
		// Withholding the response would not undo a change of min_decryption_version, so that request is also recorded beforehand.
		if keyConfigPath.MatchString(r.URL.Path) && s.agent.Audit.Record(line) != nil {
			refuseUnrecorded(w, r)
			return
		}
		next.ServeHTTP(&auditedWriter{ResponseWriter: w, request: r, record: func(status int, hasData bool) error {
			line.Type = "response"
			line.Response = trace.Response(status)
			line.Error = auditError(status, hasData)
			return s.agent.Audit.Record(line)
		}}, r)
	})
}

var (
	keyConfigPath = lazyregexp.New(`transit/keys/[^/]+/config$`)
	// tokenInPath matches tokens of the agent and of Vault, which old clients put into paths such as auth/token/lookup/TOKEN.
	tokenInPath = lazyregexp.New(`(?s)^(auth/token/[^/]+/).+|(?:` +
		regexp.QuoteMeta(vaultTokenPrefix) + `|` + regexp.QuoteMeta(sealingTokenPrefix) + `)[A-Z2-7]{26,}`)
)

// operations has Vault's name for each method.
var operations = map[string]string{
	"GET": "read", "HEAD": "header", "LIST": "list", "POST": "update", "PUT": "update", "PATCH": "patch", "DELETE": "delete",
}

func describeRequest(r *http.Request) agent.AuditRequest {
	path := strings.TrimPrefix(r.URL.Path, "/v1/")
	mount, _, _ := strings.Cut(path, "/")
	request := agent.AuditRequest{
		ID:        agent.RequestID(r.Context()),
		Operation: cmp.Or(operations[r.Method], "unknown"),
		MountType: mountTypes[mount],
		Path:      agent.AuditPath(tokenInPath.ReplaceAllString(path, "${1}REDACTED")),
	}
	if isList, _ := strconv.ParseBool(r.URL.Query().Get("list")); isList && r.Method == http.MethodGet {
		request.Operation = "list"
	}
	if from, err := netip.ParseAddrPort(r.RemoteAddr); err == nil {
		request.RemoteAddress = from.Addr().String()
		request.RemotePort = from.Port()
	}
	if socket, ok := r.Context().Value(http.LocalAddrContextKey).(socketAddr); ok {
		request.Caller = socket.caller
	}
	return request
}

// auditError describes a failure by its status. The message that the client gets can quote the name of an option in the body.
func auditError(status int, hasData bool) string {
	switch {
	case status < http.StatusBadRequest:
		return ""
	case hasData: // the caller can choose this status, with partial_failure_response_code
		return "items of the batch failed, and any others were served"
	case status == http.StatusForbidden:
		return "permission denied"
	}
	return strings.ToLower(http.StatusText(status))
}

func refuseUnrecorded(w http.ResponseWriter, r *http.Request) {
	if isForSealAPI(r) {
		sealapi.RefuseUnrecorded(w)
		return
	}
	httpserver.Write(w, http.StatusServiceUnavailable, "application/json", fmt.Appendf(nil, `{"errors":[%q]}`, agent.ErrNotRecorded))
}

// auditedWriter lets a response pass only after it is recorded. Handlers must call WriteHeader, as httpserver.Write does.
type auditedWriter struct {
	http.ResponseWriter
	request  *http.Request
	record   func(status int, hasData bool) error
	hasData  bool
	recorded bool
}

// noteDataForAudit tells the audit file, if there is one, that the response carries data whatever its status is.
func noteDataForAudit(w http.ResponseWriter) {
	if audited, ok := w.(*auditedWriter); ok {
		audited.hasData = true
	}
}

func (w *auditedWriter) WriteHeader(status int) {
	if w.record(status, w.hasData) != nil {
		refuseUnrecorded(w.ResponseWriter, w.request)
		return
	}
	w.recorded = true
	w.ResponseWriter.WriteHeader(status)
}

func (w *auditedWriter) Write(body []byte) (int, error) {
	if !w.recorded {
		return 0, agent.ErrNotRecorded
	}
	return w.ResponseWriter.Write(body)
}

// Unwrap lets an http.ResponseController set deadlines.
func (w *auditedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// callerListener attaches the peer's process to each connection's local address, which net/http passes to handlers.
type callerListener struct{ *net.UnixListener }

type callerConn struct {
	*net.UnixConn
	address socketAddr
}

type socketAddr struct {
	net.Addr
	caller *agent.Process
}

func (l callerListener) Accept() (net.Conn, error) {
	conn, err := l.AcceptUnix()
	if err != nil {
		return nil, err
	}
	return &callerConn{UnixConn: conn, address: socketAddr{Addr: conn.LocalAddr(), caller: peerProcess(conn)}}, nil
}

func (c *callerConn) LocalAddr() net.Addr { return c.address }
