package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// laterRevision is a simulated future revision, with the request and reply below.
const laterRevision = 1001

type (
	laterRequest struct {
		api.KeyRequest
		Policy string `json:"policy,omitempty" since:"1001"`
		Trace  string `json:"trace,omitempty" since:"1001,hint"`
	}
	laterReply struct {
		api.KeyReply
		Binding string `json:"binding,omitempty" since:"1001"`
	}
)

// requests records what nodes received.
type requests struct {
	mu   sync.Mutex
	seen []string
}

func (r *requests) recordRequest(text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen = append(r.seen, text)
}

// takeRecorded returns and clears the records.
func (r *requests) takeRecorded() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer func() { r.seen = nil }()
	return strings.Join(r.seen, " ")
}

// wrapAsFirstRelease makes a node behave like the first release, and records its refusals.
func (r *requests) wrapAsFirstRelease(next http.Handler) http.Handler {
	node := releasedtest.Node(next)
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		answer := httptest.NewRecorder()
		node.ServeHTTP(answer, req)
		if answer.Code != http.StatusOK {
			r.recordRequest("refused")
		}
		copyAnswer(w, answer, answer.Body.Bytes())
	})
}

// wrapAsLaterRevision makes a node one of revision 1001, which understands laterRequest and answers with laterReply.
func (r *requests) wrapAsLaterRevision(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		reader, err := api.ParseRevision(req.Header.Values(api.RevisionHeader))
		if err != nil {
			r.recordRequest(err.Error())
		}
		req.Header.Del(api.NeedsHeader)
		body, err := io.ReadAll(req.Body)
		if err != nil {
			return
		}
		binding := ""
		if fields := map[string]any{}; json.Unmarshal(body, &fields) == nil && req.URL.Path == "/v1/keys" {
			for _, name := range []string{"policy", "trace"} {
				if value, ok := fields[name].(string); ok {
					r.recordRequest(name + "=" + value)
					delete(fields, name)
				}
			}
			binding = "policy"
			if body, err = json.Marshal(fields); err != nil {
				return
			}
		}
		req.Body = io.NopCloser(bytes.NewReader(body))
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, req)
		out := answer.Body.Bytes()
		if binding != "" && reader >= laterRevision {
			out = append([]byte(`{"binding":"policy",`), out[1:]...)
		}
		answer.Header().Set(api.RevisionHeader, strconv.Itoa(laterRevision))
		copyAnswer(w, answer, out)
	})
}

func copyAnswer(w http.ResponseWriter, answer *httptest.ResponseRecorder, body []byte) {
	maps.Copy(w.Header(), answer.Header())
	w.WriteHeader(answer.Code)
	w.Write(body)
}

// keyOf asks for a key with a request of revision 1001.
func (c *Client) keyOf(s *site, req laterRequest) (laterReply, error) {
	var reply laterReply
	err := c.runCall(s.Context(), call{http.MethodPost, "/v1/keys", req, &reply, func(uint64) error { return nil }})
	return reply, err
}

// askReleased sends a request and reads the reply as the first release does, over an attested channel.
func (c *Client) askReleased(s *site, endpoint, path string, request, reply any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(s.Context(), http.MethodPost, "https://"+endpoint+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	res, err := c.transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	raw, err := io.ReadAll(res.Body)
	if err != nil {
		return err
	}
	if p, err := releasedtest.Read(res.StatusCode, raw, reply); err != nil || p != nil {
		return errors.Join(err, errors.New(string(raw)))
	}
	return nil
}

// getKeyAsFirstRelease gets a key from one node as the first release does.
func (c *Client) getKeyAsFirstRelease(s *site, endpoint string) error {
	var reply releasedtest.KeyReply
	if err := c.askReleased(s, endpoint, "/v1/keys", keyRequest, &reply); err != nil {
		return err
	}
	if !bytes.Equal(reply.Key, keyBytes) {
		return errors.New("another key")
	}
	return nil
}

// TestRollingUpdateOfTheAPI updates a cluster of the first release to this build and then to a later revision, node by node.
// Apps of all three ask at every step. No node gets what it would refuse, and nobody has to know how far the update is.
func TestRollingUpdateOfTheAPI(t *testing.T) {
	inSite(t, func(s *site) {
		endpoints := []string{"a:1", "b:1", "c:1"}
		first, newest := &requests{}, &requests{}
		var nodes []*member
		for _, addr := range endpoints {
			nodes = append(nodes, s.startNode(addr, func(n *nodeConfig) { n.build = first.wrapAsFirstRelease }))
		}
		today := s.newClient(endpoints, noMembers)
		later := s.newClient(endpoints, noMembers)
		later.revision = laterRevision
		ask := func(updated int) {
			for _, addr := range endpoints {
				if err := today.getKeyAsFirstRelease(s, addr); err != nil {
					s.Errorf("%d updated: an app of the first release at %s: got %v, want success", updated, addr, err)
				}
				today.endpoints.putFirst(addr)
				if _, _, err := today.Key(s.Context(), keyRequest); err != nil {
					s.Errorf("%d updated: an app of today at %s: got %v, want success", updated, addr, err)
				}
				later.endpoints.putFirst(addr)
				if _, err := later.keyOf(s, laterRequest{KeyRequest: keyRequest}); err != nil {
					s.Errorf("%d updated: a later app at %s: got %v, want success", updated, addr, err)
				}
				newest.takeRecorded()
				later.endpoints.putFirst(addr)
				if _, err := later.keyOf(s, laterRequest{KeyRequest: keyRequest, Trace: "t"}); err != nil {
					s.Errorf("%d updated: a later app with a hint at %s: got %v, want success", updated, addr, err)
				}
				if got, knows := newest.takeRecorded(), slices.Index(endpoints, addr) < updated-len(endpoints); (got == "trace=t") != knows {
					s.Errorf("%d updated: got %s got %q, want the hint: %t", updated, addr, got, knows)
				}
			}
			reply, err := later.keyOf(s, laterRequest{KeyRequest: keyRequest, Policy: "p"})
			if updated <= len(endpoints) {
				if !errors.Is(err, ErrOutdated) || reply.Key != nil {
					s.Errorf("%d updated: a request that no node understands: got %v, want ErrOutdated and no result", updated, err)
				}
			} else if got := newest.takeRecorded(); err != nil || reply.Binding != "policy" || got != "policy=p" {
				s.Errorf("%d updated: a request that one node understands: got %q, %q, %v; want the policy field in both reply and request", updated, reply.Binding, got, err)
			}
			if refused := first.takeRecorded(); refused != "" {
				s.Errorf("%d updated: nodes of the first release refused: %s", updated, refused)
			}
		}
		ask(0)
		for i := range 2 * len(endpoints) {
			at := i % len(endpoints)
			nodes[at].stop()
			nodes[at] = s.startNode(endpoints[at], func(n *nodeConfig) {
				if i >= len(endpoints) {
					n.build = newest.wrapAsLaterRevision
				}
			})
			time.Sleep(time.Second) // fake time, in which the pools notice that the old node is gone
			ask(i + 1)
		}
	})
}

// If a node is downgraded, for example when an update is rolled back, the client falls back to that node's revision.
func TestNodeReplacedByAnOlderOne(t *testing.T) {
	for name, build := range map[string]func(*requests) func(http.Handler) http.Handler{
		"of today":             func(*requests) func(http.Handler) http.Handler { return nil },
		"of the first release": func(r *requests) func(http.Handler) http.Handler { return r.wrapAsFirstRelease },
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				n := s.startNode("a:1", func(n *nodeConfig) { n.build = build(&requests{}) })
				c := s.newClient([]string{"a:1"})
				c.revision = laterRevision
				c.nodeRevisions["a:1"] = laterRevision
				if _, err := c.keyOf(s, laterRequest{KeyRequest: keyRequest, Trace: "t"}); err != nil || n.service.countCalls() != 1 {
					s.Errorf("a hint: got %d keys, %v; want one key", n.service.countCalls(), err)
				}
				c.nodeRevisions["a:1"] = laterRevision
				if _, err := c.keyOf(s, laterRequest{KeyRequest: keyRequest, Policy: "p"}); !errors.Is(err, ErrOutdated) || n.service.countCalls() != 1 {
					s.Errorf("what must be understood: got %d keys, %v; want ErrOutdated and no second key", n.service.countCalls(), err)
				}
			})
		})
	}
}

// replaceInReplies makes a node apply pairs of string replacements to its replies.
func replaceInReplies(pairs ...string) func(*nodeConfig) {
	return func(n *nodeConfig) {
		n.build = func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
				answer := httptest.NewRecorder()
				next.ServeHTTP(answer, req)
				copyAnswer(w, answer, []byte(strings.NewReplacer(pairs...).Replace(answer.Body.String())))
			})
		}
	}
}

// The client tolerates unknown fields in a reply, but is otherwise as strict as any other reader.
func TestRepliesMayHaveUnknownFields(t *testing.T) {
	for name, tt := range map[string]struct {
		pairs []string
		good  bool
	}{
		"fields at every depth": {[]string{`{"key"`, `{"grown":{"more":[{"x":null}]},"key"`, `"generation":`, `"branch":"b","generation":`, `{"record"`, `{"log":[1],"record"`}, true},
		"a key twice":           {[]string{`{"key"`, `{"epoch":5,"key"`}, false},
		"a later key twice":     {[]string{`{"key"`, `{"grown":1,"grown":1,"key"`}, false},
		"another case":          {[]string{`{"key"`, `{"Epoch":5,"key"`}, false},
		"something behind":      {[]string{`{"key"`, `{} {"key"`}, false},
	} {
		t.Run(name, func(t *testing.T) {
			inSite(t, func(s *site) {
				s.startNode("a:1", replaceInReplies(tt.pairs...))
				key, _, err := s.newClient([]string{"a:1"}).Key(s.Context(), keyRequest)
				good := err == nil && bytes.Equal(key.Reveal(), keyBytes)
				if good != tt.good {
					s.Errorf("got the key: %t (%v), want %t", good, err, tt.good)
				}
				if !good && !errors.Is(err, ErrReply) {
					s.Errorf("got %v, want ErrReply", err)
				}
			})
		})
	}
}

// A refusal may have unknown fields and an unknown code. Its HTTP status then determines whether the client retries.
func TestRefusalsMayHaveUnknownFieldsAndCodes(t *testing.T) {
	inSite(t, func(s *site) {
		n := s.startNode("a:1", replaceInReplies(`{"type"`, `{"wait":3,"type"`, `"code":"policy_denied"`, `"code":"quota_spent"`))
		n.service.before = func(context.Context) error { return api.NewProblem(api.CodePolicyDenied, "no") }
		_, _, err := s.newClient([]string{"a:1"}).Key(s.Context(), keyRequest)
		if !errors.Is(err, &api.Problem{Code: "quota_spent"}) || n.service.countCalls() != 1 {
			s.Errorf("after %d calls: got %v, want quota_spent after one call", n.service.countCalls(), err)
		}
	})
	for _, tt := range []struct {
		code   api.Code
		status int
		want   errorClass
	}{
		{"quota_spent", 403, endsCall}, {"quota_spent", 499, endsCall}, {"warming_up", 503, retryLater}, {"slow_down", 429, retryLater}, {"broken", 500, skipEndpoint}, {"unbuilt", 501, skipEndpoint},
		{api.CodePolicyDenied, 503, endsCall}, {api.CodeNoQuorum, 403, retryLater}, {api.CodeNodeOutdated, 501, skipEndpoint}, {api.CodeClientOutdated, 406, endsCall},
		{api.CodeEnded, 410, skipEndpoint}, {api.CodeInternal, 500, skipEndpoint},
	} {
		if got := classifyError(&api.Problem{Code: tt.code, Status: tt.status}); got != tt.want {
			t.Errorf("%s with status %d: got %v, want class %v", tt.code, tt.status, got, tt.want)
		}
	}
}

// Nodes can name any addresses, so the client's cache of revisions by address is bounded.
func TestRevisionsAreBounded(t *testing.T) {
	t.Parallel()
	c := &Client{nodeRevisions: map[string]uint64{}}
	for i := range 5 * MaxEndpoints {
		header := http.Header{api.RevisionHeader: {strconv.Itoa(i + 1)}}
		if got := c.noteRevision(strconv.Itoa(i), &http.Response{Header: header}); got != uint64(i+1) || len(c.nodeRevisions) > 2*MaxEndpoints {
			t.Fatalf("learned %d, remembers %d; want revision %d and at most %d entries", got, len(c.nodeRevisions), i+1, 2*MaxEndpoints)
		}
	}
	if got := c.noteRevision("a", &http.Response{Header: http.Header{api.RevisionHeader: {"new"}}}); got != 1 {
		t.Errorf("a malformed revision header counts as %d, want 1", got)
	}
}
