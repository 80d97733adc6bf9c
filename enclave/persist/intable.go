package persist

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/persist/internal/tree"
)

// inTable keeps a store in a table, beside other hosts that do the same. Who commits first wins, and the register has the last
// word. A version that its host did not confirm is confirmed by whoever finds it: the table took it, so nobody else's can follow
// the one before.
type inTable struct {
	table    Table
	name     string
	keys     *storeKeys
	cache    *tree.Cache
	register Register
	readOnly bool
	ended    atomic.Bool
	lost     atomic.Int64 // Unix nanoseconds when another host was first, last time
	written  atomic.Int64 // bytes of pages
	full     atomic.Int64 // Unix nanoseconds when the table had no room, last time
}

// errOvertaken is the ErrConflict of a transaction that another host was faster than. It can be done again.
var errOvertaken = fmt.Errorf("%w: another host was first", ErrConflict)

const (
	maxTries  = 1000 // of one Update, against other hosts
	maxRounds = 100  // of reading, while others commit
	maxPast   = 1000 // versions to look back for one's own
	unit      = 512  // bytes: sizes in a table are multiples of it
	tableTime = time.Minute

	rivalry   = 10 * time.Second // after a defeat writers queue for so long, where the Table lets them
	fullPause = 5 * time.Second  // after the table had no room, for which nothing is sent to it
	helpAfter = 5                // rounds in which a host that has not confirmed its version is waited for
)

// rivals reports whether other hosts write as well.
func (p *inTable) rivals() bool { return time.Since(time.Unix(0, p.lost.Load())) < rivalry }

// pause waits for a moment, longer after each try, and not as long as others wait.
func (p *inTable) pause(ctx context.Context, try int) error {
	most := min(time.Millisecond<<min(try, 6), 50*time.Millisecond)
	timer := time.NewTimer(rand.N(most))
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// rowsOf are the pages of one version.
type rowsOf struct {
	*inTable
	of *version
}

// Read implements tree.Pages.
func (p rowsOf) Read(ctx context.Context, r *tree.Ref) ([]byte, error) {
	if p.ended.Load() {
		return nil, ErrClosed
	}
	page, err := p.page(ctx, r.ID)
	if err == nil && page == nil {
		page, err = p.missing(ctx, r.ID)
	}
	if err != nil {
		return nil, err
	}
	if len(page) > MaxPage {
		return nil, fmt.Errorf("%w: a page of %d bytes", ErrCorrupt, len(page))
	}
	return p.of.seal.openPage(r, append(make([]byte, 0, len(page)+tagSize), page...))
}

// page returns nil if the table does not have it.
func (p *inTable) page(ctx context.Context, id PageID) ([]byte, error) {
	rows, err := p.table.Pages(ctx, p.name, []PageID{id})
	if err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	if len(rows) != 1 {
		return nil, nil
	}
	return rows[0], nil
}

// missing says why a page is not there: it was needed no more, it came after the state that somebody has put back, or it is lost. If only a
// replaced primary lacks the page, missing returns it.
func (p rowsOf) missing(ctx context.Context, id PageID) ([]byte, error) {
	h, err := p.table.Head(ctx, p.name, 0)
	if err != nil {
		return nil, fmt.Errorf("persist: reading: %w", err)
	}
	shown := h.Sealed
	if h.Version <= p.of.version && p.mayBeReplaced() {
		if h, err = p.ofPrimary(ctx); err != nil {
			return nil, err
		}
		if page, err := p.page(ctx, id); err != nil || page != nil {
			return page, err
		}
	}
	switch {
	case h.Version > p.of.version, h.Version == p.of.version && string(shown) != string(h.Sealed): // in the second case, the replaced primary may have answered again
		return nil, ErrGone
	case h.Version == p.of.version:
		return nil, fmt.Errorf("%w: a page of its newest version is missing", ErrCorrupt)
	}
	v, err := p.parse(ctx, h)
	if err != nil {
		return nil, err
	}
	n, _, err := p.registered(ctx)
	if err != nil {
		return nil, err
	}
	return nil, p.rolledBack(v, n)
}

// rowWriter gathers the pages of one commit.
type rowWriter struct {
	seal *sealer
	rows []Page
}

// Write implements tree.Writer.
func (w *rowWriter) Write(content []byte) (tree.Ref, error) {
	size := (len(content) + unit - 1) / unit * unit
	page := append(make([]byte, 0, size+tagSize), content...)[:size]
	ref, err := w.seal.sealPage(page)
	ref.Pages = uint16((size + pageSize - 1) / pageSize)
	w.rows = append(w.rows, Page{ID: ref.ID, Data: page})
	return ref, err
}

// parse opens a row's head, which begins with the store's header.
func (p *inTable) parse(ctx context.Context, h Head) (*version, error) {
	if len(h.Sealed) < headerSize || len(h.Sealed) > MaxHead {
		return nil, fmt.Errorf("%w: a head of %d bytes", ErrCorrupt, len(h.Sealed))
	}
	if string(h.Sealed[:headerSize]) != string(p.keys.header) {
		return nil, fmt.Errorf("%w: another store has taken its place", ErrRolledBack)
	}
	v, err := p.keys.openHead(ctx, h.Sealed[headerSize:])
	if err != nil {
		return nil, err
	}
	if v.version != h.Version {
		return nil, fmt.Errorf("%w: version %d in place of %d", ErrCorrupt, v.version, h.Version)
	}
	return v, nil
}

func (p *inTable) write(ctx context.Context, next *head, rows []Page, unused []PageID, along ...StoreCommit) (*version, error) {
	if time.Since(time.Unix(0, p.full.Load())) < fullPause {
		return nil, ErrNoRoom // what was never sent has not happened, whoever keeps the table
	}
	v, raw, err := next.sealed(unit)
	if err != nil {
		return nil, err
	}
	raw = slices.Concat(p.keys.header, raw)
	for _, row := range rows {
		p.written.Add(int64(len(row.Data)))
	}
	err = p.take(ctx, v, &Commit{Head: Head{next.version, raw}, Pages: rows, Unused: unused}, along)
	if err == nil || errors.Is(err, ErrConflict) {
		return v, err
	}
	if errors.Is(err, ErrNoRoom) {
		p.full.Store(time.Now().UnixNano())
	}
	// Lost on the way: the table knows whether it took the version.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tableTime)
	defer cancel()
	there, herr := p.lasting(ctx, next.version)
	switch {
	case herr != nil:
		return nil, fmt.Errorf("%w: %w", ErrOutcome, errors.Join(err, herr))
	case string(there.Sealed) == string(raw):
		return v, nil
	case there.Version != 0:
		return v, errOvertaken
	}
	// The table may still be working on it. If it comes, it comes as a version that somebody confirms.
	return nil, fmt.Errorf("%w: %w", ErrOutcome, err)
}

// take brings a version into the table: with others in one step, or with its register.
func (p *inTable) take(ctx context.Context, v *version, c *Commit, along []StoreCommit) (err error) {
	if len(along) > 0 {
		return p.table.(Joint).CommitAll(ctx, append([]StoreCommit{{p.name, c}}, along...))
	}
	if r, ok := p.register.(*gathered); ok && v.registered > 0 {
		v.confirmed, err = r.commit(ctx, p.table, p.name, c, v)
		return err
	}
	return p.table.Commit(ctx, p.name, c)
}

// lasting reads a version that somebody will be told of.
func (p *inTable) lasting(ctx context.Context, version uint64) (Head, error) {
	if t, ok := p.table.(Replicated); ok {
		return t.Lasting(ctx, p.name, version)
	}
	return p.table.Head(ctx, p.name, version)
}

func (m *Map) createInTable(ctx context.Context, opts *Options) error {
	seal, err := opts.freshSealer(ctx)
	if err != nil {
		return err
	}
	p := &inTable{table: opts.Table, name: opts.Name, keys: keysOf(seal, opts.Keys), cache: m.cache, register: m.register}
	first := head{version: 1, seal: seal}
	if m.register != nil {
		first.registered = 1
	}
	v, err := p.write(ctx, &first, nil, nil)
	if errors.Is(err, ErrConflict) {
		return ErrExists
	}
	if err != nil {
		return fmt.Errorf("persist: creating: %w", err)
	}
	if err := confirm(ctx, m.register, v.registered, v.digest); errors.Is(err, ErrConflict) {
		// Somebody who opened it may have confirmed it, and gone on.
		if _, err := p.settled(ctx, v); err != nil {
			return err
		}
	} else if err != nil {
		return fmt.Errorf("persist: the store was made but not confirmed: %w", err)
	}
	m.keys = p.keys
	m.shared.Store(p)
	m.publish(v)
	return nil
}

func (m *Map) openInTable(ctx context.Context, opts *Options) error {
	p := &inTable{table: opts.Table, name: opts.Name, cache: m.cache, register: m.register, readOnly: opts.ReadOnly}
	h, err := opts.Table.Head(ctx, opts.Name, 0)
	if err != nil {
		return fmt.Errorf("persist: opening: %w", err)
	}
	if h.Version == 0 && p.mayBeReplaced() && !p.neverMade(ctx) {
		if h, err = p.ofPrimary(ctx); err != nil {
			return err
		}
	}
	if h.Version == 0 {
		return ErrNotFound
	}
	if p.keys, err = readHeader(h.Sealed, opts); err != nil {
		return err
	}
	if _, err := p.parse(ctx, h); errors.Is(err, ErrWrongKey) || isKeyFailure(err) { // whatever the register says
		return err
	}
	v, err := p.newest(ctx, new(version), wanted{least: 1, adopt: opts.AdoptRegister})
	if err != nil {
		return err
	}
	m.keys = p.keys
	m.shared.Store(p)
	m.publish(v)
	return nil
}

// wanted says which version does for the caller of newest.
type wanted struct {
	least uint64 // the table has said that it has a version from this one on, and has to show it: that one may wait for somebody who confirms it
	adopt bool   // see Options.AdoptRegister
	reads bool   // nobody writes on it, so it does not matter that the next one is under way
}

// newest returns the newest confirmed version, which is known or later.
func (p *inTable) newest(ctx context.Context, known *version, want wanted) (*version, error) {
	own := *known // against may change it, and others read it
	known = &own
	var v *version
	var n uint64
	for round := range maxRounds {
		var digest [32]byte
		var err error
		before := n
		n, digest, err = p.registered(ctx)
		behind := errors.Is(err, ErrUnconfirmed) && !p.readOnly
		switch {
		case err != nil && !behind:
			return nil, err
		case err == nil && p.register != nil && known.version > 0 && known.version >= want.least && known.against(n, digest) == newest:
			return known, nil
		case err == nil && want.reads && round == 0 && known.registered > 0 && n > known.registered:
			if held := p.held(ctx, known.version+n-known.registered, n, digest); held != nil {
				return held, nil
			}
		}
		if v, err = p.after(ctx, known, n, digest); err != nil {
			return nil, err
		}
		if behind { // a receipt of an earlier version would make the register believe in less than was confirmed
			if n, digest, err = read(ctx, p.register, v.receipt, receiptOf(p.register)); err != nil {
				return nil, err
			}
		}
		if p.register != nil && round < helpAfter && v.against(n, digest) == pending {
			if err := p.pause(ctx, round); err != nil { // its host is about to confirm it
				return nil, err
			}
			continue
		}
		// Others commit faster than this host asks, so the table may never show what the register has held.
		if round > 0 && n > before && v.registered > n && v.registered-n < v.version {
			if held := p.held(ctx, v.version-(v.registered-n), n, digest); held != nil && held.version >= max(want.least, known.version) {
				return held, nil
			}
		}
		done, err := p.judge(ctx, v, n, digest, want.adopt)
		if err != nil {
			return nil, err
		}
		if done {
			return v, nil
		}
	}
	return nil, p.rolledBack(v, n) // the register does not follow
}

// held returns a version if the register has held it, and the table shows it. Otherwise it returns nil.
func (p *inTable) held(ctx context.Context, number, n uint64, digest [32]byte) *version {
	h, err := p.table.Head(ctx, p.name, number)
	if err != nil {
		return nil
	}
	v, err := p.parse(ctx, h)
	if err != nil || v.version != number || v.against(n, digest) != newest {
		return nil
	}
	return v
}

// rolledBack is the error of a state that people can accept, with the command for that.
func (p *inTable) rolledBack(v *version, n uint64) error {
	return advised(p.register, rolledBack(v, n))
}

// registered is what the register holds, if there is one.
func (p *inTable) registered(ctx context.Context) (n uint64, digest [32]byte, err error) {
	if p.register == nil {
		return 0, digest, nil
	}
	ctx, cancel := context.WithTimeout(ctx, registerTimeout)
	defer cancel()
	return read(ctx, p.register)
}

// after returns the newest version of the table, which cannot be before one that is known.
func (p *inTable) after(ctx context.Context, known *version, n uint64, digest [32]byte) (*version, error) {
	v, err := p.newestHead(ctx, known, n, digest)
	if err != nil {
		return nil, err
	}
	if !v.follows(known) {
		return nil, p.rolledBack(v, known.registered)
	}
	if p.register == nil && known.version > 0 && known.registered == 0 && v.registered > 0 {
		return nil, fmt.Errorf("%w: it has got a register, and is open without one here", ErrRolledBack)
	}
	return v, nil
}

// judge compares the newest version of the table with the register, and reports whether they agree now. Otherwise others have
// gone on meanwhile.
func (p *inTable) judge(ctx context.Context, v *version, n uint64, digest [32]byte, adopt bool) (agree bool, err error) {
	if p.register == nil {
		return true, nil
	}
	switch v.against(n, digest) {
	case newest:
		return true, nil
	case pending:
		if err := p.checkFollows(ctx, v, n); err != nil {
			return false, err
		}
		if p.readOnly {
			return true, nil
		}
		// Its host has not confirmed it, maybe because the table has not either. A register that is ahead of the table would refuse the store.
		if h, err := p.lasting(ctx, v.version); err != nil {
			return false, fmt.Errorf("persist: reading: %w", err)
		} else if same, err := p.parse(ctx, h); err != nil || same.digest != v.digest {
			return false, nil
		}
		err := confirm(ctx, p.register, v.registered, v.digest)
		if errors.Is(err, ErrConflict) {
			return false, nil
		}
		return err == nil, err
	case beyond:
		return false, nil
	case unknown:
		if p.readOnly || !adopt && v.version > 1 {
			return false, p.rolledBack(v, n)
		}
		next := v.next(true)
		next.root = v.root
		_, err := p.write(ctx, &next, nil, nil)
		if errors.Is(err, ErrConflict) { // by who adopted it as well
			err = nil
		}
		return false, err
	}
	return false, p.rolledBack(v, n)
}

// checkFollows refuses an unconfirmed version that the holder of an old key may have made up.
func (p *inTable) checkFollows(ctx context.Context, v *version, n uint64) error {
	var before Head
	if p.keys.versions != nil && v.version > 1 {
		var err error
		if before, err = p.table.Head(ctx, p.name, v.version-1); err != nil {
			return fmt.Errorf("persist: reading: %w", err)
		}
	}
	ok, err := p.keys.mayFollow(ctx, v, before.Sealed[min(headerSize, len(before.Sealed)):])
	if err == nil && !ok {
		err = p.rolledBack(v, n)
	}
	return err
}

// slow is how long a transaction lasts before it looks whether it is too late, ahead of writing.
const slow = time.Second

// late refuses a transaction when this host knows that another one was first. Nothing is written then.
func (p *inTable) late(ctx context.Context, tx *Tx) error {
	if time.Since(tx.began) > slow {
		if err := tx.m.refresh(ctx, true); err != nil {
			return err
		}
	}
	now, err := tx.m.newest()
	if err == nil && now.version > tx.base.version {
		p.lost.Store(time.Now().UnixNano())
		err = errOvertaken
	}
	return err
}

// commit makes the changes of t the version next after v.
func (p *inTable) commit(ctx context.Context, v *version, next head, t *tree.Tree, along []StoreCommit) (*version, error) {
	w := &rowWriter{seal: next.seal}
	var err error
	if next.root, err = t.Flush(w); err != nil {
		return nil, err
	}
	unused := make([]PageID, len(t.Freed()))
	for i, r := range t.Freed() {
		unused[i] = r.ID
	}
	made, err := p.write(ctx, &next, w.rows, unused, along...)
	if refused, ok := errors.AsType[*Refused](err); ok && !slices.Contains(refused.Stores, p.name) {
		return nil, err
	}
	if errors.Is(err, ErrConflict) {
		p.lost.Store(time.Now().UnixNano())
		return p.overtaken(ctx, v, made)
	}
	if err != nil {
		return nil, err
	}
	if made.confirmed {
		return made, nil
	}
	switch err := confirm(ctx, p.register, made.registered, made.digest); {
	case errors.Is(err, ErrConflict):
		return p.settled(ctx, made)
	case err != nil:
		return nil, fmt.Errorf("%w: confirming version %d: %w", ErrOutcome, made.registered, ofRegister{err})
	}
	return made, nil
}

// overtaken finds out what has come of made, which follows v, when the table says that another host was first. The table may have taken it all
// the same, to show it when the transaction is done again. So the history behind the register decides.
func (p *inTable) overtaken(ctx context.Context, v, made *version) (*version, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tableTime)
	defer cancel()
	now, err := p.newest(ctx, v, wanted{least: made.version})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOutcome, err)
	}
	if now.version < made.version {
		return nil, fmt.Errorf("%w: the table refuses version %d, and has no other", ErrOutcome, made.version)
	}
	there, err := p.includes(ctx, now, made)
	if err == nil && !there {
		err = errOvertaken
	}
	if err != nil {
		return nil, err
	}
	return now, nil
}

// settled finds out whether v, which the table took, is part of what the register has confirmed meanwhile. It returns the newest
// version.
func (p *inTable) settled(ctx context.Context, v *version) (*version, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tableTime)
	defer cancel()
	now, err := p.newest(ctx, v, wanted{least: v.version})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOutcome, err)
	}
	there, err := p.includes(ctx, now, v)
	if err == nil && !there {
		err = fmt.Errorf("%w: the table took version %d, and shows another history", ErrRolledBack, v.version)
	}
	if err != nil {
		return nil, err
	}
	return now, nil
}

// includes reports whether v is now or a version before it.
func (p *inTable) includes(ctx context.Context, now, v *version) (bool, error) {
	for at, steps := now, 0; steps < maxPast; steps++ {
		if at.version <= v.version {
			return at.version == v.version && at.digest == v.digest, nil
		}
		if at.version == v.version+1 {
			return at.prev == v.digest, nil
		}
		h, err := p.table.Head(ctx, p.name, at.version-1)
		if err != nil {
			return false, fmt.Errorf("%w: %w", ErrOutcome, err)
		}
		before, err := p.parse(ctx, h)
		if err != nil || before.digest != at.prev {
			return false, fmt.Errorf("%w: version %d is not kept", ErrOutcome, at.version-1)
		}
		at = before
	}
	return false, ErrOutcome
}
