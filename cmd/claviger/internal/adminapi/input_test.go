package adminapi

import (
	"bytes"
	"crypto/ed25519"
	"encoding/pem"
	"net/http"
	"os"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/loopback"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

func TestEveryRouteNeedsTheTokenAndRefusesBrowsers(t *testing.T) {
	c := &caller{t: t, handler: (&server{log: quiet}).newHandler(loopback.Guard{Token: testToken, OverTCP: true})}
	fill := strings.NewReplacer("{team}", "acme", "{name}", "shop", "{hash}", measurementOf("any"))
	for name := range listOperations() {
		method, path, _ := strings.Cut(fill.Replace(name), " ")
		for _, wrong := range []string{"", "Bearer", "Bearer ", "Bearer " + testToken + "x", "Basic " + testToken, testToken} {
			c.sendRequest(method, path, "", "Authorization", wrong).wantProblem("401 wrong_token")
		}
		c.sendRequest(method, path, "", "Origin", "https://page.example").wantProblem("403 browser_refused")
		c.sendRequest(http.MethodOptions, path, "", "Origin", "null").wantProblem("403 browser_refused")
		c.sendRequest(method, path, "", "Sec-Fetch-Site", "none").wantProblem("403 browser_refused")
		c.sendRequest(method, path, "", "Host", "page.example:7420").wantProblem("421 wrong_host")
		c.sendRequest(http.MethodDelete, path, "", "Authorization", "bearer "+testToken).wantProblem("405 wrong_method")
	}
	c.approveStatement("").wantProblem("404 no_route")
}

func TestBadRequests(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		replacement := s.replacementRequest(documentAllowing("new"))
		for body, cause := range map[string]string{
			"":                                               "empty",
			`[]`:                                             "object",
			`{}`:                                             "exactly one",
			`{rotate: true}`:                                 "line 1",
			`{"rotate": "true"}`:                             "true or false",
			`{"rotate": true} {}`:                            "after the value",
			`{"Rotate": true}`:                               "unknown field",
			`{"rotate": true, "dry_run": true}`:              `unknown field "dry_run"`,
			`{"rotate": false, "rotate": true}`:              "twice",
			`{"rotate": true, "revoke": ""}`:                 "exactly one",
			`{"allow": "", "entry_only": true}`:              "only with revoke",
			`{"revoke": "v", "entry_only": true}`:            "pass its id",
			`{"rotate": true, "new": true}`:                  "only with create",
			`{"rotate": true, "expires": "soon"}`:            "date",
			`{"allow": ""}`:                                  "allow",
			"{\"allow\": \"caf\xe9\"}":                       "UTF-8",
			toJSON(object{"allow": measurementOf("x")}):      "prefix",
			toJSON(object{"document": documentAllowing()}):   "needs after",
			strings.Replace(replacement, "allow", "alow", 1): "alow",
			strings.Replace(replacement, "shop", "other", 1): "the path names",
		} {
			s.alice.previewChange(body).wantProblem("400 invalid").wantFieldContains("detail", cause)
		}
		for _, path := range []string{
			"/v1/teams/Acme", shopPath + "?id=", shopPath + "?cursor=x", shopPath + "/audit?cursor=x", shopPath + "/audit?cursor=&cursor=",
			shopPath + "/statements/null", "/v1/policies/acme/other?id=" + s.policyID,
		} {
			s.alice.get(path).wantProblem("400 invalid")
		}
		for _, path := range []string{"/v1/teams/none", "/v1/policies/acme/none", "/v1/policies/acme/none/audit", shopPath + "?id=" + measurementOf("x")} {
			s.alice.get(path).wantProblem("404 not_found")
		}
		s.alice.previewChange(revokeRequest("never")).wantProblem("422 not_listed")
		s.alice.previewChange(toJSON(object{"create": documentAllowing()})).wantProblem("409 exists")

		atLimit := rotateRequest + strings.Repeat(" ", maxBody-len(rotateRequest))
		s.alice.previewChange(atLimit + " ").wantProblem("413 too_large")
		approval := shopPath + "/statements/" + s.alice.planChange(atLimit) + "/approve"
		s.alice.post(approval, `{"dry_run": true}`).wantProblem("400 invalid")
		s.alice.post(approval+"?dry_run=1", "").wantProblem("400 invalid")
		s.alice.get(shopPath).wantField("open", "[]")
	})
}

func TestBodiesAsProgramsWriteThem(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		d := documentAllowing("new")
		d.Policy = "acme/other"
		d.Writers[0] += " 🔑"
		hash := measurementOf("pcr")
		d.Allow = append(d.Allow, govern.Alternative{
			SNP:  &govern.SNP{Measurement: hash + hash[:32], Processors: []string{"genoa"}},
			PCRs: &govern.PCRs{2: hash, 4: hash, 8: hash, 9: hash, 11: hash, 12: hash},
		})
		const plans = "/v1/policies/acme/other/plans"
		plain := toJSON(object{"create": d})
		want := s.alice.post(plans, plain).wantField("document.allow.1.pcrs.11", hash).fieldAt("statement")
		escaped := strings.NewReplacer("/", `\/`, "🔑", `\ud83d\udd11`).Replace(plain)
		for _, body := range []string{
			escaped,
			"\ufeff" + strings.ReplaceAll(plain, ",", ",\r\n\t"),
			"\xff\xfe" + strings.Join(strings.Split(escaped, ""), "\x00") + "\x00", // UTF-16, as Windows PowerShell saves it
			toJSON(object{"create": d, "document": nil, "allow": nil, "after": nil, "rotate": false, "include": []string{}}),
		} {
			s.alice.post(plans, body).wantField("statement", want)
		}
	})
}

func TestSecretsArriveIntactAndReachNoLog(t *testing.T) {
	withCluster(t, 1, func(s *testCluster) {
		var responses strings.Builder
		put := func(content string) response {
			r := s.writer.post(shopPath+"/secrets", `{"name": "db", `+content+`}`)
			responses.WriteString(r.body)
			return r
		}
		largest := strings.Repeat("\x01", api.MaxSecret)
		for content, want := range map[string]string{
			`"value": "hunter2 \ud83d\udd11\r\n"`: "hunter2 🔑\r\n",
			`"base64": "AP8="`:                    "\x00\xff",
			`"fields": {"DB_USER": "<hunter2>"}`:  `{"DB_USER":"<hunter2>"}`,
			`"value": ` + toJSON(largest):         largest,
		} {
			put(content).wantField("name", "db")
			if got := string(must(s.readSecret("new", "db")).Value); got != want {
				s.t.Errorf("%.60s has stored %.60q, want %.60q", content, got, want)
			}
		}
		for _, content := range []string{
			`"value": ""`, `"value": hunter2`, `"value": ["hunter2"]`, `"value": "hunter2\ud83d"`, `"base64": "hunter2"`,
			`"value": "hunter2", "base64": "AA=="`, `"fields": {"A": "hunter2", "B": null}`, `"password": "hunter2"`,
		} {
			put(content).wantProblem("400 invalid")
		}
		put(`"value": ` + toJSON(largest+"x")).wantProblem("413 too_large")
		s.writer.get(shopPath+"/secrets").wantField("secrets.0.version", 4)

		for place, text := range map[string]string{"log": s.log.String(), "journal": readOrEmpty("writer.journal"), "responses": responses.String()} {
			if text == "" || strings.Contains(text, "hunter2") {
				s.t.Errorf("the %s is %q, want some text without the secret's value", place, text)
			}
		}
	})
}

func TestServerRefusesToStart(t *testing.T) {
	testtier.Long(t)
	t.Chdir(t.TempDir())
	private := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	clitest.Write(t, "alice", string(pem.EncodeToMemory(must(ssh.MarshalPrivateKey(private, "")))))
	clitest.Write(t, "locked", string(pem.EncodeToMemory(must(ssh.MarshalPrivateKeyWithPassphrase(private, "", []byte("phrase"))))))
	panicOnError(os.Mkdir("alice.journal", 0o700))
	for flags, cause := range map[string]string{
		"--key alice --key bob":   "two approvers",
		"--key missing":           "missing does not exist",
		"--key alice":             "alice.journal cannot be written",
		"--key locked":            "ssh-add",
		"--key alice --read-only": "none.json does not exist",
	} {
		var out bytes.Buffer
		args := strings.Fields("api --cluster none.json --listen unix:api.sock " + flags)
		code := clitest.Program(Command)(t.Context(), args, nil, strings.NewReader(""), &out, &out)
		if code == 0 || !strings.Contains(out.String(), cause) {
			t.Errorf("%s: exit code %d and %q, want a failure with %q", flags, code, &out, cause)
		}
	}
	if left := must(os.ReadDir(".")); len(left) != 3 {
		t.Errorf("the folder has %v, want no new file", left)
	}
}
