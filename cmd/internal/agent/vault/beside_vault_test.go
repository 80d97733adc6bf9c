package vault

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
)

// comparedCase is a request from testdata/beside_vault.txt, with its expected difference from Vault.
type comparedCase struct{ request, difference string }

// readCases also returns the rows of the table of differences.
func readCases(t *testing.T) (cases []comparedCase, rows []string) {
	explained := true // whether the last row has a case
	for line := range strings.Lines(string(agenttest.Must(os.ReadFile("testdata/beside_vault.txt"))(t))) {
		request, difference, _ := strings.Cut(strings.TrimSpace(line), " => ")
		switch {
		case request == "" || request[0] == '#':
		case request[0] == '|' && explained:
			rows, explained = append(rows, request), false
		case request[0] == '|' || (difference == "") != (rows == nil):
			t.Fatalf("each row needs a case, and exactly the cases below a row have a difference: %s", line)
		default:
			cases, explained = append(cases, comparedCase{request, difference}), true
		}
	}
	if !explained {
		t.Fatal("the last row has no case")
	}
	return cases, rows
}

func TestPageListsTheDifferencesFromVault(t *testing.T) {
	t.Parallel()
	_, rows := readCases(t)
	page := strings.ReplaceAll(string(agenttest.Must(os.ReadFile("../../../../docs/reference/agent.md"))(t)), "\r", "")
	if table := "| difference from Vault | reason |\n|---|---|\n" + strings.Join(rows, "\n") + "\n\n"; !strings.Contains(page, table) {
		t.Errorf("docs/reference/agent.md must have this table:\n%s", table)
	}
}

// TestSameAsVault sends the same requests to the agent and to a genuine Vault.
func TestSameAsVault(t *testing.T) {
	testtier.Release(t)
	genuine, ours := startGenuineVault(t), startComparedAgent(t)
	cases, rows := readCases(t)
	differing := 0
	for _, c := range cases {
		theirReply, ourReply := genuine.sendRequest(c.request), ours.sendRequest(c.request)
		found := describeDifferences(theirReply, ourReply)
		if found != "" {
			differing++
		}
		if found != c.difference {
			t.Errorf("%s\nfound:  %s\nlisted: %s\nVault:  %.900s\nagent:  %.900s", c.request, found, c.difference, theirReply.body, ourReply.body)
		}
	}
	t.Logf("%d cases; %d differ, for %d listed reasons", len(cases), differing, len(rows))
	if len(cases) == 0 {
		t.Error("nothing was compared")
	}
}

type comparedReply struct {
	status int
	body   []byte
}

// ownValue matches JSON members whose values are random, or depend on the server or the time. Only their types are compared.
var ownValue = regexp.MustCompile(`(request_id|mount_type|_time|_time_utc|_lease_ttl|running_plugin_version|\.kdf|\.ciphertext|\.signature|\.public_key|\.error|\.keys\.\d+|accessor|uuid|description|` +
	`^\.data\.(id|display_name|policies\[0\])|^\.(version|type|build_date|cluster_name|cluster_id|storage_type))$`)

// flattenJSON flattens a JSON value. Each path gets its value, or only its type.
func flattenJSON(path string, value any, into map[string]string) {
	switch v := value.(type) {
	case map[string]any:
		into[path] = "object"
		for name, member := range v {
			if name == "plaintext" && v["ciphertext"] != nil { // a data key
				member = fmt.Sprint(len(fmt.Sprint(member)), " characters")
			}
			flattenJSON(path+"."+name, member, into)
		}
	case []any:
		into[path] = "list"
		if path == ".errors" || path == ".warnings" { // texts for people
			return
		}
		for i, item := range v {
			flattenJSON(fmt.Sprintf("%s[%d]", path, i), item, into)
		}
	case nil:
		into[path] = "null"
	default:
		into[path] = fmt.Sprintf("%#v", v)
		if ownValue.MatchString(path) && (v != "" || !strings.HasSuffix(path, "deletion_time")) {
			into[path] = fmt.Sprintf("%T", v)
		}
	}
}

// describeDifferences returns both status codes if they differ. Otherwise it lists the JSON members that the agent omits (-), adds (+) or
// changes (~).
func describeDifferences(theirs, ours comparedReply) string {
	if theirs.status != ours.status {
		return fmt.Sprint(theirs.status, " ", ours.status)
	}
	flatten := func(body []byte) map[string]string {
		var value any = string(body)
		_ = json.Unmarshal(body, &value) // other text is compared as it is
		flat := map[string]string{}
		flattenJSON("", value, flat)
		if flat[".warnings"] == "null" {
			flat[".warnings"] = "list"
		}
		if theirs.status == http.StatusNotFound && flat[".errors"] != "" { // Vault's Go client takes only an empty list for "no such secret"
			flat[".errors"] = string(body)
		}
		return flat
	}
	want, got := flatten(theirs.body), flatten(ours.body)
	if (want[".errors"] == "") != (got[".errors"] == "") {
		return "one has errors, one has data"
	}
	both := maps.Clone(want)
	maps.Copy(both, got)
	var found []string
	parent := "none"
	for _, path := range slices.Sorted(maps.Keys(both)) {
		if want[path] == got[path] || strings.HasPrefix(path, parent+".") || strings.HasPrefix(path, parent+"[") {
			continue
		}
		sign := "~"
		parent = path
		if got[path] == "" {
			sign = "-"
		} else if want[path] == "" {
			sign = "+"
		}
		found = append(found, sign+strings.TrimPrefix(path, "."))
	}
	return strings.Join(found, " ")
}

// comparedServer is one side of the comparison.
type comparedServer struct {
	t          *testing.T
	url, token string
	endless    string   // a token that does not expire, for auth/token
	products   []string // pairs of a placeholder and this server's ciphertext or signature
}

// sendRequest takes "[HEADER:VALUE] METHOD PATH [BODY]".
func (s *comparedServer) sendRequest(request string) comparedReply {
	s.t.Helper()
	request = strings.NewReplacer(append(s.products, "$token", s.token)...).Replace(request)
	header := http.Header{"X-Vault-Token": {s.token}}
	if strings.Contains(request, " auth/token/") {
		header.Set("X-Vault-Token", s.endless)
	}
	if rest, ok := strings.CutPrefix(request, "["); ok {
		line, rest, _ := strings.Cut(rest, "] ")
		name, value, _ := strings.Cut(line, ":")
		request = rest
		if name == "Authorization" {
			header.Del("X-Vault-Token")
		}
		header.Set(name, value)
	}
	parts := strings.SplitN(request+" ", " ", 3)
	r := agenttest.Must(http.NewRequestWithContext(s.t.Context(), parts[0], s.url+"/v1/"+parts[1], strings.NewReader(strings.TrimSpace(parts[2]))))(s.t)
	r.Header = header
	reply := agenttest.Must(http.DefaultClient.Do(r))(s.t)
	defer reply.Body.Close()
	return comparedReply{reply.StatusCode, bytes.TrimSpace(agenttest.Must(io.ReadAll(reply.Body))(s.t))}
}

// mustSend sends a request that must succeed, and returns the reply's data.
func (s *comparedServer) mustSend(request string) map[string]any {
	s.t.Helper()
	reply := s.sendRequest(request)
	if reply.status >= 300 {
		s.t.Fatalf("%s: status %d, want success: %s", request, reply.status, reply.body)
	}
	var body struct{ Data map[string]any }
	_ = json.Unmarshal(reply.body, &body) // some replies have no body
	return body.Data
}

var (
	comparedKeys = map[string]keyKind{"k": {typ: typeAES}, "other": {typ: typeAES}, "moved": {typ: typeAES}, "rows": {typeAES, true},
		"ec": {typ: typeP256}, "ed": {typ: typeEd25519}}
	// comparedSecrets are written in this order. An empty value deletes.
	comparedSecrets = [][2]string{{"db", `{"user":"ada","port":5432,"tls":{"on":true}}`}, {"twice", `{"n":1}`}, {"twice", `{"n":2}`},
		{"pay/stripe.key", `{"value":"sk"}`}, {"pay/more/deep", `{"a":"b"}`}, {"acme/shop", `{"named":"as the policy"}`}, {"old/kept", `{"a":"b"}`},
		{"old/gone", `{"a":"b"}`}, {"old/gone", ""}}
)

// makeProducts creates the keys. It makes ciphertext and signatures before a rotation and after it, such as $k1 and $k2.
func (s *comparedServer) makeProducts(rotate func()) {
	for name, kind := range comparedKeys {
		s.mustSend(fmt.Sprintf(`POST transit/keys/%s {"type":%q,"derived":%t}`, name, kind.typ, kind.derived))
	}
	for version := 1; version <= 2; version++ {
		for _, p := range [][3]string{
			{"k", "ciphertext", `encrypt/k {"plaintext":"aGk="}`}, {"moved", "ciphertext", `encrypt/moved {"plaintext":"aGk="}`},
			{"empty", "ciphertext", `encrypt/k {"plaintext":""}`}, {"rows", "ciphertext", `encrypt/rows {"plaintext":"aGk=","context":"YQ=="}`},
			{"bound", "ciphertext", `encrypt/k {"plaintext":"aGk=","associated_data":"Yg=="}`},
			{"context", "ciphertext", `encrypt/k {"plaintext":"aGk=","context":"YQ=="}`},
			{"ec", "signature", `sign/ec {"input":"aGk="}`}, {"ed", "signature", `sign/ed {"input":"aGk="}`},
			{"jws", "signature", `sign/ec {"input":"aGk=","marshaling_algorithm":"jws"}`}, {"sha384-", "signature", `sign/ec/sha2-384 {"input":"aGk="}`},
		} {
			s.products = append(s.products, fmt.Sprint("$", p[0], version), fmt.Sprint(s.mustSend("POST transit/" + p[2])[p[1]]))
		}
		if version == 1 {
			rotate()
		}
	}
}

func startComparedAgent(t *testing.T) *comparedServer {
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	cluster.Guest("bank", "1h")
	for _, secret := range comparedSecrets {
		cluster.Put("shop", secret[0], secret[1])
	}
	guest := startGuest(t, cfg)
	guest.server.keys = comparedKeys
	door := httptest.NewServer(guest.server)
	t.Cleanup(door.Close)
	s := &comparedServer{t: t, url: door.URL, token: testToken, endless: testToken}
	s.makeProducts(func() {
		cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})
		guest.awaitVersion(2)
	})
	return s
}

// guestRights are the rights of the agent's token, as a policy of Vault.
const guestRights = `
path "secret/*" { capabilities = ["read", "list"] }
path "transit/*" { capabilities = ["create", "update", "read", "list"] }
path "transit/keys/+/rotate" { capabilities = ["deny"] }`

// readyWriter closes ready when Vault says that it has started.
type readyWriter struct {
	log   bytes.Buffer
	ready chan struct{}
}

func (w *readyWriter) Write(p []byte) (int, error) {
	if mark := []byte("Root Token:"); !bytes.Contains(w.log.Bytes(), mark) {
		w.log.Write(p)
		if bytes.Contains(w.log.Bytes(), mark) {
			close(w.ready)
		}
	}
	return len(p), nil
}

func runVault(t *testing.T) (url string) {
	if _, err := exec.LookPath("vault"); err != nil {
		t.Skip("SKIPPED: vault comes from conda-forge, and micromamba has not installed it")
	}
	port := harness.Ports(t, 0, 1) // Vault's cluster port is the next one after its API port
	address := fmt.Sprint("127.0.0.1:", port)
	cmd := exec.CommandContext(t.Context(), "vault", "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root", "-dev-listen-address="+address)
	out, ended := &readyWriter{ready: make(chan struct{})}, make(chan error, 1)
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{"HOME=" + t.TempDir(), "PATH=" + os.Getenv("PATH")}, out, out
	go func() { ended <- cmd.Run() }()
	select {
	case err := <-ended:
		t.Fatalf("Vault has ended: %v\n%s", err, &out.log)
	case <-out.ready:
	}
	t.Cleanup(func() { <-ended })
	return "http://" + address
}

func startGenuineVault(t *testing.T) *comparedServer {
	s := &comparedServer{t: t, url: runVault(t), token: "root", endless: "root"}
	s.mustSend(`POST sys/mounts/transit {"type":"transit"}`)
	s.mustSend(fmt.Sprintf(`PUT sys/policies/acl/guest {"policy":%q}`, guestRights))
	s.mustSend(`POST auth/token/create {"id":"guest","policies":["guest"]}`)
	for _, secret := range comparedSecrets {
		if secret[1] == "" {
			s.mustSend("DELETE secret/data/" + secret[0])
		} else {
			s.mustSend(fmt.Sprintf(`POST secret/data/%s {"data":%s}`, secret[0], secret[1]))
		}
	}
	s.makeProducts(func() {
		for name := range comparedKeys {
			s.mustSend("POST transit/keys/" + name + "/rotate")
		}
	})
	s.token = "guest"
	return s
}
