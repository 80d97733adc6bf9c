package egress

import (
	"context"
	"net/netip"

	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"github.com/claviger/claviger/enclave/internal/queue"
)

// maxLookups is how many names are looked up at a time by FewLookups.
const maxLookups = 8

// FewLookups returns a Resolver for programs in EGo, whose C library looks names
// up: each lookup holds a thread until it has its answer, also when nobody waits
// for it any more, and an enclave has some thirty. A project whose servers of names
// are silent leaves places to others.
func FewLookups(r Resolver) Resolver { return fewLookups{r, fairqueue.NewShares[*Project](maxLookups)} }

type fewLookups struct {
	names  Resolver
	places *fairqueue.Shares[*Project]
}

// LookupNetIP waits for its turn. Who gives up does not end the lookup, which
// keeps its place until it has ended.
func (f fewLookups) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	h, _ := ctx.Value(hopKey{}).(hop) // without one, it is for no project
	if err := f.places.Wait(ctx, h.project); err != nil {
		return nil, err
	}
	return queue.Finish(ctx, func() { f.places.Leave(h.project) }, func() ([]netip.Addr, error) {
		return f.names.LookupNetIP(context.WithoutCancel(ctx), network, host)
	})
}
