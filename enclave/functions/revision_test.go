package functions

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/mail"
	"github.com/claviger/claviger/internal/revision"
	"github.com/claviger/claviger/internal/revision/revisiontest"
)

// What the first release knows of each message. Nothing is ever added here.
const firstFields = `
callMessage.1 callMessage.2 callMessage.3 deployMessage.1 deployMessage.2
Deployment.1 Deployment.2 Deployment.3 Deployment.4 Deployment.5 Deployment.6
replyMessage.1 replyMessage.2 replyMessage.3 replyMessage.4 replyMessage.5 replyMessage.6 replyMessage.7 replyMessage.8 logMessage.1 logMessage.2
callDocument.code_hash callDocument.request deployDocument.request replyDocument.reply
runtimeDocument.constraint runtimeDocument.public_key runtimeDocument.session`

func TestFieldsSayWhenTheyCame(t *testing.T) {
	t.Parallel()
	revisiontest.Fields(t, firstFields, speaks,
		callMessage{}, deployMessage{}, replyMessage{}, callDocument{}, deployDocument{}, replyDocument{}, runtimeDocument{})
}

// The messages as the first release has them. It refuses every other field.
type (
	firstCall struct {
		Session    [idSize]byte `cbor:"1,keyasint"`
		Invocation [idSize]byte `cbor:"2,keyasint"`
		Args       []byte       `cbor:"3,keyasint"`
	}
	firstDeploy struct {
		Deployment map[int]any `cbor:"1,keyasint"`
		Code       []byte      `cbor:"2,keyasint"`
	}
	firstReply struct {
		Code  string     `cbor:"1,keyasint"`
		Value []byte     `cbor:"2,keyasint,omitempty"`
		Logs  []firstLog `cbor:"6,keyasint,omitempty"`
	}
	firstLog struct {
		Level string `cbor:"1,keyasint"`
		Text  string `cbor:"2,keyasint"`
	}
)

// Messages of a revision 1001 that nobody has decided on.
type (
	laterCall struct {
		callMessage
		Budget uint64 `cbor:"1009,keyasint,omitempty" since:"1001"`
	}
	laterReply struct {
		Code    Code       `cbor:"1,keyasint"`
		Value   []byte     `cbor:"2,keyasint,omitempty"`
		Logs    []laterLog `cbor:"6,keyasint,omitempty"`
		Warning string     `cbor:"1009,keyasint,omitempty" since:"1001"`
	}
	laterLog struct {
		Level string `cbor:"1,keyasint"`
		Text  string `cbor:"2,keyasint"`
		Cut   uint64 `cbor:"3,keyasint,omitempty" since:"1001"`
	}
)

var grown = laterReply{Value: []byte(`"v"`), Logs: []laterLog{{"log", "a", 7}, {"log", "b", 8}}, Warning: "w"}

// open opens the sealed request in the body of an HTTP request as the runtime does.
func (w *world) open(t *testing.T, r *http.Request, c *Client) (message []byte, reply *mail.ReplySealer) {
	t.Helper()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		t.Error(err)
	}
	r.Body = io.NopCloser(strings.NewReader(string(body)))
	var doc struct{ Request []byte }
	if err := json.Unmarshal(body, &doc); err != nil {
		t.Error(err)
	}
	info := deployInfo(testRuntime, c.Target.Project)
	if strings.HasPrefix(r.URL.Path, "/v1/functions/") {
		info = callInfo(testRuntime, c.Target.Project, r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:], c.Target.Code)
	}
	message, reply, err = w.host.invocation.Newest().identity.OpenRequest(info, nil, doc.Request)
	if err != nil {
		t.Error(err)
	}
	return message, reply
}

// A runtime of the first release says no revision, and gets calls and deployments that it understands.
func TestRuntimeOfTheFirstRelease(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.deploy("p", "v1", 1)
	asked := 0
	var c *Client
	c = hostile(t, w, func(rw http.ResponseWriter, r *http.Request, honest http.Handler) {
		if r.Method == http.MethodPost {
			asked++
			message, sealer := w.open(t, r, c)
			_, err := decode[firstCall](message)
			if strings.HasSuffix(r.URL.Path, "/deployments") {
				_, err = decode[firstDeploy](message)
			}
			if err != nil && asked == 1 { // the client has asked whether that is true
				reply, err := sealReply(sealer, refuse(CodeBadArguments, "the sealed call is malformed").reply(), callMessage{})
				if err != nil {
					t.Error(err)
				}
				writeJSON(rw, r, replyDocument{reply})
				return
			}
			if err != nil {
				t.Errorf("%s: the first release refuses the request: %v", r.URL.Path, err)
			}
		}
		rec := httptest.NewRecorder()
		honest.ServeHTTP(rec, r)
		_, _ = rw.Write(rec.Body.Bytes()) // without the header
	})
	if got := call(t, c, "echo", "x"); got != `["x"]` {
		t.Error(got)
	}
	if _, err := c.Deploy(t.Context(), w.owner, "p", []byte("v2"), 2); err != nil {
		t.Error(err)
	}
	if asked != 3 {
		t.Errorf("%d requests", asked)
	}
}

// A reply has what its caller knows, at every depth. A caller of the first release refuses anything more.
func TestReplyIsForItsCaller(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for reader, later := range map[uint64]bool{0: false, 1: false, speaks: false, 1001: true} {
		sealed, opener, err := SealCall(w.client("p", "v1").Target, Session{}, "echo", []byte("[]"))
		if err != nil {
			t.Fatal(err)
		}
		_, sealer, err := w.host.invocation.Newest().identity.OpenRequest(callInfo(testRuntime, w.project("p"), "echo", HashCode([]byte("v1"))), nil, sealed)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := sealReply(sealer, &grown, callMessage{Reader: reader})
		if err != nil {
			t.Fatal(err)
		}
		raw, err := opener.reply.Open(nil, reply)
		if err != nil {
			t.Fatal(err)
		}
		first, err := decode[firstReply](raw)
		if (err != nil) != later || !later && (string(first.Value) != `"v"` || len(first.Logs) != 2 || first.Logs[1] != firstLog{"log", "b"}) {
			t.Errorf("revision %d: the first release reads %+v, %v", reader, first, err)
		}
		if all, err := decode[laterReply](raw); err != nil || (all.Warning == "w" && all.Logs[1].Cut == 8) != later {
			t.Errorf("revision %d: %+v, %v", reader, all, err)
		}
	}
}

// Callers take replies that have grown.
func TestCallerTakesLaterReplies(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var c *Client
	c = hostile(t, w, func(rw http.ResponseWriter, r *http.Request, honest http.Handler) {
		if r.Method == http.MethodGet {
			rec := httptest.NewRecorder()
			honest.ServeHTTP(rec, r)
			rw.Header().Set(revision.Header, "1001")
			_, _ = rw.Write([]byte(`{"functions":[{"name":"f"}],` + rec.Body.String()[1:]))
			return
		}
		message, sealer := w.open(t, r, c)
		if m, err := decode[callMessage](message); err != nil || m.Reader != speaks {
			t.Errorf("the caller says that it reads revision %d, %v", m.Reader, err)
		}
		reply, err := sealReply(sealer, grown, callMessage{Reader: 1001})
		if err != nil {
			t.Error(err)
		}
		_, _ = rw.Write([]byte(`{"cost":12,"reply":"` + base64.StdEncoding.EncodeToString(reply) + `"}`))
	})
	res, err := c.Call(t.Context(), "echo", args())
	if err != nil || string(res.Value) != `"v"` || len(res.Logs) != 2 || res.Logs[1].Text != "b" {
		t.Errorf("%+v, %v", res, err)
	}
}

// A runtime does nothing of a request that it understands in part only, and says why in its sealed answer.
func TestCallerNewerThanRuntime(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.deploy("p", "v1", 1)
	c := w.client("p", "v1")
	to, err := mail.ParseRecipient(c.Target.RuntimeKey)
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		message laterCall
		want    Code
	}{
		"a later caller":         {laterCall{callMessage{Args: []byte("[]"), Reader: 1001}, 5}, CodeOutdated},
		"a caller of this build": {laterCall{callMessage{Args: []byte("[]"), Reader: speaks}, 5}, CodeBadArguments},
		"the first release":      {laterCall{callMessage{Args: []byte("[]")}, 5}, CodeBadArguments},
	} {
		body, err := codec.Marshal(tt.message)
		if err != nil {
			t.Fatal(err)
		}
		sealed, opener, err := mail.SealRequest(to, callInfo(testRuntime, c.Target.Project, "echo", c.Target.Code), nil, body)
		if err != nil {
			t.Fatal(err)
		}
		reply, err := w.host.Call(t.Context(), c.Target.Project, "echo", c.Target.Code, sealed)
		if err != nil {
			t.Fatal(err)
		}
		_, err = (&CallOpener{opener}).OpenReply(reply)
		if refused, ok := errors.AsType[*CallError](err); !ok || refused.Code != tt.want || w.runner.ran.Load() != 0 {
			t.Errorf("%s: %v", name, err)
		}
	}
	// A client does not even send what a runtime must understand and does not.
	if raw, err := encodeRequest(laterCall{Budget: 5}, speaks); !errors.Is(err, ErrOutdated) || raw != nil {
		t.Errorf("%x, %v", raw, err)
	}
	if raw, err := encodeRequest(laterCall{Budget: 5}, 1001); err != nil || len(raw) == 0 {
		t.Errorf("%x, %v", raw, err)
	}
}

// When a runtime turns out to be older than its host said, the client asks again whom it talks to.
func TestClientLearnsThatARuntimeIsOlder(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.deploy("p", "v1", 1)
	asked, calls := 0, 0
	var c *Client
	c = hostile(t, w, func(rw http.ResponseWriter, r *http.Request, honest http.Handler) {
		if r.Method == http.MethodGet {
			asked++
		} else if calls++; calls == 1 {
			_, sealer := w.open(t, r, c)
			reply, err := sealReply(sealer, refuse(CodeOutdated, "older").reply(), callMessage{})
			if err != nil {
				t.Error(err)
			}
			writeJSON(rw, r, replyDocument{reply})
			return
		}
		honest.ServeHTTP(rw, r)
	})
	if got := call(t, c, "echo", "x"); got != `["x"]` || asked != 2 || calls != 2 {
		t.Errorf("%s after %d calls and %d questions", got, calls, asked)
	}
}
