package httpapi

import (
	"context"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// Registrar is a Service that has registers. Other services answer "not_found".
type Registrar interface {
	Registers(ctx context.Context, ev api.Evidence, req api.RegisterRequest) (api.RegisterReply, error)
	CountRegisters(ctx context.Context, req api.RegisterCountRequest) (api.RegisterCount, error)
}

var errNoRegisters = api.NewProblem(api.CodeNotFound, "this node does not support rollback registers")

func (h *handler) serveRegisters(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(Registrar)
	if !ok {
		return nil, errNoRegisters
	}
	ev, err := evidenceOfChannel(r.Context())
	if err != nil {
		return nil, err
	}
	var req api.RegisterRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxRegisterBody, &req); err != nil {
		return nil, err
	}
	return service.Registers(r.Context(), ev, req)
}

func (h *handler) serveRegisterCount(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(Registrar)
	if !ok {
		return nil, errNoRegisters
	}
	var req api.RegisterCountRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return service.CountRegisters(r.Context(), req)
}
