package files

import (
	"cmp"

	"github.com/claviger/claviger/enclave/persist"
)

// The store's own transactions do not read the rollback register, because they hold its lock, and most of them only buffer a change.
// Each public method that reveals something about the files therefore calls confirm.

// Since returns the same file system for a request that arrived at t. Its reads, and those of the files that it opens, see all
// commits before t, but need not see later ones. They therefore share one read of the rollback register; see [persist.Since].
func (f *FS) Since(t persist.Instant) *FS { return &FS{s: f.s, dir: f.dir, since: t} }

// forOneCall returns f for a method that reads several times.
func (f *FS) forOneCall() *FS { return f.Since(cmp.Or(f.since, persist.Now())) }

// confirm fails unless the Map was the newest copy at some instant after since, or after the present if since is zero.
func (s *store) confirm(since persist.Instant) error {
	if s.outer != nil || s.m.Shared() { // see joinTx and view.checkNotTaken
		return nil
	}
	return s.m.View(persist.Since(s.ctx, since), func(*persist.Tx) error { return nil })
}

// readConfirmed is like read, for a result that the caller will see.
func (s *store) readConfirmed(since persist.Instant, fn func(*view) error) error {
	if err := s.confirm(since); err != nil {
		return err
	}
	return s.read(fn)
}

// update is like store.update, for a result that the caller will see. A change needs no confirmation, because it counts only once it
// is committed.
func (f *FS) update(fn func(*op) error) error {
	changed := false
	err := f.s.update(func(o *op) error {
		err := fn(o)
		changed = len(o.changes) > 0
		return err
	})
	if err == nil && changed {
		return nil
	}
	return cmp.Or(f.s.confirm(f.since), err)
}

// checkNotTaken returns ErrTaken if another host has committed to the file system. The Map follows such a commit, but the buffered
// changes and the open files do not.
func (v *view) checkNotTaken() error {
	if !v.m.Shared() {
		return nil
	}
	raw, _, err := v.tx.Get([]byte(v.versionKey()))
	if err != nil {
		return err
	}
	stored, err := parseSuperblock(raw)
	if own := v.rootStore().ownTokens.Load(); err != nil || (stored.token != own[0] && stored.token != own[1]) {
		return ErrTaken
	}
	return nil
}
