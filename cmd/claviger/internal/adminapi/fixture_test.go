package adminapi

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/key"
	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

const (
	shopPath      = "/v1/policies/acme/shop"
	testToken     = "the-token"
	rotateRequest = `{"rotate": true}`
)

var (
	quiet   = slog.New(slog.DiscardHandler)
	testEnv = []string{"CLAVIGER_SIM=world.json", "HOME=."}
)

func panicOnError(err error) {
	if err != nil {
		panic(err)
	}
}

func must[V any](value V, err error) V {
	panicOnError(err)
	return value
}

// testCluster is a simulated cluster in fake time, with one admin API server each for Alice, Bob and a writer of secrets. Alice and Bob must
// both approve changes of the policy acme/shop, which allows the builds "old" and "new".
type testCluster struct {
	t                  *testing.T
	network            faulttest.LossyNetwork
	nodes              *simcluster.Cluster
	alice, bob, writer *caller
	policyID           string
	log                bytes.Buffer // of all servers
}

// loseAnswersOnceJournalHas loses the answer to a statement. A journal records a statement just before it is sent.
func (s *testCluster) loseAnswersOnceJournalHas(journal, text string) {
	s.network.LoseAnswersIf(func(int64) bool { return strings.Contains(readOrEmpty(journal), text) })
}

func readOrEmpty(file string) string {
	raw, _ := os.ReadFile(file)
	return string(raw)
}

// withCluster runs a test against a new cluster. The cluster file and the keys are in the working directory.
func withCluster(t *testing.T, nodes int, test func(s *testCluster)) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "") // sign without starting ssh-keygen
	synctest.Test(t, func(t *testing.T) {
		s := &testCluster{t: t}
		t.Cleanup(tcp.Replace(&s.network))
		s.nodes = must(simcluster.Start(t.Context(), must(sim.CreateWorld("world.json")), "nodes", simcluster.Slots[:nodes], quiet))
		t.Cleanup(func() {
			s.nodes.Close()
			time.Sleep(time.Hour) // of fake time: goroutines that wait for a timeout end
		})
		file := s.nodes.File()
		file.Endpoints = file.Endpoints[:1] // the servers must learn the others
		clitest.Write(t, "cluster.json", toJSON(file))
		clitest.Write(t, "operator", fmt.Sprintf("%x\n", s.nodes.Operator.Seed()))
		clitest.Write(t, "alice.pub", governtest.New(1).Text())
		for i, name := range []string{"alice", "bob", "writer"} {
			private := ed25519.NewKeyFromSeed(bytes.Repeat([]byte{byte(i + 1)}, 32))
			clitest.Write(t, name, string(pem.EncodeToMemory(must(ssh.MarshalPrivateKey(private, "")))))
		}
		s.runCommand("cluster team acme --member alice.pub --key operator")
		s.alice = s.startServer(serveFlags{keys: []string{"alice"}})
		s.bob = s.startServer(serveFlags{keys: []string{"bob"}})
		s.writer = s.startServer(serveFlags{keys: []string{"writer"}})
		s.policyID = s.alice.planChange(toJSON(object{"create": documentAllowing("old", "new")}))
		s.alice.approveStatement(s.policyID).wantField("state", "applied")
		test(s)
	})
}

func (s *testCluster) runCommand(line string) {
	s.t.Helper()
	var out bytes.Buffer
	program := clitest.Program(cluster.Command, key.Command, policy.Command, repair.Command)
	if code := program(s.t.Context(), strings.Fields(line), testEnv, strings.NewReader(""), &out, &out); code != 0 {
		s.t.Fatalf("claviger %s: exit code %d, want 0:\n%s", line, code, &out)
	}
}

func (s *testCluster) startServer(f serveFlags) *caller {
	f.cluster = connect.Flags{Streams: &cli.Streams{Env: testEnv, Err: io.Discard}, Timeout: 30 * time.Second}
	srv, _, err := f.openServer(s.t.Context())
	panicOnError(err)
	srv.log = slog.New(slog.NewTextHandler(&s.log, nil))
	return &caller{t: s.t, handler: srv.newHandler(loopback.Guard{Token: testToken, OverTCP: true})}
}

// planAndApprove lets Alice plan a change, and both approve it.
func (s *testCluster) planAndApprove(change string) (hash string) {
	s.t.Helper()
	hash = s.alice.planChange(change)
	s.alice.approveStatement(hash).wantField("state", "waiting").wantField("missing", 1)
	s.bob.approveStatement(hash).wantField("state", "applied")
	return hash
}

// replacementRequest returns the request that replaces the present document.
func (s *testCluster) replacementRequest(d *govern.Document) string {
	return toJSON(object{"document": d, "after": s.alice.get(shopPath).fieldAt("last")})
}

func (s *testCluster) launchImage(image string) enclave.TEE {
	return must(must(simworld.At(s.nodes.World, "m", false)).Launch(sim.App(image))).TEE
}

func (s *testCluster) readSecret(image, name string) (*client.Secret, error) {
	c := must(s.nodes.Client(s.launchImage(image)))
	defer c.Close()
	return c.Secret(s.t.Context(), "POLICY:"+s.policyID, name)
}

type object = map[string]any

func toJSON(v any) string { return string(must(json.Marshal(v))) }

func measurementOf(image string) string { return fmt.Sprintf("%x", sim.App(image).MREnclave()) }
func allowRequest(image string) string  { return toJSON(object{"allow": "C:" + measurementOf(image)}) }
func revokeRequest(image string) string { return toJSON(object{"revoke": "C:" + measurementOf(image)}) }

func documentAllowing(images ...string) *govern.Document {
	d := &govern.Document{
		Policy:    "acme/shop",
		Approvers: govern.Approvers{Threshold: 2, Keys: []string{governtest.New(1).Text(), governtest.New(2).Text()}},
		Writers:   []string{governtest.New(3).Text()},
	}
	for _, image := range images {
		d.Allow = append(d.Allow, govern.Alternative{SGX: &govern.SGX{Enclave: measurementOf(image)}})
	}
	return d
}

// caller sends requests to one server. It checks every response against openapi.json.
type caller struct {
	t       *testing.T
	handler http.Handler
}

// sendRequest makes a request with the token. Pairs of a name and a value replace headers.
func (c *caller) sendRequest(method, path, body string, headers ...string) response {
	c.t.Helper()
	r := httptest.NewRequestWithContext(c.t.Context(), method, path, strings.NewReader(body))
	r.Header.Set("Host", "localhost:7420")
	r.Header.Set("Authorization", "Bearer "+testToken)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	r.Host = r.Header.Get("Host")
	w := httptest.NewRecorder()
	c.handler.ServeHTTP(w, r)
	checkAgainstOpenAPI(c.t, r, w)
	return response{t: c.t, request: fmt.Sprintf("%s %s %.300q %q", method, path, body, headers), body: w.Body.String()}
}

func (c *caller) get(path string) response             { return c.sendRequest(http.MethodGet, path, "") }
func (c *caller) post(path, body string) response      { return c.sendRequest(http.MethodPost, path, body) }
func (c *caller) previewChange(change string) response { return c.post(shopPath+"/plans", change) }
func (c *caller) approveStatement(hash string) response {
	return c.post(shopPath+"/statements/"+hash+"/approve", "")
}
func (c *caller) rejectStatement(hash string) response {
	return c.post(shopPath+"/statements/"+hash+"/reject", "")
}

func (c *caller) planChange(change string) (hash string) {
	c.t.Helper()
	return c.previewChange(change).wantField("state", "planned").fieldAt("statement")
}

type response struct {
	t             *testing.T
	request, body string
}

// fieldAt prints the value at a path such as "open.0.statement".
func (r response) fieldAt(path string) string {
	return fmt.Sprint(valueAt(parseJSON(r.body), strings.Split(path, ".")...))
}

func (r response) wantField(path string, want any) response {
	r.t.Helper()
	if got := r.fieldAt(path); got != fmt.Sprint(want) {
		r.t.Fatalf("%s: %s = %s, want %v:\n%s", r.request, path, got, want, r.body)
	}
	return r
}

func (r response) wantFieldContains(path, part string) response {
	r.t.Helper()
	if got := r.fieldAt(path); !strings.Contains(got, part) {
		r.t.Errorf("%s: %s = %s, want it to contain %q", r.request, path, got, part)
	}
	return r
}

// wantProblem compares the status and the code, as in "409 stale".
func (r response) wantProblem(want string) response {
	r.t.Helper()
	if got := r.fieldAt("status") + " " + r.fieldAt("code"); got != want {
		r.t.Errorf("%s: %s, want %s:\n%s", r.request, got, want, r.body)
	}
	return r
}
