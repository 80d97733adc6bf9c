package persist

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// rekeyStep is about how many pages one transaction of Rekey writes. Other writers wait for one step at most.
const rekeyStep = 256

// Rekey writes all pages anew that are not under the newest version of the key; see [KeyVersions]. It works in short transactions beside all others,
// and needs room for one of them. After a crash or an error, call it again. Several hosts may call it at the same time.
//
// A store needs only the key of its last commit, because that commit carries the keys of older pages. But the holder of an old key can change
// such a page unnoticed. Rekey ends that.
func (m *Map) Rekey(ctx context.Context) error {
	pass := rekeyPass{budget: rekeyStep}
	for tries := 0; ; {
		pass.readAhead(ctx, m)
		done, err := pass.step(ctx, m)
		switch {
		case done:
			return nil
		case err == nil:
			tries, pass.budget = 0, min(2*pass.budget, rekeyStep)
		case m.table() != nil && (errors.Is(err, errOvertaken) || errors.Is(err, ErrGone)) && tries < maxTries: // a shorter step loses less often
			tries, pass.budget = tries+1, max(pass.budget/2, 1)
			if err := m.table().pause(ctx, tries); err != nil {
				return err
			}
		default:
			return err
		}
	}
}

// rekeyPass goes through a store once, in the order of its keys. Each commit uses the newest key, so no old page appears behind the pass.
type rekeyPass struct {
	under  keyID  // the key that the pass writes with
	from   []byte // where the next step begins
	ended  bool   // no old page is left
	budget int    // pages of the next step
}

// readAhead brings the pages of the next step into the cache, while others can still write. The step itself reports errors.
func (p *rekeyPass) readAhead(ctx context.Context, m *Map) {
	v, done, err := m.known()
	if err != nil {
		return
	}
	defer done()
	if len(v.seal.older) > 0 && !p.ended {
		_, _ = m.at(v).Move(ctx, p.from, p.budget, v.seal.outdated)
	}
}

// step makes one transaction, and reports whether nothing was left to do.
func (p *rekeyPass) step(ctx context.Context, m *Map) (done bool, err error) {
	tx, err := m.Begin(ctx)
	if err != nil {
		return false, err
	}
	defer tx.Rollback()
	next := tx.base.next(m.register != nil)
	if next.seal, err = m.keys.forCommit(ctx, tx.base.seal); err != nil {
		return false, err
	}
	if len(next.seal.older) == 0 {
		return true, nil
	}
	if next.seal.keyID != p.under { // the first step, or the keys were rotated again
		p.under, p.from, p.ended = next.seal.keyID, nil, false
	}
	var rest []byte
	if p.ended {
		next.seal = next.seal.withoutOlder()
	} else if rest, err = m.rewrite(ctx, tx.tree, p.from, p.budget, next.seal.outdated); err != nil {
		return false, err
	}
	if next.seal != tx.base.seal || tx.tree.Held() > 0 || tx.base.inFile() && m.files.moved {
		tx.leave()
		if err := m.commit(ctx, tx.base, next, tx.tree); err != nil {
			return false, err
		}
	}
	p.from, p.ended = rest, rest == nil
	return false, nil
}

// rewrite is tree.Move for all pages of a store. The caller is the writer.
func (m *Map) rewrite(ctx context.Context, t *tree.Tree, from []byte, budget int, away func(*tree.Ref) bool) (rest []byte, err error) {
	if m.table() == nil {
		return m.files.rewrite(ctx, t, from, budget, away)
	}
	return t.Move(ctx, from, budget, away)
}
