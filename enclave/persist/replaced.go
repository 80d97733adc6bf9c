package persist

import (
	"context"
	"fmt"
)

// A primary that was frozen or cut off answers reads for a while after a failover, with an old state. That looks like a backup which somebody has
// put back, and people would be asked to accept it. But no standby follows such a server, so it never answers Lasting. What looks old or lost
// in a Replicated table is therefore read again in that way.

// mayBeReplaced reports whether an answer of the table can be checked so. Lasting may have to write.
func (p *inTable) mayBeReplaced() bool {
	_, replicated := p.table.(Replicated)
	return replicated && !p.readOnly
}

// ofPrimary reads the newest head from a server that proves to be the primary. A restored database cannot prove that while it is read-only or
// has no standby, so the error says what was seen.
func (p *inTable) ofPrimary(ctx context.Context) (Head, error) {
	h, err := p.lasting(ctx, 0)
	if err != nil {
		return h, fmt.Errorf("persist: the database shows an old state or lacks data, and confirms no write: it may be a replaced primary, or a restored backup: %w", err)
	}
	return h, nil
}

// neverMade reports whether the register says that no such store was ever confirmed.
func (p *inTable) neverMade(ctx context.Context) bool {
	n, _, err := p.registered(ctx)
	return p.register != nil && err == nil && n == 0
}

// newestHead reads the newest head of the table, which should be neither before known nor before what the register holds.
func (p *inTable) newestHead(ctx context.Context, known *version, n uint64, digest [32]byte) (*version, error) {
	h, err := p.table.Head(ctx, p.name, 0)
	if err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	v, err := p.parse(ctx, h)
	if !p.mayBeReplaced() || err == nil && v.follows(known) && (p.register == nil || new(*v).against(n, digest) != stale) {
		return v, err
	}
	if h, err = p.ofPrimary(ctx); err != nil {
		return nil, err
	}
	return p.parse(ctx, h)
}

// follows reports whether v may be known or a later version.
func (v *version) follows(known *version) bool {
	return v.version > known.version || v.version == known.version && v.digest == known.digest
}
