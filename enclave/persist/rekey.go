package persist

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/register"
)

// rekeyStepPages is the approximate number of pages that one transaction of Rekey writes. Other writers wait for at
// most one such step.
const rekeyStepPages = 256

// Rekey re-encrypts all pages that do not use the newest key version; see [KeyVersions]. It runs in short transactions
// alongside other ones, and needs disk space for one of them. After a crash or an error, call it again. Several hosts
// may call it at the same time.
//
// A store needs only the key of its last commit, because that commit carries the keys of older pages. But anyone who
// has an old key can modify such a page undetected, until Rekey has rewritten it.
//
// Rekey ends with [Map.Confirm] if the store has a register. So it fails for a copy that another one has superseded, even if
// there is nothing to rewrite: the current copy may still need an old key.
func (m *Map) Rekey(ctx context.Context) error {
	pass := rekeyPass{budget: rekeyStepPages}
	tries := 0
	for {
		pass.readAhead(ctx, m)
		done, err := pass.runStep(ctx, m)
		lostToOtherHost := errors.Is(err, errLostRace) || errors.Is(err, ErrGone)
		switch {
		case done && m.register != nil:
			return m.Confirm(ctx)
		case done:
			return nil
		case err == nil:
			tries = 0
			pass.budget = min(2*pass.budget, rekeyStepPages)
		case m.table() != nil && lostToOtherHost && tries < maxTries:
			// A shorter step is less likely to lose again.
			tries++
			pass.budget = max(pass.budget/2, 1)
			if err := pause.Backoff(ctx, tries); err != nil {
				return err
			}
		default:
			return err
		}
	}
}

// rekeyPass is one pass through a store's entries, in ascending order. Every commit uses the newest encryption key, so no
// page with an older key can appear in the part that the pass has finished.
type rekeyPass struct {
	targetKey keyID  // the encryption key that the pass writes with
	from      []byte // the entry at which the next step begins
	ended     bool   // no page with an older key is left
	budget    int    // number of pages that the next step visits
}

// readAhead loads the pages of the next step into the cache without holding the write lock. It ignores errors, because the
// step itself reports them.
func (p *rekeyPass) readAhead(ctx context.Context, m *Map) {
	v, done, err := m.pinCurrent()
	if err != nil {
		return
	}
	defer done()
	if len(v.seal.older) > 0 && !p.ended {
		_, _ = m.treeAt(v).Move(ctx, p.from, p.budget, v.seal.usesOlderKey)
	}
}

// runStep runs one transaction of the pass. done is true if it found nothing left to re-encrypt.
func (p *rekeyPass) runStep(ctx context.Context, m *Map) (done bool, err error) {
	tx, err := m.Begin(register.Deferred(ctx))
	if err != nil {
		return false, err
	}
	defer tx.Rollback()
	next := tx.base.nextHead(m.register != nil)
	next.seal, err = m.keys.sealerForCommit(ctx, tx.base.seal)
	if err != nil {
		return false, err
	}
	if len(next.seal.older) == 0 {
		return true, nil
	}
	if next.seal.keyID != p.targetKey { // the first step, or the keys were rotated again
		p.targetKey = next.seal.keyID
		p.from = nil
		p.ended = false
	}

	var resumeAt []byte
	if p.ended {
		// All pages use the newest key, so the last commit drops the older keys from the head.
		next.seal = next.seal.withoutOlder()
	} else {
		resumeAt, err = m.rewritePages(ctx, tx.tree, p.from, p.budget, next.seal.usesOlderKey)
		if err != nil {
			return false, err
		}
	}

	keysChanged := next.seal != tx.base.seal
	pagesChanged := tx.tree.Held() > 0 || (tx.base.inFile() && m.files.bitmapMoved) // Held is the size of the unwritten changes
	if keysChanged || pagesChanged {
		tx.unpinBase()
		if err := m.commitVersion(ctx, tx.base, next, tx.tree); err != nil {
			return false, err
		}
	}
	p.from = resumeAt
	p.ended = resumeAt == nil
	return false, nil
}

// rewritePages marks the pages that shouldMove selects for rewriting, as tree.Tree.Move does. It also covers the allocation
// bitmap of a store in files. The caller holds the write lock.
func (m *Map) rewritePages(
	ctx context.Context, t *tree.Tree, from []byte, budget int, shouldMove func(*tree.Ref) bool,
) (next []byte, err error) {
	if m.table() == nil {
		return m.files.rewritePages(ctx, t, from, budget, shouldMove)
	}
	return t.Move(ctx, from, budget, shouldMove)
}
