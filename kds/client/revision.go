package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/claviger/claviger/internal/revision"
	"github.com/claviger/claviger/kds/api"
)

// ErrOutdated says that a node is older than a request needs. When a call ends with it, the cluster has to be updated first.
var ErrOutdated = errors.New("kds client: the node is older than the request needs; update the nodes of the cluster first")

// pathRevision is asked for the header of its answer: every node has it, and answers without looking at its state.
const pathRevision = "/v1/openapi.json"

// encoded is a request as one node understands it.
type encoded struct {
	body  []byte // nil: none
	needs uint64 // the lowest revision that understands it
	spoke uint64 // the revision of the node that it was made for; 0 where it makes no difference
}

// encode makes the body for a node. What revision 1 does not know goes only to a node that has shown its revision: the nodes
// of that revision refuse whatever they do not know.
func (c *Client) encode(ctx context.Context, endpoint string, request any) (encoded, error) {
	if request == nil {
		return encoded{needs: 1}, nil
	}
	e := encoded{}
	var uses uint64
	e.needs, uses = revision.Of(request)
	if uses > 1 {
		var err error
		if e.spoke, err = c.revisionOf(ctx, endpoint, e.needs); err != nil {
			return encoded{}, err
		}
		if e.needs > e.spoke {
			return encoded{}, fmt.Errorf("%s: %w: it speaks revision %d of the API, and this needs %d", endpoint, ErrOutdated, e.spoke, e.needs)
		}
	}
	var err error
	e.body, err = api.MarshalFor(request, max(e.spoke, 1))
	return e, err
}

// revisionOf returns the revision that the node at an endpoint speaks. It asks, unless the node has shown one that is high
// enough: a node that was older may have been updated.
func (c *Client) revisionOf(ctx context.Context, endpoint string, needs uint64) (uint64, error) {
	c.mu.Lock()
	known := c.revisions[endpoint]
	c.mu.Unlock()
	if known >= needs {
		return known, nil
	}
	res, _, err := c.send(ctx, endpoint, http.MethodGet, pathRevision, encoded{needs: 1})
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	return c.learn(endpoint, res), nil
}

// learn remembers the revision that a node shows with an answer.
func (c *Client) learn(endpoint string, res *http.Response) uint64 {
	shown, err := api.ParseRevision(res.Header.Values(api.RevisionHeader))
	if err != nil {
		shown = 1
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.revisions) >= 2*MaxEndpoints { // nodes name addresses, and nobody knows how many
		clear(c.revisions)
	}
	c.revisions[endpoint] = shown
	return shown
}

type shownRevision struct{}

// withShownRevision makes a call store the revision of the node that answers it.
func withShownRevision(ctx context.Context, to *uint64) context.Context {
	return context.WithValue(ctx, shownRevision{}, to)
}

// say writes into a request what this client understands, and what the node has to.
func (c *Client) say(h http.Header, needs uint64) {
	h.Set(api.RevisionHeader, strconv.FormatUint(c.revision, 10))
	if needs > 1 {
		h.Set(api.NeedsHeader, strconv.FormatUint(needs, 10))
	}
}
