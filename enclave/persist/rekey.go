package persist

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// rekeyStep is about how many pages one transaction of Rekey writes. Other writers wait for one step at most.
const rekeyStep = 256

// Rekey re-encrypts all pages that do not use the newest key version; see [KeyVersions]. It runs in short transactions
// alongside other ones, and needs disk space for one of them. After a crash or an error, call it again. Several hosts
// may call it at the same time.
//
// A store needs only the key of its last commit, because that commit carries the keys of older pages. But anyone who
// has an old key can modify such a page undetected, until Rekey has rewritten it.
func (m *Map) Rekey(ctx context.Context) error {
	pass := rekeyPass{budget: rekeyStep}
	for tries := 0; ; {
		pass.readAhead(ctx, m)
		done, err := pass.runStep(ctx, m)
		switch {
		case done:
			return nil
		case err == nil:
			tries, pass.budget = 0, min(2*pass.budget, rekeyStep)
		case m.table() != nil && (errors.Is(err, errLostRace) || errors.Is(err, ErrGone)) && tries < maxTries: // a shorter step loses less often
			tries, pass.budget = tries+1, max(pass.budget/2, 1)
			if err := m.table().backOff(ctx, tries); err != nil {
				return err
			}
		default:
			return err
		}
	}
}

// rekeyPass goes through a store once, in the order of its keys. Each commit uses the newest key, so no old page appears behind the pass.
type rekeyPass struct {
	targetKey keyID  // the key that the pass writes with
	from      []byte // where the next step begins
	ended     bool   // no old page is left
	budget    int    // pages of the next step
}

// readAhead brings the pages of the next step into the cache, while others can still write. The step itself reports errors.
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

// runStep runs one transaction, and reports whether nothing was left to re-encrypt.
func (p *rekeyPass) runStep(ctx context.Context, m *Map) (done bool, err error) {
	tx, err := m.Begin(ctx)
	if err != nil {
		return false, err
	}
	defer tx.Rollback()
	next := tx.base.nextHead(m.register != nil)
	if next.seal, err = m.keys.forCommit(ctx, tx.base.seal); err != nil {
		return false, err
	}
	if len(next.seal.older) == 0 {
		return true, nil
	}
	if next.seal.keyID != p.targetKey { // the first step, or the keys were rotated again
		p.targetKey, p.from, p.ended = next.seal.keyID, nil, false
	}
	var rest []byte
	if p.ended {
		next.seal = next.seal.withoutOlder()
	} else if rest, err = m.rewritePages(ctx, tx.tree, p.from, p.budget, next.seal.usesOlderKey); err != nil {
		return false, err
	}
	if next.seal != tx.base.seal || tx.tree.Held() > 0 || (tx.base.inFile() && m.files.bitmapMoved) {
		tx.unpinBase()
		if err := m.commitVersion(ctx, tx.base, next, tx.tree); err != nil {
			return false, err
		}
	}
	p.from, p.ended = rest, rest == nil
	return false, nil
}

// rewritePages is tree.Move for all pages of a store. The caller is the writer.
func (m *Map) rewritePages(ctx context.Context, t *tree.Tree, from []byte, budget int, shouldMove func(*tree.Ref) bool) (rest []byte, err error) {
	if m.table() == nil {
		return m.files.rewritePages(ctx, t, from, budget, shouldMove)
	}
	return t.Move(ctx, from, budget, shouldMove)
}
