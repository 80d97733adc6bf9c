package sealapi_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/cmd/internal/agent/sealapi"
	"github.com/claviger/claviger/cmd/internal/agent/vault"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/govern"
)

const plaintext = "two chairs"

var (
	row7     = []string{"Additional-Data", base64.StdEncoding.EncodeToString([]byte("row 7"))}
	forToken = []string{"Token-Audience", "shop.example", "Token-Challenge", "0123456789abcdef"}
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// fixture is an agent with --listen and a simulated cluster. It checks every response against openapi.json.
type fixture struct {
	*testing.T
	running        *agenttest.Running
	address, token string
	spec           *openAPI
}

func startAgent(t *testing.T, cfg agent.Config, flags ...string) *fixture {
	door := new(vault.Door)
	flags = append(flags, "--listen", "127.0.0.1:0", "--token-file", filepath.Join(t.TempDir(), "token"))
	f := &fixture{T: t, running: agenttest.Must(agenttest.Start(t, cfg, door, flags...))(t), spec: loadOpenAPI(t)}
	f.address, f.token = door.ProgramAccess()
	return f
}

// send makes a request, such as "POST seal/orders". The headers are pairs of a name and a value.
func (f *fixture) send(request, body string, headers ...string) (*http.Response, []byte, error) {
	method, path, _ := strings.Cut(request, " ")
	if !strings.HasPrefix(path, "/") {
		path = sealapi.Prefix + path
	}
	r, err := http.NewRequestWithContext(f.Context(), method, f.address+path, strings.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	r.Header.Set("Authorization", "Bearer "+f.token)
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return nil, nil, err
	}
	defer response.Body.Close()
	result, err := io.ReadAll(response.Body)
	return response, result, err
}

// call returns the result of a request, or its status and error code, as in "403 denied".
func (f *fixture) call(request, body string, headers ...string) string {
	f.Helper()
	response, result, err := f.send(request, body, headers...)
	must(f.T, err)
	f.spec.checkResponse(response, result)
	return describe(response, result)
}

func describe(response *http.Response, body []byte) string {
	var problem httpserver.Problem
	if response.StatusCode == http.StatusOK || json.Unmarshal(body, &problem) != nil {
		return string(body)
	}
	return fmt.Sprint(response.StatusCode, " ", problem.Code)
}

func (f *fixture) want(want, request, body string, headers ...string) {
	f.Helper()
	if got := f.call(request, body, headers...); got != want {
		f.Errorf("%s with %q: got %.100q, want %.100q", request, headers, got, want)
	}
}

// await is for changes of the policy, which the agent notices by itself.
func (f *fixture) await(want, request, body string, headers ...string) {
	f.Helper()
	harness.Eventually(f.T, func() error {
		if got := f.call(request, body, headers...); got != want {
			return fmt.Errorf("%s: got %.100q, want %q", request, got, want)
		}
		return nil
	})
}

func TestEveryOperationMatchesOpenAPI(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	f.want("true", "GET ready/orders", "")
	f.want("true", "POST ready/orders", "")
	blob := f.call("POST seal/orders", plaintext, row7...)
	f.want(plaintext, "POST unseal/orders", blob, row7...)
	f.want("false", "POST outdated/orders", blob)
	f.want("", "POST unseal/orders", f.call("POST seal/orders", "", "Additional-Data", "-"), "Additional-Data", "")
	f.call("POST token", "", forToken...)
	f.convert("unseal", f.convert("seal", strings.Repeat(plaintext, 1000), 5000), 5000)
	f.want("", "POST read-state/orders/count", "")
	f.want("1", "POST commit-state/orders/count", f.prepareState("", "1"))
	f.want("true", "GET ready/orders", "", "Authorization", "bearer "+f.token)

	f.want(plaintext, "POST decrypt/orders/inbox", f.call("POST encrypt/orders/inbox", plaintext))
	f.call("POST identity/orders/inbox?version=1", "")
	f.call("POST recipient/orders/inbox", "")
	f.call("POST sign/orders/receipts", plaintext)
	f.call("POST jwks/orders/receipts", "")

	key := f.call("POST key/orders/db?version=1", "")
	f.want(key, "POST key/orders/db?version=1", "")
	if len(key) != 32 || key == f.call("POST key/orders/cache?version=1", "") || key == f.call("POST key/other/db?version=1", "") {
		t.Errorf("the key has %d bytes, or does not depend on both names", len(key))
	}
	if len(f.spec.unseen) > 0 {
		t.Errorf("these operations of openapi.json have not succeeded: %v", f.spec.unseen)
	}
}

func TestBadRequestsGetStableCodes(t *testing.T) {
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	auditFile := filepath.Join(t.TempDir(), "audit")
	cfg.Audit = agenttest.Must(agent.NewAuditFile(auditFile, cfg.Sealing.Log))(t)
	f := startAgent(t, cfg)
	blob := f.call("POST seal/orders", plaintext, row7...)
	foreign := startAgent(t, cluster.Guest("other", "1h")).call("POST seal/orders", plaintext, row7...)

	f.want("401 unauthorized", "POST unseal/orders", blob, append(row7, "Authorization", "")...)
	f.want("401 unauthorized", "POST token", "", append(forToken, "Authorization", "Bearer "+f.token+"A")...)
	f.want("403 browser", "POST seal/orders", plaintext, append(row7, "Origin", "https://shop.example")...)
	f.want("403 browser", "GET ready/orders", "", "Sec-Fetch-Site", "cross-site")
	f.want("400 additional_data", "POST seal/orders", plaintext)
	f.want("400 additional_data", "POST seal/orders", plaintext, "Additional_Data", row7[1])
	f.want("400 additional_data", "POST seal/orders", plaintext, "Additional-Data", "row 7")
	f.want("400 additional_data", "POST token", "", append(forToken, row7...)...)
	f.want("400 bad_request", "POST seal/orders?ad=row7", plaintext, row7...)
	f.want("400 bad_request", "POST seal/Orders", plaintext, row7...)
	f.want("400 bad_request", "POST seal/orders/key/db", plaintext, row7...)
	f.want("400 bad_request", "POST seal", plaintext, row7...)
	f.want("400 bad_request", "POST key/orders/db", "")
	f.want("400 bad_request", "POST key/orders/db?version=0", "")
	f.want("400 bad_request", "POST key/orders/db?version=1&purpose=raw/16", "")
	f.want("400 bad_request", "POST key/orders/?version=1", "")
	f.want("400 bad_request", "POST token", "shop.example\n0123456789abcdef")
	f.want("400 bad_request", "POST token", "", append(forToken, "Token-Audience", "")...)
	f.want("400 bad_request", "POST token", "", append(forToken, "Token-Challenge", "short")...)
	f.want("400 bad_request", "POST token", "", append(forToken, "Token-Challenge", "0123456789abcdef\tanother-key")...)
	f.want("404 not_found", "POST quote", "")
	f.want("404 not_found", "POST token/orders", "", forToken...)
	f.want("405 method", "GET key/orders/db?version=1", "")
	f.want("409 key_version", "POST key/orders/db?version=2", "")
	f.want("413 too_large", "POST key/orders/db?version=1", plaintext)
	f.want("422 format", "POST unseal/orders", plaintext, row7...)
	f.want("422 damaged", "POST unseal/orders", blob, "Additional-Data", "-")
	f.want("422 damaged", "POST unseal/orders", blob[:len(blob)-1], row7...)
	f.want("422 foreign", "POST unseal/orders", foreign, row7...)
	f.want("422 foreign", "POST unseal/mistyped", blob, row7...)

	f.want(plaintext, "POST unseal/orders", blob, row7...)

	audit := string(agenttest.Must(os.ReadFile(auditFile))(t))
	for _, text := range []string{plaintext, "row 7", row7[1], f.token} {
		if strings.Contains(audit+f.running.Log(), text) {
			t.Errorf("the audit file or the log contains %q", text)
		}
	}
	lastLine := audit[strings.LastIndex(strings.TrimSpace(audit), "\n")+1:]
	if !strings.Contains(lastLine, `"claviger/unseal/orders"`) || !strings.Contains(lastLine, `"versions":[1]`) {
		t.Errorf("the audit line lacks the route or the key version: %s", lastLine)
	}
	if holders := cluster.Holders("shop"); slices.Contains(holders, "mistyped/seal") || !slices.Contains(holders, "orders/seal") {
		t.Errorf("the policy's holders are %s, want only the name that has sealed", holders)
	}
}

func TestLargestPlaintext(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	largest := strings.Repeat("x", sealapi.MaxPlaintext)
	f.want(largest, "POST unseal/orders", f.call("POST seal/orders", largest, row7...), row7...)
	f.want("413 too_large", "POST seal/orders", largest+"x", row7...)
	f.want(largest, "POST decrypt/orders/inbox", f.call("POST encrypt/orders/inbox", largest))
	f.want("413 too_large", "POST encrypt/orders/inbox", largest+"x")
}

// Relying parties compute the report data themselves, so this test does too.
func TestTokenBindsAudienceChallengeAndData(t *testing.T) {
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	token := f.call("POST token", "a public key", forToken...)
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		t.Fatalf("got %q, want a JWT", token)
	}
	claims := agenttest.Must(base64.RawURLEncoding.DecodeString(parts[1]))(t)
	reportData := sha512.Sum512([]byte("claviger/token/v1:shop.example\n0123456789abcdef\na public key"))
	if want := fmt.Sprintf(`"report_data":"%x"`, reportData); !strings.Contains(string(claims), want) {
		t.Errorf("the token's claims lack %s:\n%s", want, claims)
	}
}

// The token of --vault existed before these routes did, so it must not open the blobs of Go programs.
func TestVaultTokenGainsNoPower(t *testing.T) {
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	cluster.Put("shop", "db", "hunter2")
	vaultAddress := harness.Address(t)
	vaultTokenFile := filepath.Join(t.TempDir(), "token")
	f := startAgent(t, cfg, "--vault", vaultAddress, "--vault-token-file", vaultTokenFile)
	blob := f.call("POST seal/orders", plaintext, row7...)

	f.token = string(agenttest.Must(os.ReadFile(vaultTokenFile))(t))
	f.want("401 unauthorized", "POST unseal/orders", blob, row7...)
	f.address = "http://" + vaultAddress
	f.want("404 not_found", "POST unseal/orders", blob, row7...)
	if _, body, err := f.send("GET /v1/secret/data/db", ""); !bytes.Contains(body, []byte("hunter2")) {
		t.Errorf("control: the token does not read a secret: %s, %v", body, err)
	}
}

func TestNoSecretsLeavesTransit(t *testing.T) {
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	cluster.Put("shop", "db", "hunter2")
	f := startAgent(t, cfg, "--no-secrets")
	for request, want := range map[string]int{
		"GET /v1/secret/data/db":         http.StatusForbidden,
		"LIST /v1/secret/metadata/":      http.StatusForbidden,
		"POST /v1/transit/encrypt/cards": http.StatusOK,
	} {
		response, body, err := f.send(request, `{"plaintext": ""}`)
		must(t, err)
		if response.StatusCode != want {
			t.Errorf("%s: got %s, %s; want the status %d", request, response.Status, body, want)
		}
	}
}

func TestRotationAndDisabledVersion(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	f := startAgent(t, cluster.Guest("shop", "1h"))
	old := f.call("POST seal/orders", plaintext, row7...)
	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})
	f.await("true", "POST outdated/orders", old)
	f.want(plaintext, "POST unseal/orders", old, row7...)
	current := f.call("POST seal/orders", plaintext, row7...)
	f.want("false", "POST outdated/orders", current)

	cluster.Sign("shop", govern.Statement{Kind: govern.DisableKeys, Counter: 1})
	f.await("409 key_version", "POST unseal/orders", old, row7...)
	f.want(plaintext, "POST unseal/orders", current, row7...)
}

func TestReadyFetchesOldVersionsAfterOtherCalls(t *testing.T) {
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	first, second := cluster.Guest("shop", "1h"), cluster.Guest("shop", "1h")
	old := startAgent(t, first).call("POST seal/orders", plaintext, row7...)
	cluster.Sign("shop", govern.Statement{Kind: govern.RotateKeys, Counter: 2})
	f := startAgent(t, second)
	f.want("true", "POST outdated/orders", old)
	f.want("true", "GET ready/orders", "")
	cluster.Stop()
	f.want(plaintext, "POST unseal/orders", old, row7...)
}

func TestOldNamesMakeRoom(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	blob := f.call("POST seal/orders", plaintext, row7...)
	for i := range 100 {
		f.want("true", fmt.Sprint("GET ready/name", i), "")
	}
	f.want(plaintext, "POST unseal/orders", blob, row7...)
}

// In an outage, blobs keep opening, whatever other names are tried. With --offline, they stop after that time.
func TestOutage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	f := startAgent(t, cluster.Guest("shop", "1h"))
	strictConfig := cluster.Guest("strict", "1h")
	strictConfig.Sealing.Offline = time.Second
	strict := startAgent(t, strictConfig)
	blob := f.call("POST seal/orders", plaintext, row7...)
	strictBlob := strict.call("POST seal/orders", plaintext, row7...)
	cluster.Stop()

	for i := range 40 {
		f.want("422 foreign", fmt.Sprint("POST unseal/mistyped", i), blob, row7...)
	}
	f.await("503 unavailable", "GET ready/orders", "")
	strict.await("503 unavailable", "POST unseal/orders", strictBlob, row7...)
	f.want(plaintext, "POST unseal/orders", blob, row7...)

	// The first of these waits until the outage is known. The others would take minutes if they waited too.
	f.want("503 unavailable", "POST seal/orders", plaintext, row7...)
	f.want("503 unavailable", "POST key/orders/db?version=1", "")
	f.want("503 unavailable", "POST identity/orders/inbox?version=1", "")
	f.want("503 unavailable", "POST read-state/orders/count", "")
	f.want("503 unavailable", "POST token", "", forToken...)
	ctx, cancel := f.running.Agent.LimitWait(t.Context())
	defer cancel()
	if !errors.Is(context.Cause(ctx), agent.ErrAway) {
		t.Errorf("a call may still wait in a known outage: its context has the cause %v", context.Cause(ctx))
	}
}

// A closed policy waits for people, so calls fail at once, as in an outage.
func TestClosedPolicyFailsCallsAtOnce(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	f := startAgent(t, cluster.Guest("shop", "1h"))
	blob := f.call("POST seal/orders", plaintext, row7...)
	cluster.LoseAndClose(func() {})

	f.await("503 unconfirmed", "POST read-state/orders/count", "")
	f.want("503 unconfirmed", "POST seal/orders", plaintext, row7...) // by its end, the agent has known of it for long enough
	ctx, cancel := f.running.Agent.LimitWait(t.Context())
	defer cancel()
	if !errors.Is(context.Cause(ctx), agent.ErrUnconfirmed) {
		t.Errorf("a call may still wait for a closed policy: its context has the cause %v", context.Cause(ctx))
	}
	f.want("503 unconfirmed", "POST read-state/orders/count", "")
	f.want(plaintext, "POST unseal/orders", blob, row7...)
}

func TestUnrecordedRequestIsRefused(t *testing.T) {
	t.Parallel()
	cfg := agenttest.NewCluster(t).Guest("shop", "1h")
	auditFile := filepath.Join(t.TempDir(), "audit")
	cfg.Audit = agenttest.Must(agent.NewAuditFile(auditFile, cfg.Sealing.Log))(t)
	f := startAgent(t, cfg)
	blob := f.call("POST seal/orders", plaintext, row7...)
	must(t, os.Remove(auditFile))
	must(t, os.Mkdir(auditFile, 0o700))
	f.want("503 not_recorded", "POST unseal/orders", blob, row7...)
}

// Two stalled clients reserve all memory for large bodies. Small requests go on, and a large one follows when the two have timed out.
func TestStalledClientsLoseTheirMemory(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := startAgent(t, agenttest.NewCluster(t).Guest("shop", "1h"))
	var stalled []net.Conn
	for range 2 {
		conn := agenttest.Must(net.Dial("tcp", strings.TrimPrefix(f.address, "http://")))(t)
		defer conn.Close()
		const head = "POST %sseal/orders HTTP/1.1\r\nHost: agent\r\nAuthorization: Bearer %s\r\nAdditional-Data: -\r\nContent-Length: %d\r\n\r\n%s"
		_, err := fmt.Fprintf(conn, head, sealapi.Prefix, f.token, sealapi.MaxPlaintext, strings.Repeat("x", 2*httpserver.Own))
		must(t, err)
		stalled = append(stalled, conn)
	}
	f.want(plaintext, "POST unseal/orders", f.call("POST seal/orders", plaintext, row7...), row7...)
	large := strings.Repeat("x", 1<<20)
	f.want(large, "POST unseal/orders", f.call("POST seal/orders", large, row7...), row7...)
	for _, conn := range stalled {
		response := agenttest.Must(http.ReadResponse(bufio.NewReader(conn), nil))(t)
		if got := describe(response, agenttest.Must(io.ReadAll(response.Body))(t)); got != "408 too_slow" {
			t.Errorf("a stalled client got %q", got)
		}
	}
}

// slowTEE makes a quote only after its channel is closed.
type slowTEE struct {
	enclave.TEE
	open chan struct{}
}

func (s slowTEE) Quote(ctx context.Context, reportData [64]byte) ([]byte, error) {
	<-s.open
	return s.TEE.Quote(ctx, reportData)
}

func TestFloodOfTokenRequestsLeavesOtherWork(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const flood, mayWait = 50, 32
	cfg := agenttest.NewCluster(t).Guest("shop", "1h")
	tee := slowTEE{TEE: cfg.Sealing.Place.TEE, open: make(chan struct{})}
	cfg.Sealing.Place.TEE = tee
	f := startAgent(t, cfg)
	outcomes := make(chan string, flood)
	for range flood {
		go func() {
			response, body, err := f.send("POST token", "", forToken...)
			if err != nil {
				outcomes <- err.Error()
				return
			}
			outcomes <- describe(response, body)
		}()
	}
	for range flood - mayWait {
		if got := <-outcomes; got != "429 busy" {
			t.Errorf("an excess request got %q", got)
		}
	}
	f.want(plaintext, "POST unseal/orders", f.call("POST seal/orders", plaintext, row7...), row7...)
	close(tee.open)
	for range mayWait {
		if got := <-outcomes; !strings.HasPrefix(got, "eyJ") {
			t.Errorf("a waiting request got %q", got)
		}
	}
}
