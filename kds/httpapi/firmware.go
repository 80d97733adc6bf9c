package httpapi

import (
	"context"
	"net/http"

	"github.com/claviger/claviger/kds/api"
)

// firmwareLister is a Service that lists the keys and policies that depend on a firmware. Other services answer "not_found".
type firmwareLister interface {
	Firmware(ctx context.Context, req api.FirmwareRequest) (api.FirmwareList, error)
}

func (h *handler) serveFirmware(r *http.Request, body []byte) (any, error) {
	service, ok := h.service.(firmwareLister)
	if !ok {
		return nil, api.NewProblem(api.CodeNotFound, "this node does not support listing firmware dependencies")
	}
	var req api.FirmwareRequest
	if err := h.decodeRequest(r.Context(), body, api.MaxKeyBody, &req); err != nil {
		return nil, err
	}
	return service.Firmware(r.Context(), req)
}
