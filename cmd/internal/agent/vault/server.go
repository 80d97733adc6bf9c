package vault

import (
	"cmp"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/httpserver"
)

// server answers the requests of Vault's clients.
type server struct {
	agent *agent.Agent
	token []byte
	keys  map[string]keyKind // of --vault-key

	noSecrets bool
}

// object is a JSON object of a reply.
type object = map[string]any

// reply is a status with its JSON body.
type reply struct {
	status int
	body   any
}

// envelope is the body of most replies. Statically typed clients require all of its members, although they use only "data".
type envelope struct {
	Data          any       `json:"data"`
	RequestID     string    `json:"request_id"`
	LeaseID       string    `json:"lease_id"`
	LeaseDuration int       `json:"lease_duration"`
	Renewable     bool      `json:"renewable"`
	WrapInfo      *struct{} `json:"wrap_info"`
	Warnings      []string  `json:"warnings"`
	Auth          *struct{} `json:"auth"`
	MountType     string    `json:"mount_type"`
}

// dataReply returns a successful reply with v in an envelope.
func dataReply(v any) reply { return reply{status: http.StatusOK, body: &envelope{Data: v}} }

var mountTypes = map[string]string{"secret": "kv", "transit": "transit", "auth": "token", "claviger": "claviger"}

// httpError is an error with an HTTP status. Its text never contains a value from a request's body.
type httpError struct {
	status     int
	text       string
	failsBatch bool // the error fails a whole batch, and not just one item
}

func (e *httpError) Error() string { return e.text }

func httpErrorf(status int, format string, args ...any) error {
	return &httpError{status: status, text: fmt.Sprintf(format, args...)}
}

func badRequest(format string, args ...any) error {
	return httpErrorf(http.StatusBadRequest, format, args...)
}

// statusOf returns the HTTP status for an error. It returns 404 only for a secret that does not exist, because clients then continue
// without the secret.
func statusOf(err error) int {
	if httpErr, ok := errors.AsType[*httpError](err); ok {
		return httpErr.status
	}
	switch {
	case errors.Is(err, agent.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, agent.ErrRefused):
		return http.StatusForbidden
	case errors.Is(err, agent.ErrUnconfirmed): // the request is valid, and will succeed later
		return http.StatusServiceUnavailable
	case errors.Is(err, agent.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, agent.ErrLimit):
		return http.StatusTooManyRequests
	case errors.Is(err, agent.ErrAway):
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	answer, err := s.route(w, r)
	if err != nil {
		httpserver.DiscardBody(w, r)
		texts := []string{err.Error()}
		if errors.Is(err, agent.ErrNotFound) {
			texts = texts[:0] // Vault's Go client recognizes "no such secret" only by an empty list
		}
		answer = reply{status: statusOf(err), body: object{"errors": texts}}
	}
	if e, ok := answer.body.(*envelope); ok {
		mount, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/v1/"), "/")
		e.RequestID = agent.RequestID(r.Context())
		e.MountType = mountTypes[mount]
		noteDataForAudit(w)
	}
	body, err := json.Marshal(answer.body)
	if err != nil { // do not report err, because it could quote a secret
		answer.status = http.StatusInternalServerError
		body = []byte(`{"errors":["the reply could not be encoded"]}`)
	}
	httpserver.Write(w, answer.status, "application/json", body)
}

func (s *server) route(w http.ResponseWriter, r *http.Request) (reply, error) {
	path, ok := strings.CutPrefix(r.URL.Path, "/v1/")
	switch {
	case ok && statusMembers[path] != nil:
		return s.serveStatus(r, path)
	case !slices.Contains([]string{"", "root"}, strings.Trim(r.Header.Get("X-Vault-Namespace"), "/")):
		return reply{}, badRequest("the Claviger agent has no namespaces: unset VAULT_NAMESPACE")
	case !slices.Contains([]string{"", "0", "0s"}, r.Header.Get("X-Vault-Wrap-Ttl")):
		return reply{}, badRequest("the Claviger agent does not wrap responses: leave X-Vault-Wrap-TTL out")
	case !s.hasValidToken(r):
		return reply{}, httpErrorf(http.StatusForbidden, "permission denied: send the token that the agent has written to its token file")
	case strings.Contains(path, "//"):
		return reply{}, badRequest("the path has an empty part")
	}
	mount, rest, _ := strings.Cut(path, "/")
	switch mount {
	case "secret":
		if s.noSecrets {
			return reply{}, httpErrorf(http.StatusForbidden, "permission denied: this agent serves no stored secrets. "+
				"A Compose service receives those that it names under 'secrets' or 'environment'")
		}
		return s.serveKV(r, rest)
	case "transit":
		return s.serveTransit(w, r, rest)
	}
	return s.serveSystem(r, path)
}

func (s *server) hasValidToken(r *http.Request) bool {
	token := r.Header.Get("X-Vault-Token")
	if token == "" {
		token = cmp.Or(httpserver.BearerToken(r), r.Header.Get("Authorization")) // the scheme is optional
	}
	return subtle.ConstantTimeCompare([]byte(token), s.token) == 1
}
