package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/claviger/claviger/internal/threads"
	"github.com/claviger/claviger/kds/api"
)

// stackSize is the stack that a key release uses, in bytes, including the encryption of its log entry and its answer.
// Growing the stack once, in advance, is cheaper than letting the runtime grow it in several steps.
const stackSize = 16 << 10

// negotiateRevision puts the node's revision into every answer, and the client's revision into the context. It refuses a request
// that needs a later revision.
func (h *handler) negotiateRevision(next http.Handler) http.Handler {
	nodeRevision := []string{strconv.FormatUint(h.revision, 10)} // all answers share this header value
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		threads.GrowStack[[stackSize]byte]() // HTTP/2 serves each request on a new goroutine
		w.Header()[api.RevisionHeader] = nodeRevision

		clientRevision, revisionErr := api.ParseRevision(r.Header.Values(api.RevisionHeader))
		needs, needsErr := api.ParseRevision(r.Header.Values(api.NeedsHeader))
		err := errors.Join(revisionErr, needsErr)
		if err != nil {
			clientRevision = 1 // every client understands a refusal of the first revision
		}
		r = r.WithContext(api.WithReader(r.Context(), clientRevision))
		switch {
		case err != nil:
			h.refuseUnrouted(w, r, api.NewProblem(api.CodeBadRequest, err.Error()))
		case needs > h.revision:
			h.refuseUnrouted(w, r, h.outdatedProblem())
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (h *handler) outdatedProblem() *api.Problem {
	return api.NewProblem(api.CodeNodeOutdated,
		fmt.Sprintf("this node speaks revision %d of the API, and the request needs a later one; ask another node, and update this one", h.revision))
}

// decodeRequest reads exactly one value, and runs its Check. It always refuses unknown fields. If the client is newer than the
// node, that refusal states that the node is outdated.
func (h *handler) decodeRequest(ctx context.Context, body []byte, into interface{ Check() error }) error {
	limit := len(body) // readBody has already applied the route's limit
	if err := api.DecodeJSON(body, limit, into); err != nil {
		clientIsNewer := api.Reader(ctx) > h.revision
		if clientIsNewer && api.DecodeOpen(body, limit, into) == nil { // unknown fields are the only fault
			return h.outdatedProblem()
		}
		return invalidRequestProblem(err)
	}
	if err := into.Check(); err != nil {
		return invalidRequestProblem(err)
	}
	return nil
}

func invalidRequestProblem(err error) *api.Problem {
	if errors.Is(err, api.ErrTooLarge) {
		return api.NewProblem(api.CodeTooLarge, err.Error())
	}
	return api.NewProblem(api.CodeBadRequest, err.Error())
}
