package httpapi

import (
	"context"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// holdService is a Service that records the key versions that holders need. Other services answer "not_found".
type holdService interface {
	Hold(ctx context.Context, ev api.Evidence, req api.HoldRequest) (api.HoldReply, error)
	Versions(ctx context.Context, req api.VersionsRequest) (api.VersionsReply, error)
}

var errNoHolds = api.NewProblem(api.CodeNotFound, "this node does not support holds")

func (h *handler) serveHold(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(holdService)
	if !ok {
		return nil, errNoHolds
	}
	ev, err := evidenceOfChannel(r.Context())
	if err != nil {
		return nil, err
	}
	var req api.HoldRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxHoldBody, &req); err != nil {
		return nil, err
	}
	return service.Hold(r.Context(), ev, req)
}

func (h *handler) serveVersions(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(holdService)
	if !ok {
		return nil, errNoHolds
	}
	var req api.VersionsRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return service.Versions(r.Context(), req)
}
