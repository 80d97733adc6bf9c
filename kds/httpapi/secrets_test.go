package httpapi

import (
	"context"
	"net/http"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func (*fake) ReadSecret(context.Context, api.Evidence, api.SecretRequest) (api.SecretReply, error) {
	return api.SecretReply{}, nil
}

func (*fake) DraftSecret(context.Context, api.SecretRequest) (api.SecretDraft, error) {
	return api.SecretDraft{}, nil
}

func (*fake) WriteSecret(context.Context, api.SecretWrite) (api.SecretInfo, error) {
	return api.SecretInfo{}, nil
}

func (*fake) ListSecrets(context.Context, api.Evidence, api.SecretListRequest) (api.SecretList, error) {
	return api.SecretList{}, nil
}

func (*fake) Certificate(context.Context, api.Evidence, api.CertificateRequest) (api.CertificateReply, error) {
	return api.CertificateReply{}, nil
}

func (*fake) Bundle(context.Context) (api.Bundle, error) { return api.Bundle{}, nil }

func (*fake) Bindings(context.Context, api.BindingsRequest) (api.BindingList, error) {
	return api.BindingList{}, nil
}

func (*fake) Machines(context.Context) (api.MachinesReply, error) { return api.MachinesReply{}, nil }

func (*fake) Team(context.Context, string) (api.TeamUse, error) { return api.TeamUse{}, nil }

func TestRequestsForSecretsAndCertificates(t *testing.T) {
	t.Parallel()
	s := newFixture(t, nil)
	// A list needs a signature or evidence.
	wantProblem(t, s.sendRequest("POST", "/v1/secrets/list", `{"constraint":"POLICY:00"}`, nil), 401, api.CodeEvidenceMissing)
	if w := s.sendRequest("POST", "/v1/secrets/list", `{"constraint":"POLICY:00"}`, &attested); w.Code != http.StatusOK {
		t.Errorf("a list by evidence: got %d %s, want 200", w.Code, w.Body)
	}
	// No request can choose the name in a certificate, the salt of a draft, or an earlier version.
	for path, body := range map[string]string{
		"/v1/certificates":  `{"constraint":"POLICY:00","public_key":"AA==","dns":["bank.example"]}`,
		"/v1/secrets/draft": `{"constraint":"POLICY:00","name":"db","salt":"00"}`,
		"/v1/secrets/read":  `{"constraint":"POLICY:00","name":"db","version":1}`,
	} {
		wantProblem(t, s.sendRequest("POST", path, body, &attested), 400, api.CodeBadRequest)
	}
}

// The host has the TLS key of the plain listener. A draft carries a key, and a bundle is not signed.
func TestPlainHasNoSecretsAndNoBundle(t *testing.T) {
	t.Parallel()
	for _, path := range []string{"/v1/secrets/draft", "/v1/secrets/list", "/v1/secrets/read", "/v1/secrets/write", "/v1/certificates", "/v1/certificates/bundle"} {
		if _, served := plainRouteOf(path); served {
			t.Errorf("%s is served without attested TLS", path)
		}
	}
}
