package vault

import (
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/httpserver"
)

// server answers the requests of Vault's clients.
type server struct {
	agent *agent.Agent
	token []byte
	keys  map[string]keyKind // of --vault-key
}

// object is a JSON object of a reply.
type object = map[string]any

// reply is a status with its JSON body, or with none for nil.
type reply struct {
	status int
	body   any
}

// envelope is the body of most replies. Clients need no other member of Vault's.
type envelope struct {
	Data any `json:"data"`
}

func data(v any) reply { return reply{http.StatusOK, envelope{v}} }

// refusal is an error with its status. Its text never has a value of a request's body.
type refusal struct {
	status int
	text   string
}

func (r *refusal) Error() string { return r.text }

func refuse(status int, format string, args ...any) error {
	return &refusal{status, fmt.Sprintf(format, args...)}
}

func badRequest(format string, args ...any) error {
	return refuse(http.StatusBadRequest, format, args...)
}

// statusOf gives 404 only for a secret that does not exist, because clients then go on without it.
func statusOf(err error) int {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.status
	}
	switch {
	case errors.Is(err, agent.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, agent.ErrRefused):
		return http.StatusForbidden
	case errors.Is(err, agent.ErrUnconfirmed): // the request is good, and works later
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
		texts := []string{err.Error()}
		if errors.Is(err, agent.ErrNotFound) {
			texts = texts[:0] // Vault's Go client takes only an empty list for "no such secret"
		}
		answer = reply{statusOf(err), object{"errors": texts}}
	}
	if answer.body == nil {
		w.WriteHeader(answer.status)
		return
	}
	body, err := json.Marshal(answer.body)
	if err != nil { // the cause could quote a secret
		answer.status, body = http.StatusInternalServerError, []byte(`{"errors":["the reply could not be encoded"]}`)
	}
	httpserver.Write(w, answer.status, "application/json", body)
}

func (s *server) route(w http.ResponseWriter, r *http.Request) (reply, error) {
	path, ok := strings.CutPrefix(r.URL.Path, "/v1/")
	switch {
	case r.Header.Get("X-Vault-Namespace") != "":
		return reply{}, badRequest("the Claviger agent has no namespaces: unset VAULT_NAMESPACE")
	case r.Header.Get("X-Vault-Wrap-Ttl") != "":
		return reply{}, badRequest("the Claviger agent does not wrap responses: leave X-Vault-Wrap-TTL out")
	case ok && (path == "sys/health" || path == "sys/seal-status" || path == "sys/leader"):
		return s.status(path), nil
	case !s.authentic(r):
		return reply{}, refuse(http.StatusForbidden, "permission denied: send the token that the agent has written to its --vault-token-file")
	}
	switch mount, rest, _ := strings.Cut(path, "/"); mount {
	case "secret":
		return s.kv(r, rest)
	case "transit":
		return s.transit(w, r, rest)
	}
	return s.system(path)
}

func (s *server) authentic(r *http.Request) bool {
	token := r.Header.Get("X-Vault-Token")
	if token == "" {
		token, _ = strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	}
	return subtle.ConstantTimeCompare([]byte(token), s.token) == 1
}

// status answers without a token. An agent that serves nothing calls itself sealed.
func (s *server) status(path string) reply {
	sealed := s.agent.Status() != nil
	body := object{"type": "claviger", "initialized": true, "sealed": sealed, "standby": false, "ha_enabled": false}
	if sealed && path == "sys/health" {
		return reply{http.StatusServiceUnavailable, body}
	}
	return reply{http.StatusOK, body}
}

// system answers what clients ask about mounts and about their token.
func (s *server) system(path string) (reply, error) {
	if below, ok := strings.CutPrefix(path, "sys/internal/ui/mounts/"); ok {
		switch mount, _, _ := strings.Cut(below, "/"); mount {
		case "secret":
			return data(object{"path": "secret/", "type": "kv", "options": object{"version": "2"}}), nil
		case "transit":
			return data(object{"path": "transit/", "type": "transit", "options": nil}), nil
		}
	}
	switch path {
	case "auth/token/lookup-self":
		return data(object{"id": string(s.token), "accessor": "claviger-agent", "display_name": "claviger-agent", "policies": []string{"default"},
			"type": "service", "ttl": 0, "num_uses": 0, "renewable": false, "expire_time": nil}), nil
	case "auth/token/renew-self":
		return reply{}, badRequest("lease is not renewable: the agent's token does not expire")
	case "auth/token/revoke-self":
		return reply{}, badRequest("all programs of the guest share this token: to revoke it, remove its file and restart the agent")
	}
	return reply{}, refuse(http.StatusForbidden, "permission denied: the Claviger agent has only the mounts secret/ and transit/")
}
