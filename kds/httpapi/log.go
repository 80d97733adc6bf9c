package httpapi

import (
	"net/http"
	"strconv"

	"github.com/gorilla/mux"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

func (h *handler) serveLogHead(r *http.Request, _ []byte) (any, error) {
	ledger, err := serviceAs[Ledger](h)
	if err != nil {
		return nil, err
	}
	return ledger.LogHead(r.Context())
}

func (h *handler) serveLogLeaves(r *http.Request, _ []byte) (any, error) {
	ledger, err := serviceAs[Ledger](h)
	if err != nil {
		return nil, err
	}
	text := mux.Vars(r)["from"]
	const bitSize = 63 // a leaf's index must fit into an int64
	from, err := strconv.ParseUint(text, 10, bitSize)
	if err != nil || strconv.FormatUint(from, 10) != text {
		return nil, api.NewProblem(api.CodeBadRequest, "leaves are numbered from 0, in decimal digits")
	}
	// A short request causes a long answer. So the node builds only a few answers at a time. While an answer is being sent, it
	// counts against the memory limit for unknown clients.
	select {
	case h.leafPageSlots <- struct{}{}:
		defer func() { <-h.leafPageSlots }()
	case <-r.Context().Done():
		return nil, errLeavesBusy
	}
	// The server may have closed this connection during the wait, to free capacity for other clients. Reserving zero bytes
	// tests for that.
	stillConnected := httpserver.GuestOf(r.Context()).Take(0)
	if !stillConnected {
		return nil, errLeavesBusy
	}
	leaves, err := ledger.LogLeaves(r.Context(), from)
	if err != nil {
		return nil, err
	}
	// Encode before the slot is released, because encoding uses most of the memory.
	clientRevision := api.Reader(r.Context())
	body, err := api.MarshalFor(leaves, clientRevision)
	return encodedReply(body), err
}

// encodedReply is a reply that its route has encoded.
type encodedReply []byte

// maxLeafPages is how many pages of leaves the node builds at a time.
const maxLeafPages = 4

var errLeavesBusy = api.NewProblem(api.CodeBusy, "this node is at its limit for large responses; try again")
