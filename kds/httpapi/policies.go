package httpapi

import (
	"context"
	"net/http"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/kds/api"
)

// Governor is a Service that has policies. Other services answer "not_found".
type Governor interface {
	Govern(ctx context.Context, req api.StatementRequest) (api.StatementReply, error)
	Policy(ctx context.Context, which string) (api.Policy, error)
	Usage(ctx context.Context, req api.UsageRequest) (api.Usage, error)
	Policies(ctx context.Context, req api.ListRequest) (api.PolicyList, error)
}

func (h *handler) asGovernor() (Governor, error) {
	g, ok := h.service.(Governor)
	if !ok {
		return nil, api.NewProblem(api.CodeNotFound, "this node does not support policies")
	}
	return g, nil
}

// governorRoute serves a request about policies.
func governorRoute[Request any, Checked interface {
	*Request
	Check() error
}, Reply any](call func(Governor, context.Context, Request) (Reply, error)) func(*handler, *http.Request, []byte) (any, error) {
	return func(h *handler, r *http.Request, body []byte) (any, error) {
		g, err := h.asGovernor()
		if err != nil {
			return nil, err
		}
		var req Request
		if err := h.decodeRequest(r.Context(), body, api.MaxLongListBody, Checked(&req)); err != nil {
			return nil, err
		}
		return call(g, r.Context(), req)
	}
}

func (h *handler) servePolicy(r *http.Request, _ []byte) (any, error) {
	g, err := h.asGovernor()
	if err != nil {
		return nil, err
	}
	parts := mux.Vars(r)
	if parts["id"] != "" {
		return g.Policy(r.Context(), parts["id"])
	}
	return g.Policy(r.Context(), parts["team"]+"/"+parts["name"])
}
