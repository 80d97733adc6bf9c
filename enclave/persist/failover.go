package persist

import (
	"context"
	"fmt"
)

// After a database failover, the former primary can serve stale reads for a while if it was frozen or partitioned. That
// looks like a restored backup, and people would be asked to approve the rollback. But no standby follows such a server,
// so it cannot complete [Replicated.Lasting], a read that waits for the standbys. If a head (the root record of a version)
// looks outdated or is missing in a Replicated table, it is therefore read again with Lasting.

// canVerifyPrimary reports whether a stale answer can be checked with Lasting. A read-only store cannot do that, because
// Lasting may write.
func (p *tableBackend) canVerifyPrimary() bool {
	_, replicated := p.table.(Replicated)
	return replicated && !p.readOnly
}

// readPrimaryHead reads the newest head from a server that proves to be the primary. A restored database cannot prove that
// either while it is read-only or has no standby, so the error names both possible causes.
func (p *tableBackend) readPrimaryHead(ctx context.Context) (Head, error) {
	h, err := p.readDurableHead(ctx, latestVersion)
	if err != nil {
		return h, fmt.Errorf(
			"persist: the database returned outdated or incomplete data and cannot confirm a write; it may be a replaced primary, or a restored backup: %w",
			err)
	}
	return h, nil
}

// neverCreated reports whether the rollback register says that no such store was ever confirmed.
func (p *tableBackend) neverCreated(ctx context.Context) bool {
	n, _, err := p.readRegister(ctx)
	return p.register != nil && err == nil && n == 0
}

// newestHead reads the Table's newest head. If that head is invalid, or is older than lastSeen or the register's value, it
// reads the head again with readPrimaryHead.
func (p *tableBackend) newestHead(ctx context.Context, lastSeen *version, regVersion uint64, regDigest [32]byte) (*version, error) {
	h, err := p.table.Head(ctx, p.name, latestVersion)
	if err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	v, err := p.openHead(ctx, h)
	if !p.canVerifyPrimary() {
		return v, err
	}
	if err == nil && !p.looksOutdated(v, lastSeen, regVersion, regDigest) {
		return v, nil
	}
	h, err = p.readPrimaryHead(ctx)
	if err != nil {
		return nil, err
	}
	return p.openHead(ctx, h)
}

// looksOutdated reports whether v is older than lastSeen or the register's value, or belongs to another history.
func (p *tableBackend) looksOutdated(v, lastSeen *version, regVersion uint64, regDigest [32]byte) bool {
	if !v.isAtLeast(lastSeen) {
		return true
	}
	clone := *v // compareToRegister may modify it
	return p.register != nil && clone.compareToRegister(regVersion, regDigest) == versionStale
}

// isAtLeast reports whether v is the same version as the other one, or has a higher version number.
func (v *version) isAtLeast(other *version) bool {
	return v.version > other.version || (v.version == other.version && v.digest == other.digest)
}
