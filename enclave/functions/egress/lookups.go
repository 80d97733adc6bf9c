package egress

import (
	"context"
	"net/netip"

	"github.com/claviger/claviger/enclave/internal/fairqueue"
	"github.com/claviger/claviger/enclave/internal/queue"
)

// maxLookups is how many lookups FewLookups runs at a time.
const maxLookups = 8

// FewLookups returns a Resolver that limits concurrent lookups. It is for programs in EGo, where the C library resolves names.
// Each lookup there blocks a thread until it is answered, even if its caller has given up, and an enclave has only about thirty
// threads. The slots are shared fairly, so a project whose name servers do not answer cannot take all of them.
func FewLookups(r Resolver) Resolver { return fewLookups{r, fairqueue.NewShares(maxLookups)} }

type fewLookups struct {
	resolver Resolver
	slots    *fairqueue.Shares
}

// LookupNetIP waits for a slot, and then looks the name up. If ctx ends, it returns at once, but the lookup continues and keeps
// its slot until it has finished.
func (f fewLookups) LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error) {
	target, _ := ctx.Value(dialTargetKey{}).(dialTarget) // without a target, the lookup counts for the nil project
	if err := f.slots.Wait(ctx, target.project); err != nil {
		return nil, err
	}
	release := func() { f.slots.Leave(target.project) }
	return queue.Finish(ctx, release, func() ([]netip.Addr, error) {
		return f.resolver.LookupNetIP(context.WithoutCancel(ctx), network, host)
	})
}
