package httpapi

import (
	"net/http"
	"strconv"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

// ledger is the service, if it shows the log.
func (h *handler) ledger() (Ledger, error) {
	l, ok := h.service.(Ledger)
	if !ok {
		return nil, api.NewProblem(api.CodeNotFound, "this node does not show the log")
	}
	return l, nil
}

func (h *handler) logHead(r *http.Request, _ []byte) (any, error) {
	l, err := h.ledger()
	if err != nil {
		return nil, err
	}
	return l.LogHead(r.Context())
}

func (h *handler) logLeaves(r *http.Request, _ []byte) (any, error) {
	l, err := h.ledger()
	if err != nil {
		return nil, err
	}
	text := mux.Vars(r)["from"]
	from, err := strconv.ParseUint(text, 10, 63)
	if err != nil || strconv.FormatUint(from, 10) != text {
		return nil, api.NewProblem(api.CodeBadRequest, "leaves are numbered from 0, in decimal digits")
	}
	guest := httpserver.GuestOf(r.Context()) // a short request makes a long answer, so it counts before it is made
	if !guest.Take(api.MaxReplyBody) {
		return nil, api.NewProblem(api.CodeBusy, "long answers take the room of this node; try again")
	}
	defer guest.Give(api.MaxReplyBody)
	return l.LogLeaves(r.Context(), from)
}
