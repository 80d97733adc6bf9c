package sealapi_test

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/cmd/internal/agent/agenttest"
	"github.com/claviger/claviger/internal/httpserver"
)

// The receiver has the flags of a Compose service's agent.
func TestPairsBetweenTwoPolicies(t *testing.T) {
	t.Parallel()
	cluster := agenttest.NewCluster(t)
	cfg := cluster.Guest("shop", "1h")
	auditFile := filepath.Join(t.TempDir(), "audit")
	cfg.Audit = agenttest.Must(agent.NewAuditFile(auditFile, cfg.Sealing.Log))(t)
	receiver, sender := startAgent(t, cfg, "--no-secrets"), startAgent(t, cluster.Guest("other", "1h"))
	address := cfg.Policy + "/orders/inbox"

	sender.want(receiver.call("POST recipient/orders/inbox", ""), "POST recipient/billing/"+url.QueryEscape(address), "")
	sender.want(receiver.call("POST jwks/orders/inbox", ""), "POST jwks/billing/"+url.QueryEscape(address), "")
	for _, data := range []string{"", plaintext, strings.Repeat("x", 3*httpserver.Own)} {
		response, file, err := sender.send("POST encrypt/billing/"+address, data)
		must(t, err)
		receiver.want(data, "POST decrypt/orders/inbox", describe(response, file))
		receiver.want("422 damaged", "POST decrypt/orders/inbox", string(file[:len(file)-1]))
		sender.want("422 foreign", "POST decrypt/orders/inbox", string(file))
	}
	receiver.call("POST sign/orders/receipts", plaintext)
	audit := strings.TrimSpace(string(agenttest.Must(os.ReadFile(auditFile))(t)))
	lastLine := audit[strings.LastIndex(audit, "\n")+1:]
	if !strings.Contains(lastLine, `"claviger/sign/orders/receipts"`) || !strings.Contains(lastLine, `"versions":[1]`) {
		t.Errorf("the audit line lacks the route or the key version: %s", lastLine)
	}
}

func TestBadRequestsForPairsGetStableCodes(t *testing.T) {
	t.Parallel()
	cfg := agenttest.NewCluster(t).Guest("shop", "1h")
	f := startAgent(t, cfg)
	id := strings.TrimPrefix(cfg.Policy, "POLICY:")
	for _, address := range []string{
		"", "Inbox", "orders/inbox", "acme/shop/orders/inbox", cfg.Policy, cfg.Policy + "/inbox", cfg.Policy + "/orders/",
		cfg.Policy + "/orders/key/inbox", id + "/orders/inbox", "policy:" + id + "/orders/inbox", "POLICY:3f9c/orders/inbox",
		"POLICY:" + strings.Repeat("1", 64) + "/orders/inbox",
	} {
		for _, verb := range []string{"encrypt", "recipient", "jwks", "sign", "decrypt"} {
			f.want("400 bad_request", "POST "+verb+"/orders/"+address, "")
		}
	}
	f.want("400 bad_request", "POST sign/orders/"+cfg.Policy+"/orders/inbox", plaintext)
	for _, rest := range []string{"inbox", "Inbox?version=1", url.QueryEscape(cfg.Policy+"/orders/inbox") + "?version=1"} {
		f.want("400 bad_request", "POST identity/orders/"+rest, "")
	}
	f.want("409 key_version", "POST identity/orders/inbox?version=2", "")
	f.want("400 additional_data", "POST encrypt/orders/inbox", plaintext, row7...)
	f.want("413 too_large", "POST sign/orders/receipts", strings.Repeat("x", httpserver.Own+1))
	f.want("422 format", "POST decrypt/orders/inbox", plaintext)
	f.want("422 format", "POST decrypt/orders/inbox", strings.Repeat("x", 2*httpserver.Own))
}
