package httpapi

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// These types simulate messages of a future revision 1001.
type (
	laterCluster struct {
		api.Cluster
		Members []laterMember `json:"members"`
		Shards  uint64        `json:"shards,omitempty" since:"1001"`
	}
	laterMember struct {
		api.Member
		Zone string `json:"zone,omitempty" since:"1001"`
	}
	laterRequest struct {
		api.KeyRequest
		Policy string `json:"policy,omitempty" since:"1001"`
	}
	signedReply struct {
		Signature string `json:"signature"`
		Usage     string `json:"usage,omitempty" since:"1001,signed"`
	}
)

// ownRevision is the revision that nodes of this build speak.
var ownRevision = strconv.FormatUint(api.KnownRevision(), 10)

// laterNode is a node of revision 1001. It counts the keys that it gives.
func laterNode(t *testing.T, keys *int) http.Handler {
	t.Helper()
	h, err := newHandler(Config{Service: &fake{}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	h.revision = 1001
	return h.newRouter([]route{
		{method: "GET", path: "/v1/cluster", public: true, serve: func(*handler, *http.Request, []byte) (any, error) {
			member := laterMember{Member: api.Member{Slot: "a"}, Zone: "z"}
			return laterCluster{Cluster: api.Cluster{Epoch: 7}, Members: []laterMember{member, member}, Shards: 5}, nil
		}},
		{method: "POST", path: "/v1/keys/public", maxBody: api.MaxKeyBody, public: true, serve: func(h *handler, r *http.Request, body []byte) (any, error) {
			var req laterRequest
			if err := h.decodeRequest(r.Context(), body, &req); err != nil {
				return nil, err
			}
			*keys++
			return api.PublicKeyReply{Name: req.Name + req.Policy}, nil
		}},
		{method: "GET", path: "/.well-known/jwks.json", public: true, serve: func(*handler, *http.Request, []byte) (any, error) {
			return signedReply{"s", "u"}, nil
		}},
	})
}

// sendWithRevision sends a request with the revision and needs headers, unless they are empty.
func sendWithRevision(h http.Handler, method, path, body, revision, needs string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	for name, value := range map[string]string{api.RevisionHeader: revision, api.NeedsHeader: needs} {
		if value != "" {
			r.Header.Set(name, value)
		}
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r.WithContext(ratls.NewContext(r.Context(), attested)))
	return w
}

// A newer node omits the fields that its client's revision does not know, at every depth.
func TestNodeNewerThanClient(t *testing.T) {
	t.Parallel()
	h := laterNode(t, new(int))
	for revision, later := range map[string]bool{"": false, "1": false, "1000": false, "1001": true, "1002": true} {
		w := sendWithRevision(h, "GET", "/v1/cluster", "", revision, "")
		var first releasedtest.Cluster
		_, err := releasedtest.Read(w.Code, w.Body.Bytes(), &first)
		if (err != nil) != later {
			t.Errorf("revision %q: decode as the first release: got %v, want an error: %t", revision, err, later)
		}
		if !later && (first.Epoch != 7 || len(first.Members) != 2 || first.Members[1].Slot != "a") {
			t.Errorf("revision %q: the first release reads %+v, want epoch 7 and two members", revision, first)
		}
		if has := strings.Contains(w.Body.String(), `"shards":5`) && strings.Count(w.Body.String(), `"zone":"z"`) == 2; has != later {
			t.Errorf("revision %q: got %s, want later fields: %t", revision, w.Body, later)
		}
		if got := w.Header().Get(api.RevisionHeader); got != "1001" {
			t.Errorf("the node says revision %q, want 1001", got)
		}
	}
}

// An older node refuses a request with fields that it does not know, without calling the service.
func TestClientNewerThanNode(t *testing.T) {
	t.Parallel()
	const plain, nested = `,"policy":"p"}`, `,"version":{"generation":1,"counter":1,"branch":2}}`
	for name, tt := range map[string]struct {
		end, revision, needs string
		status               int
		code                 api.Code
	}{
		"a field":                          {plain, "1001", "1001", 501, api.CodeNodeOutdated},
		"a field, needs forgotten":         {plain, "1001", "", 501, api.CodeNodeOutdated},
		"a field inside":                   {nested, "1001", "", 501, api.CodeNodeOutdated},
		"a value":                          {"}", "1001", "1001", 501, api.CodeNodeOutdated},
		"a field of no revision":           {plain, ownRevision, "", 400, api.CodeBadRequest},
		"a field of the first release":     {plain, "", "", 400, api.CodeBadRequest},
		"needs of a client of its own age": {"}", "", "1001", 400, api.CodeBadRequest},
		"a key twice":                      {`,"policy":"p","name":"m"}`, "1001", "", 400, api.CodeBadRequest},
		"another case":                     {`,"Policy":"p"}`, "1001", "", 400, api.CodeBadRequest},
	} {
		s := newFixture(t, nil)
		body := strings.TrimSuffix(keyBody, "}") + tt.end
		for _, path := range []string{"/v1/keys", "/v1/keys/public"} {
			wantProblem(t, sendWithRevision(s.handler, "POST", path, body, tt.revision, tt.needs), tt.status, tt.code)
		}
		if len(s.fake.asked) != 0 {
			t.Errorf("%s: the service was asked %v, want no call", name, s.fake.asked)
		}
	}
	s := newFixture(t, nil)
	if w := sendWithRevision(s.handler, "POST", "/v1/keys", keyBody, "1001", ownRevision); w.Code != 200 {
		t.Errorf("a later client that needs nothing later: got %d %s, want 200", w.Code, w.Body)
	}
}

// A node accepts a field that it knows, whatever revision the client declares.
func TestNodeTakesLaterFields(t *testing.T) {
	t.Parallel()
	keys := 0
	h := laterNode(t, &keys)
	body := strings.TrimSuffix(keyBody, "}") + `,"policy":"p"}`
	for _, revision := range []string{"", "1001", "1002"} {
		var reply api.PublicKeyReply
		w := sendWithRevision(h, "POST", "/v1/keys/public", body, revision, "")
		if err := json.Unmarshal(w.Body.Bytes(), &reply); err != nil || w.Code != 200 || reply.Name != "dbp" {
			t.Errorf("revision %q: got %d %s, want 200 with the name dbp", revision, w.Code, w.Body)
		}
	}
	wantProblem(t, sendWithRevision(h, "POST", "/v1/keys/public", strings.Replace(body, "policy", "origin", 1), "1002", ""), 501, api.CodeNodeOutdated)
	if keys != 3 {
		t.Errorf("the node served %d keys, want 3", keys)
	}
}

// A signature covers a field that an older client does not know: it is told to update, in words that it understands.
func TestSignedFieldsAreNotLeftOut(t *testing.T) {
	t.Parallel()
	h := laterNode(t, new(int))
	wantProblem(t, sendWithRevision(h, "GET", "/.well-known/jwks.json", "", "1000", ""), 406, api.CodeClientOutdated)
	p := wantProblem(t, sendWithRevision(h, "GET", "/.well-known/jwks.json", "", "", ""), 400, api.CodeBadRequest)
	if !strings.Contains(p.Detail, "update the client") {
		t.Errorf("the first release is told %q, want advice to update the client", p.Detail)
	}
	if w := sendWithRevision(h, "GET", "/.well-known/jwks.json", "", "1001", ""); w.Code != 200 || !strings.Contains(w.Body.String(), `"usage":"u"`) {
		t.Errorf("a client of revision 1001: got %d %s, want 200 with the signed field", w.Code, w.Body)
	}
}

// Every response states the node's revision, and the service finds the client's revision in the context.
func TestRevisionIsInEveryAnswerAndInTheContext(t *testing.T) {
	t.Parallel()
	var reader uint64
	s := newFixture(t, func(ctx context.Context) error {
		reader = api.Reader(ctx)
		return nil
	})
	for _, tt := range []struct {
		method, path, revision, needs string
		status                        int
		reader                        uint64
	}{
		{"GET", "/v1/cluster", "", "", 200, 1}, {"GET", "/v1/cluster", "2", "", 200, 2}, {"GET", "/v1/cluster", "7", "1", 200, 7},
		{"GET", "/v1/openapi.json", "", "", 200, 0}, {"GET", "/none", "", "", 404, 0}, {"PUT", "/v1/keys", "", "", 405, 0},
		{"GET", "/v1/cluster", "two", "", 400, 0}, {"GET", "/v1/cluster", "2", "0", 400, 0},
	} {
		reader = 0
		w := sendWithRevision(s.handler, tt.method, tt.path, "", tt.revision, tt.needs)
		if w.Code != tt.status || w.Header().Get(api.RevisionHeader) != ownRevision || reader != tt.reader {
			t.Errorf("%+v: got %d, revision %q, reader %d; want %d, %q and %d", tt, w.Code, w.Header().Get(api.RevisionHeader), reader, tt.status, ownRevision, tt.reader)
		}
	}
}
