package httpapi

import (
	"context"
	"net/http"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/kds/api"
)

// secretService is a Service that has stored secrets and certificates, and lists bindings and teams. Other services answer
// "not_found".
type secretService interface {
	ReadSecret(ctx context.Context, ev api.Evidence, req api.SecretRequest) (api.SecretReply, error)
	DraftSecret(ctx context.Context, req api.SecretRequest) (api.SecretDraft, error)
	WriteSecret(ctx context.Context, req api.SecretWrite) (api.SecretInfo, error)
	ListSecrets(ctx context.Context, ev api.Evidence, req api.SecretListRequest) (api.SecretList, error)
	Certificate(ctx context.Context, ev api.Evidence, req api.CertificateRequest) (api.CertificateReply, error)
	Bundle(ctx context.Context) (api.Bundle, error)
	Bindings(ctx context.Context, req api.BindingsRequest) (api.BindingList, error)
	Team(ctx context.Context, name string) (api.TeamUse, error)
}

var errNoSecrets = api.NewProblem(api.CodeNotFound, "this node does not support secrets or certificates")

// secretServiceRoute serves a POST to a secretService.
func secretServiceRoute[Request any, Checked interface {
	*Request
	Check() error
}, Reply any](call func(secretService, context.Context, Request) (Reply, error)) func(*handler, *http.Request, []byte) (any, error) {
	return func(h *handler, r *http.Request, body []byte) (any, error) {
		service, ok := h.service.(secretService)
		if !ok {
			return nil, errNoSecrets
		}
		var req Request
		if err := h.decodeRequest(r.Context(), body, api.MaxSecretBody, Checked(&req)); err != nil {
			return nil, err
		}
		return call(service, r.Context(), req)
	}
}

func readSecret(s secretService, ctx context.Context, req api.SecretRequest) (api.SecretReply, error) {
	ev, err := evidenceOfChannel(ctx)
	if err != nil {
		return api.SecretReply{}, err
	}
	return s.ReadSecret(ctx, ev, req)
}

func listSecrets(s secretService, ctx context.Context, req api.SecretListRequest) (api.SecretList, error) {
	ev, err := evidenceOfChannel(ctx)
	if err != nil && req.Statement == "" {
		return api.SecretList{}, err
	}
	return s.ListSecrets(ctx, ev, req)
}

func issueCertificate(s secretService, ctx context.Context, req api.CertificateRequest) (api.CertificateReply, error) {
	ev, err := evidenceOfChannel(ctx)
	if err != nil {
		return api.CertificateReply{}, err
	}
	return s.Certificate(ctx, ev, req)
}

func (h *handler) serveBundle(r *http.Request, _ []byte) (any, error) {
	service, ok := h.service.(secretService)
	if !ok {
		return nil, errNoSecrets
	}
	return service.Bundle(r.Context())
}

func (h *handler) serveTeam(r *http.Request, _ []byte) (any, error) {
	service, ok := h.service.(secretService)
	if !ok {
		return nil, errNoSecrets
	}
	return service.Team(r.Context(), mux.Vars(r)["team"])
}
