package httpapi

import (
	"bytes"
	"errors"
	"net/http"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

const (
	// ownBodyBytes is the memory that each request may use for its body.
	ownBodyBytes = api.MaxAttestBody
	// sharedBodyBytes is further memory that all requests share. Only statements with a long list of states need it, but anybody
	// can send such a body.
	sharedBodyBytes = 32 << 20
	// maxCommas bounds the JSON members of a long body. The list of states needs few, because it is one text in base64. A member
	// of three bytes takes a hundred times as much memory when it is decoded.
	maxCommas = 1 << 10
)

// readBody reads at most limit bytes. If it reads less than the client announced, the connection is closed. The caller must call
// free when it is done with the body, also after an error.
func (h *handler) readBody(w http.ResponseWriter, r *http.Request, limit int) (body []byte, free func(), err error) {
	var reserve func(int64) bool
	free = func() {}
	if limit > ownBodyBytes {
		size, taken := int64(httpserver.Own), int64(0)
		free = func() { h.sharedBytes.Add(-taken) }
		reserve = func(more int64) bool {
			size += more
			more = max(0, size-ownBodyBytes) - taken
			taken += more
			return more == 0 || h.sharedBytes.Add(more) <= sharedBodyBytes
		}
	}
	body, err = httpserver.ReadBody(w, r, int64(limit), reserve)
	switch {
	case errors.Is(err, httpserver.ErrTooLarge):
		err = tooLarge(limit)
	case errors.Is(err, httpserver.ErrNoRoom):
		err = api.NewProblem(api.CodeBusy, "this node is at its limit for large requests, and nothing has changed; ask another node or try again")
	case err != nil: // this node's host can delay or cut a body, so the refusal must not end the call
		err = api.NewProblem(api.CodeBusy, httpserver.ErrCut.Error())
	case limit > ownBodyBytes && len(body) > api.MaxAdminBody && bytes.Count(body, []byte{','}) > maxCommas:
		err = api.NewProblem(api.CodeTooLarge, "the body has too many members; only its list of states may be long")
	}
	return body, free, err
}
