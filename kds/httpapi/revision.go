package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/claviger/claviger/kds/api"
)

// negotiate says the node's revision in every answer and the client's in the context. It refuses what needs a later node.
func (h *handler) negotiate(next http.Handler) http.Handler {
	own := []string{strconv.FormatUint(h.revision, 10)} // all answers share it
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		growStack()
		w.Header()[api.RevisionHeader] = own
		reader, err := api.ParseRevision(r.Header.Values(api.RevisionHeader))
		needs, wrong := api.ParseRevision(r.Header.Values(api.NeedsHeader))
		if err = errors.Join(err, wrong); err != nil {
			reader = 1
		}
		r = r.WithContext(api.WithReader(r.Context(), reader))
		switch {
		case err != nil:
			h.refuse(w, r, api.NewProblem(api.CodeBadRequest, err.Error()))
		case needs > h.revision:
			h.refuse(w, r, h.outdated())
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func (h *handler) outdated() *api.Problem {
	return api.NewProblem(api.CodeNodeOutdated,
		fmt.Sprintf("this node speaks revision %d of the API, and the request needs a later one; ask another node, and update this one", h.revision))
}

// decode reads exactly one value and applies its own bounds. Fields that this node does not know are refused, whoever sends
// them; a client that knows more than the node learns that this is why.
func (h *handler) decode(ctx context.Context, body []byte, limit int, into interface{ Check() error }) error {
	err := api.DecodeJSON(body, limit, into)
	if err != nil && api.Reader(ctx) > h.revision && api.DecodeOpen(body, limit, into) == nil {
		return h.outdated()
	}
	if err == nil {
		err = into.Check()
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, api.ErrTooLarge):
		return api.NewProblem(api.CodeTooLarge, err.Error())
	default:
		return api.NewProblem(api.CodeBadRequest, err.Error())
	}
}
