package httpapi

import (
	"context"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// holdService is a Service that records who needs which version of a key. With another one these endpoints do not exist.
type holdService interface {
	Hold(ctx context.Context, ev api.Evidence, req api.HoldRequest) (api.HoldReply, error)
	Versions(ctx context.Context, req api.VersionsRequest) (api.VersionsReply, error)
}

var errNoHolds = api.NewProblem(api.CodeNotFound, "this node has no holds")

func (h *handler) hold(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(holdService)
	if !ok {
		return nil, errNoHolds
	}
	ev, err := evidence(r.Context())
	if err != nil {
		return nil, err
	}
	var req api.HoldRequest
	if err := h.decode(r.Context(), body, api.MaxHoldBody, &req); err != nil {
		return nil, err
	}
	return service.Hold(r.Context(), ev, req)
}

func (h *handler) versions(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(holdService)
	if !ok {
		return nil, errNoHolds
	}
	var req api.VersionsRequest
	if err := h.decode(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return service.Versions(r.Context(), req)
}
