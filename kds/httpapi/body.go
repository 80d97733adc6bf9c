package httpapi

import (
	"bytes"
	"errors"
	"net/http"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
)

const (
	// perRequestBodyBytes is the memory that each request may use for its body.
	perRequestBodyBytes = api.MaxAttestBody
	// sharedBodyBytes is further memory that all requests share. Only a statement that comes with a long list of states for
	// rollback registers needs it, but anybody can send such a body.
	sharedBodyBytes = 32 << 20
	// maxCommas bounds the number of JSON members in a long body. A legitimate body has few, because its list of states is one
	// base64 string. The limit is needed because a member of three bytes takes a hundred times as much memory once it is decoded.
	maxCommas = 1 << 10
)

// readBody reads at most limit bytes. If it reads less than the client announced, the connection is closed. The caller must call
// the returned function when it is done with the body, also after an error. That frees the body's share of the memory.
func (h *handler) readBody(w http.ResponseWriter, r *http.Request, limit int) (body []byte, free func(), err error) {
	var reserve func(int64) bool
	free = func() {}
	if limit > perRequestBodyBytes {
		// Count the part of the buffer beyond perRequestBodyBytes against the memory that all requests share.
		bufferSize := int64(httpserver.Own) // the size up to which ReadBody does not call reserve
		var borrowed int64
		free = func() { h.sharedBytes.Add(-borrowed) }
		reserve = func(growth int64) bool {
			bufferSize += growth
			additional := max(0, bufferSize-perRequestBodyBytes) - borrowed
			borrowed += additional
			return additional == 0 || h.sharedBytes.Add(additional) <= sharedBodyBytes
		}
	}
	body, err = httpserver.ReadBody(w, r, int64(limit), reserve)
	switch {
	case errors.Is(err, httpserver.ErrTooLarge):
		err = tooLargeProblem(limit)
	case errors.Is(err, httpserver.ErrNoRoom):
		err = api.NewProblem(api.CodeBusy, "this node is at its limit for large requests, and nothing has changed; ask another node or try again")
	case err != nil: // this node's host can delay or truncate a body, so the refusal must be one that clients retry
		err = api.NewProblem(api.CodeBusy, httpserver.ErrCut.Error())
	case limit > perRequestBodyBytes && len(body) > api.MaxAdminBody && bytes.Count(body, []byte{','}) > maxCommas:
		err = api.NewProblem(api.CodeTooLarge, "the body has too many members; only its list of states may be long")
	}
	return body, free, err
}
