package persist

import (
	"context"
	"fmt"
)

// After a failover, a frozen or partitioned primary can serve stale reads for a while. That looks like a restored
// backup, and signers would be asked to accept it. But no standby follows such a server, so it never answers Lasting.
// Whatever looks outdated or missing in a Replicated table is therefore read again with Lasting.

// mayBeReplaced reports whether a stale answer can be checked with Lasting. A read-only store cannot do that, because
// Lasting may write.
func (p *tableBackend) mayBeReplaced() bool {
	_, replicated := p.table.(Replicated)
	return replicated && !p.readOnly
}

// readPrimaryHead reads the newest head from a server that proves to be the primary. A restored database cannot prove that while it is read-only or
// has no standby, so the error says what was seen.
func (p *tableBackend) readPrimaryHead(ctx context.Context) (Head, error) {
	h, err := p.readDurableHead(ctx, 0)
	if err != nil {
		return h, fmt.Errorf("persist: the database returned outdated or incomplete data and cannot confirm a write; it may be a replaced primary, or a restored backup: %w", err)
	}
	return h, nil
}

// neverCreated reports whether the register says that no such store was ever confirmed.
func (p *tableBackend) neverCreated(ctx context.Context) bool {
	n, _, err := p.readRegister(ctx)
	return p.register != nil && err == nil && n == 0
}

// newestHead reads the Table's newest head. If that is older than known or than the register value, it asks the proven
// primary again.
func (p *tableBackend) newestHead(ctx context.Context, known *version, n uint64, digest [32]byte) (*version, error) {
	h, err := p.table.Head(ctx, p.name, 0)
	if err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	v, err := p.openHead(ctx, h)
	if !p.mayBeReplaced() || (err == nil && v.isAtLeast(known) && (p.register == nil || new(*v).compareToRegister(n, digest) != versionStale)) {
		return v, err
	}
	if h, err = p.readPrimaryHead(ctx); err != nil {
		return nil, err
	}
	return p.openHead(ctx, h)
}

// isAtLeast reports whether v equals known or has a higher version number.
func (v *version) isAtLeast(known *version) bool {
	return v.version > known.version || (v.version == known.version && v.digest == known.digest)
}
