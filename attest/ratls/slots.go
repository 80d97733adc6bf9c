package ratls

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// evictionDelay is how long a connection waits for a free slot before it evicts another. Most handshakes are shorter, so a
// listener that is merely busy evicts few. Two such waits fit well into the 3 s that Raft allows for a connection.
const evictionDelay = 500 * time.Millisecond

var errEvicted = fmt.Errorf("%w: closed for a client from an address that has fewer", ErrCrowded)

// applicant is an inbound connection whose handshake has not finished.
type applicant struct {
	address string // for IPv6 the /64, because one client usually controls that whole prefix
	network string // for IPv6 the /48, which one site can obtain; otherwise the address
	evict   context.CancelCauseFunc
}

func newApplicant(remote net.Addr, evict context.CancelCauseFunc) *applicant {
	return &applicant{address: sourceKey(remote, 64), network: sourceKey(remote, 48), evict: evict}
}

// sourceKey returns the address without port and zone. For IPv6 it returns the prefix of the given length.
func sourceKey(a net.Addr, ipv6Bits int) string {
	if a == nil {
		return ""
	}
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return a.String()
	}
	ip := ap.Addr().Unmap().WithZone("")
	if ip.Is4() {
		return ip.String()
	}
	return netip.PrefixFrom(ip, ipv6Bits).Masked().String()
}

// slotPool shares a fixed number of slots among addresses, so that the order of arrival cannot give them all to a few.
// DESIGN.md has the rules and their reasons.
type slotPool struct {
	size       int
	perAddress int

	mu        sync.Mutex // guards the following fields; chooseVictim and the methods after it need it held
	holders   []*claim   // oldest first
	waiters   []*claim   // oldest first
	byAddress map[string]int
	byNetwork map[string]int
}

// claim is an applicant's request for one slot of a pool.
type claim struct {
	*applicant
	granted  chan struct{} // closed when the claim becomes a holder
	released chan struct{} // closed when the slot is no longer in use
}

func newSlotPool(size, perAddress int) *slotPool {
	return &slotPool{size: size, perAddress: perAddress, byAddress: map[string]int{}, byNetwork: map[string]int{}}
}

// acquire waits for a slot until ctx ends.
func (p *slotPool) acquire(ctx context.Context, a *applicant) (release func(), err error) {
	return p.awaitGrant(ctx, p.addClaim(a))
}

// acquireOrRefuse is like acquire, for a caller behind whom all addresses wait. It evicts at once, and otherwise refuses a
// network that already has a slot. So it waits for a free slot only if each belongs to another network.
func (p *slotPool) acquireOrRefuse(ctx context.Context, a *applicant) (release func(), err error) {
	c := p.addClaim(a)
	p.evictFor(c)
	p.mu.Lock()
	refused := slices.Contains(p.waiters, c) && p.byNetwork[a.network] > 0
	p.mu.Unlock()
	if refused {
		p.release(c)
		return nil, fmt.Errorf("%w: %s", ErrCrowded, a.address)
	}
	return p.awaitGrant(ctx, c)
}

// addClaim grants a free slot, or else queues the claim.
func (p *slotPool) addClaim(a *applicant) *claim {
	c := &claim{applicant: a, granted: make(chan struct{}), released: make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiters = append(p.waiters, c)
	if len(p.holders) < p.size && p.isBelowLimit(c) {
		p.grant(c)
	}
	return c
}

func (p *slotPool) awaitGrant(ctx context.Context, c *claim) (release func(), err error) {
	for {
		select {
		case <-c.granted:
			return func() { p.release(c) }, nil
		case <-time.After(evictionDelay):
			p.evictFor(c)
		case <-ctx.Done():
			p.release(c)
			return nil, fmt.Errorf("%w: %w: %w", ErrTimeout, ErrCrowded, context.Cause(ctx))
		}
	}
}

// release ends a claim, whether it waits, holds a slot or was evicted. A free slot goes to the address that holds the fewest.
func (p *slotPool) release(c *claim) {
	defer close(c.released)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiters = without(p.waiters, c)
	if !slices.Contains(p.holders, c) {
		return
	}
	p.revoke(c)
	var next *claim
	for _, w := range p.waiters {
		if p.isBelowLimit(w) && (next == nil || p.holdsFewer(w, next)) {
			next = w
		}
	}
	if next != nil {
		p.grant(next)
	}
}

// evictFor gives a waiting claim the slot of another, if chooseVictim finds one. To keep the bound on memory, it returns only when
// the victim has stopped using the slot.
func (p *slotPool) evictFor(c *claim) {
	p.mu.Lock()
	victim := p.chooseVictim(c)
	if victim == nil {
		p.mu.Unlock()
		return
	}
	victim.evict(errEvicted)
	p.revoke(victim)
	p.grant(c)
	p.mu.Unlock()
	<-victim.released
}

// chooseVictim returns a holder from the address that has the most slots, if those are at least twice as many as the address of c
// will have. Otherwise it returns nil.
func (p *slotPool) chooseVictim(c *claim) *claim {
	if !p.isBelowLimit(c) || !slices.Contains(p.waiters, c) {
		return nil
	}
	var heaviest *claim
	for _, h := range p.holders {
		own, theirs := p.byNetwork[c.network], p.byNetwork[h.network]
		if h.network == c.network {
			own, theirs = p.byAddress[c.address], p.byAddress[h.address]
		}
		if theirs >= 2*(own+1) && (heaviest == nil || p.holdsFewer(heaviest, h)) {
			heaviest = h
		}
	}
	if heaviest == nil {
		return nil
	}
	// Take the middle one by age. The older half can then finish, however slow its quotes are and however often others evict.
	// And a new client is not the first to go because stalled ones share its address.
	candidates := slices.DeleteFunc(slices.Clone(p.holders), func(h *claim) bool { return h.address != heaviest.address })
	return candidates[len(candidates)/2]
}

func (p *slotPool) isBelowLimit(c *claim) bool { return p.byAddress[c.address] < p.perAddress }

// holdsFewer compares the networks of two claims, and then their addresses.
func (p *slotPool) holdsFewer(a, b *claim) bool {
	if x, y := p.byNetwork[a.network], p.byNetwork[b.network]; x != y {
		return x < y
	}
	return p.byAddress[a.address] < p.byAddress[b.address]
}

func (p *slotPool) grant(c *claim) {
	p.waiters = without(p.waiters, c)
	p.holders = append(p.holders, c)
	p.byAddress[c.address]++
	p.byNetwork[c.network]++
	close(c.granted)
}

func (p *slotPool) revoke(c *claim) {
	p.holders = without(p.holders, c)
	decrement(p.byAddress, c.address)
	decrement(p.byNetwork, c.network)
}

func without(claims []*claim, c *claim) []*claim {
	return slices.DeleteFunc(claims, func(other *claim) bool { return other == c })
}

// decrement forgets a key whose count reaches zero.
func decrement(counts map[string]int, key string) {
	counts[key]--
	if counts[key] == 0 {
		delete(counts, key)
	}
}
