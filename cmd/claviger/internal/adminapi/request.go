package adminapi

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

// request is one call of a route. Parameters that the route lacks are empty.
type request struct {
	srv     *server
	cluster connect.Flags // writes to notices
	notices noticeBuffer
	logged  []any // further attributes of the request's log line

	team   string
	name   string // TEAM/NAME
	id     string
	hash   string
	cursor string
	body   []byte

	bringBack bool
}

func (srv *server) newRequest() *request {
	r := &request{srv: srv, cluster: srv.cluster}
	r.cluster.Streams = &cli.Streams{Env: srv.env, Err: &r.notices, JSON: true}
	return r
}

func (r *request) parse(w http.ResponseWriter, from *http.Request, rt route) (err error) {
	if err := r.parsePath(mux.Vars(from)); err != nil {
		return err
	}
	if err := r.parseQuery(from.URL.RawQuery, rt); err != nil {
		return err
	}
	r.body, err = httpserver.ReadBody(w, from, maxBody, nil)
	switch {
	case errors.Is(err, httpserver.ErrTooLarge):
		return problemf(codeTooLarge, "%v", err)
	case err != nil:
		return invalidf("%v", err)
	case !rt.body && len(r.body) > 0: // an approval with {"dry_run": true} must not sign
		return r.decodeBody(&struct{}{})
	}
	return nil
}

func (r *request) parsePath(vars map[string]string) (err error) {
	for _, part := range []string{"team", "name"} {
		if value, found := vars[part]; found && !api.ValidSlot(value) {
			return invalidf("the %s in the path must have up to %d of a-z, 0-9 and '-'", part, api.MaxSlot)
		}
	}
	r.team = vars["team"]
	if name, found := vars["name"]; found {
		r.name = r.team + "/" + name
	}
	if hash, found := vars["hash"]; found {
		r.hash, err = parseHash("the statement's hash", hash)
	}
	return err
}

func (r *request) parseQuery(raw string, rt route) error {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return invalidf("the query is malformed: %v", err)
	}
	for name, values := range query {
		switch {
		case len(values) > 1:
			return invalidf("the parameter %.40q is given twice", name)
		case name == "cursor" && rt.path == auditPath:
			r.cursor = values[0]
		case name == "bring_back" && rt.path == approvalPath:
			if values[0] != "true" && values[0] != "false" {
				return invalidf("bring_back must be true or false")
			}
			r.bringBack = values[0] == "true"
		case name == "id" && r.name != "":
			r.id, err = parseHash("id", strings.TrimPrefix(values[0], "POLICY:"))
			if err != nil {
				return err
			}
		default:
			return invalidf("this route has no parameter %.40q", name)
		}
	}
	return nil
}

func parseHash(what, text string) (string, error) {
	id, err := api.ParseID(strings.ToLower(text))
	if err != nil {
		return "", invalidf("%s must have 64 hex digits", what)
	}
	return id.String(), nil
}

// decodeBody decodes a JSON object, and refuses unknown fields. It ignores Content-Type, which 'curl -d' sets to that of a form.
// It cannot use strictjson.Decode, because the fields of a secret have names such as DB_USER.
func (r *request) decodeBody(into any) error {
	const maxDepth = 8
	text, err := textfile.Text(r.body)
	if err != nil {
		return invalidf("the body is %v", err)
	}
	if err := strictjson.Check(text, maxDepth); err != nil {
		return invalidf("the body is %v", err)
	}
	var fields map[string]json.RawMessage
	if json.Unmarshal(text, &fields) != nil {
		return invalidf("the body must be a JSON object")
	}
	for name := range fields {
		if strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" { // encoding/json would ignore the case
			return invalidf("the body has the unknown field %.40q", name)
		}
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(into); err != nil {
		return invalidf("the body is invalid: %.200s", strings.TrimPrefix(strictjson.Explain(text, err).Error(), "json: "))
	}
	return nil
}

// exactlyOne reports whether exactly one of a request's alternatives is given.
func exactlyOne(given ...bool) bool {
	count := 0
	for _, isGiven := range given {
		if isGiven {
			count++
		}
	}
	return count == 1
}

// checkPinnedID refuses an id that belongs to a policy with another name than the one in the path.
func (r *request) checkPinnedID(ctx context.Context) error {
	if r.id == "" {
		return nil
	}
	p, err := r.fetchPolicy(ctx)
	if err != nil {
		return err
	}
	if p.Name != r.name {
		return invalidf("id belongs to the policy %s, not to %s", p.Name, r.name)
	}
	return nil
}

func (r *request) fetchPolicy(ctx context.Context) (p api.Policy, err error) {
	err = r.cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) (err error) {
		p, err = v.Client.Policy(ctx, r.nameOrID())
		return err
	})
	return p, err
}

func (r *request) nameOrID() string { return cmp.Or(r.id, r.name) }

func (r *request) newReader() *admin.Reader {
	return &admin.Reader{Streams: r.cluster.Streams, Cluster: r.cluster, Key: r.srv.key}
}

func (r *request) newSession() *admin.Session {
	if r.srv.key == "" {
		return admin.NewSession(r.cluster.Streams, r.cluster)
	}
	return admin.NewSession(r.cluster.Streams, r.cluster, r.srv.key)
}
