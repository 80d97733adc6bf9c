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

// newestHead reads the newest head of the table, which should be neither before known nor before what the register holds.
func (p *inTable) newestHead(ctx context.Context, known *version, n uint64, digest [32]byte) (*version, error) {
	h, err := p.table.Head(ctx, p.name, 0)
	if err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	v, err := p.parse(h)
	if !p.mayBeReplaced() || err == nil && v.follows(known) && (p.register == nil || new(*v).against(n, digest) != stale) {
		return v, err
	}
	if h, err = p.lasting(ctx, 0); err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	return p.parse(h)
}

// follows reports whether v may be known or a later version.
func (v *version) follows(known *version) bool {
	return v.version > known.version || v.version == known.version && v.digest == known.digest
}

// page reads a page. The answer has a nil if the table does not have it.
func (p *inTable) page(ctx context.Context, id PageID) ([][]byte, error) {
	rows, err := p.table.Pages(ctx, p.name, []PageID{id})
	if err != nil || len(rows) == 1 && rows[0] != nil || !p.mayBeReplaced() {
		return rows, err
	}
	if _, err := p.lasting(ctx, 0); err != nil {
		return nil, err
	}
	return p.table.Pages(ctx, p.name, []PageID{id})
}
