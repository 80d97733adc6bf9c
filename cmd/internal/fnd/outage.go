package fnd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/httpapi"
)

const (
	lookEvery = 10 * time.Second // for the cluster, while the host serves
	lookLimit = 10 * time.Second // of one look
	patience  = 2                // looks without an answer: an election is no outage
)

// watch asks again and again whether the cluster decides, until ctx ends. Calls that write stored data fail without it, so another host may
// be the better one to ask.
func (f *frontend) watch(ctx context.Context, ask func(context.Context) error) {
	for silent := 0; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(lookEvery):
		}
		limited, cancel := context.WithTimeout(ctx, lookLimit)
		err := ask(limited)
		cancel()
		if err == nil {
			silent = 0
			f.outage.Store(nil)
		} else if silent++; silent >= patience {
			f.outage.Store(f.outageOf(err))
		}
	}
}

// outageOf says what is missing where the cluster has not decided.
func (f *frontend) outageOf(err error) *httpapi.Lack {
	part, what := httpapi.PartCluster, "the cluster does not answer at %s; calls that write data are refused: %w"
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNoQuorum {
		part, what = httpapi.PartQuorum, "too few nodes of the cluster at %s answer; calls that write data are refused: %w"
	}
	return &httpapi.Lack{Part: part, Err: fmt.Errorf(what, f.endpoints, err)}
}

// decides asks the cluster for a register that nobody writes: most of its nodes must answer for that.
func (s *Service) decides(ctx context.Context) error {
	r, err := s.keys.Register("functions/ready")
	if err != nil {
		return err
	}
	if _, _, err = r.Read(ctx); tooEarly(err) {
		return nil
	}
	return err
}
