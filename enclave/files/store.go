package files

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// store is one open file system: the Map and the changes that are not in it yet.
//
// Operations change memory only. A commit takes all changes so far to the Map in
// one transaction, so a crash leaves the state of some earlier moment, whole and
// in order across files.
type store struct {
	m      *persist.Map
	ctx    context.Context
	prefix string
	now    func() time.Time
	delay  time.Duration
	pace   pace
	ledger Ledger
	outer  *store // of what a transaction sees: the file system itself; else nil

	turn     chan struct{} // holds one token: whoever took it commits
	token    token         // that the Map had when it was last looked at; this and the next belong to whoever has the turn
	tried    token         // of the newest commit, which may have happened even if it failed
	sweeping sync.Mutex    // held by whoever removes orphans, taken before mu
	sweeper  sync.WaitGroup
	changes  atomic.Uint64

	mu     *sync.RWMutex // guards the rest; readers hold it while they look into the Map; one with that of outer
	down   error         // why nothing works any more: fs.ErrClosed, ErrTaken, or persist.ErrTxDone
	active *layer        // changes since the last commit began
	frozen *layer        // changes that a commit is taking to the Map, or nil
	joint  *joint        // the transaction that changes it together with a Map, or nil
	stamp  uint64        // counts what was applied; of a transaction, up to where it has followed outer
	nodes  map[uint64]*node
	next   uint64 // number of the next new file
	timer  *time.Timer
}

// inUse holds the open file systems of the process.
var inUse struct {
	sync.Mutex
	open map[*store]struct{}
}

// claim enters the store into inUse, unless it would share keys with another.
func (s *store) claim() error {
	inUse.Lock()
	defer inUse.Unlock()
	for o := range inUse.open {
		if o.m == s.m && (strings.HasPrefix(o.prefix, s.prefix) || strings.HasPrefix(s.prefix, o.prefix)) {
			return ErrInUse
		}
	}
	if inUse.open == nil {
		inUse.open = map[*store]struct{}{}
	}
	inUse.open[s] = struct{}{}
	return nil
}

func (s *store) unclaim() {
	inUse.Lock()
	defer inUse.Unlock()
	delete(inUse.open, s)
}

// load reads the file system's first record, or makes an empty file system.
func (s *store) load() error {
	var found, joint bool
	load := func(tx *persist.Tx) error {
		raw, ok, err := tx.Get([]byte(s.versionKey()))
		if err != nil {
			return err
		}
		if found = ok; ok {
			r, err := parseSuper(raw)
			s.next, s.token, joint = r.next, r.token, r.joint
			return err
		}
		for range tx.Keys([]byte(s.prefix)) {
			return ErrForeign
		}
		return nil
	}
	if err := s.m.View(s.ctx, load); err != nil || found {
		if joint {
			err = s.finish()
		}
		return err
	}
	return s.m.Update(s.ctx, func(tx *persist.Tx) error {
		if err := load(tx); err != nil || found {
			return err
		}
		s.next, s.token = rootInode+1, newToken()
		root := attr{dir: true, perm: 0o755, mtime: s.now()}
		return errors.Join(
			tx.Put([]byte(s.key(keyInode, rootInode, "")), root.encode()),
			tx.Put([]byte(s.versionKey()), super{next: s.next, token: s.token}.encode()))
	})
}

func (s *store) versionKey() string { return s.prefix + string(byte(keyVersion)) }

// read runs fn on one consistent state.
func (s *store) read(fn func(*view) error) error {
	for {
		if err := s.tryRead(fn); err != errJoint {
			return err
		}
		if err := s.await(); err != nil {
			return err
		}
	}
}

func (s *store) tryRead(fn func(*view) error) error {
	defer s.enter()()
	var lock sync.Locker = s.mu.RLocker()
	if s.outer != nil {
		lock = s.mu // for follow
	}
	lock.Lock()
	defer lock.Unlock()
	if err := s.ended(); err != nil {
		return err
	}
	v := view{store: s}
	return s.m.View(s.ctx, func(tx *persist.Tx) error {
		if err := v.use(tx); err != nil {
			return err
		}
		return fn(&v)
	})
}

// ended returns why nothing works any more, or nil. The caller holds mu.
func (s *store) ended() error {
	if s.down == nil && s.outer != nil {
		return s.outer.down
	}
	return s.down
}

// update runs fn and applies its changes: all of them, or none when it fails. fn
// runs again after a commit if there was no room in memory, and after a transaction
// that has changed the same.
func (s *store) update(fn func(*op) error) error {
	for {
		o, err := s.try(fn)
		switch {
		case err == errFull && s.outer != nil:
			err = s.outer.makeRoom(o)
		case err == errFull:
			err = s.commit()
		case err == errJoint:
			err = s.await()
		case err == nil && o.sweep:
			// What was removed is gone whatever becomes of its data: a step that
			// fails is done by the next removal, or after the next Open.
			_ = s.sweep()
			return nil
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}

func (s *store) try(fn func(*op) error) (*op, error) {
	defer s.enter()()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.ended(); err != nil {
		return nil, err
	}
	o, err := s.prepare(fn)
	if err != nil {
		return nil, err
	}
	if !s.fits(o) {
		if s.joint != nil && s.active.size == 0 && s.frozen == nil {
			return o, errJoint // it has the room
		}
		return o, errFull
	}
	o.apply()
	if !o.idle && len(o.changes) > 0 {
		s.changes.Add(1)
	}
	s.arm(nil)
	return o, nil
}

// prepare runs fn without applying its changes.
func (s *store) prepare(fn func(*op) error) (*op, error) {
	o := &op{view: view{store: s}}
	err := s.m.View(s.ctx, func(tx *persist.Tx) error {
		if err := o.use(tx); err != nil {
			return err
		}
		return fn(o)
	})
	if err == nil {
		err = s.joint.allows(o)
	}
	return o, err
}

// fits reports whether there is room for the changes of o. Removals may use more
// than writes: they are how a full Map gets room again.
func (s *store) fits(o *op) bool {
	room, used := s.pace.buffer, s.root().used()
	if o.frees {
		room = s.pace.most
	}
	return used+o.size <= room || used == 0
}

// used returns the accounted bytes of all changes in memory.
func (s *store) used() int {
	used := s.active.size
	if s.frozen != nil {
		used += s.frozen.size
	}
	if s.joint != nil {
		used += s.joint.inner.active.size
	}
	return used
}

// root returns the file system that the store is, or that a transaction sees through it.
func (s *store) root() *store {
	if s.outer != nil {
		return s.outer
	}
	return s
}

// commit makes all changes so far durable. After an error they stay in memory,
// and the next commit takes them along. Those of a transaction have to wait for it.
func (s *store) commit() error {
	if s.outer != nil {
		s.mu.RLock()
		defer s.mu.RUnlock()
		return s.ended()
	}
	if err := s.take(false); err != nil {
		return err
	}
	defer func() { s.turn <- struct{}{} }()
	return s.commitInTurn(nil)
}

// take waits for the turn to commit what is in memory, or more.
func (s *store) take(more bool) error {
	s.mu.RLock()
	busy := s.joint != nil && s.joint.same && (more || s.unsynced())
	s.mu.RUnlock()
	if busy { // the Map takes no other transaction before this one has ended; the caller may be in it
		if err := s.await(); err != nil {
			return err
		}
	}
	<-s.turn
	return nil
}

// unsynced reports whether changes are not durable yet. A transaction of the Map takes frozen changes along without the turn. The caller
// holds mu.
func (s *store) unsynced() bool { return s.active.tree.Len() > 0 || s.frozen != nil }

// updateNow runs fn and makes its changes durable, with all before them. When that
// fails, fn has not happened.
func (s *store) updateNow(fn func(*op) error) error {
	if s.outer != nil {
		return s.update(fn)
	}
	var did *op
	also := func(o *op) error {
		did = o
		return fn(o)
	}
	if err := s.take(true); err != nil {
		return err
	}
	err := s.commitWith(also)
	for err == errJoint {
		s.turn <- struct{}{} // the transaction may need it to end
		err = s.await()
		<-s.turn
		if err == nil {
			err = s.commitWith(also)
		}
	}
	s.turn <- struct{}{}
	if err == nil && did.sweep {
		_ = s.sweep()
	}
	return err
}

// commitWith is commitInTurn for an operation that may need another commit before it.
func (s *store) commitWith(also func(*op) error) error {
	err := s.commitInTurn(also)
	for err == errFull { // others may have taken the room that a commit made
		if err = s.commitInTurn(nil); err == nil {
			err = s.commitInTurn(also)
		}
	}
	return err
}

// commitInTurn is commit for who has the turn. It takes an operation along that
// happens only if it becomes durable, or nil.
func (s *store) commitInTurn(also func(*op) error) error {
	if also == nil {
		s.mu.RLock()
		err, none := s.down, !s.unsynced()
		s.mu.RUnlock()
		if err != nil || none {
			return err // without waiting for other writers of the Map
		}
	}
	c := &commit{s: s, undone: also != nil}
	fresh := newToken()
	err := s.m.Update(s.ctx, func(tx *persist.Tx) error {
		_, c.err = tx.Join(c, func(*persist.Tx) (_ persist.Partner, err error) {
			c.f, err = s.freeze(also)
			return c, err
		})
		if c.err == nil && c.f != nil {
			c.err = s.write(tx, c.f, fresh)
		}
		return c.err
	})
	if c.open {
		err = s.settle(fresh, err)
		s.thaw(c.f, err)
	}
	return err
}

// commit is the file system's part in a transaction of its own: what was frozen thaws before another writer of the Map begins.
type commit struct {
	s      *store
	f      *frozen // nil if there is nothing to write
	err    error   // that ended the transaction
	undone bool    // it takes an operation along that is undone if it fails
	open   bool    // whether it has failed is to be found out
}

func (c *commit) Prepare() error { return nil }

func (c *commit) Done(outcome error) {
	if c.err != nil {
		outcome = c.err
	}
	switch {
	case c.f == nil:
	case c.err == nil && c.undone && unknown(outcome):
		c.open = true
	default:
		c.s.thaw(c.f, outcome)
	}
}

// unknown reports whether a transaction with this outcome may have happened.
func unknown(outcome error) bool {
	return errors.Is(outcome, persist.ErrFailed) || errors.Is(outcome, persist.ErrOutcome)
}

// write takes what was frozen to the Map.
func (s *store) write(tx *persist.Tx, f *frozen, fresh token) error {
	if err := s.expect(tx); err != nil {
		return err
	}
	s.tried = fresh
	return errors.Join(f.changes.write(tx), tx.Put([]byte(s.versionKey()), super{f.next, fresh, f.joint}.encode()))
}

// settle finds out whether a commit happened whose outcome is unknown. Only an operation that is to be undone needs to know. If nobody can tell,
// memory and Map may differ from now on, and the file system ends.
func (s *store) settle(fresh token, failed error) error {
	var now super
	err := s.m.Update(s.ctx, func(tx *persist.Tx) error {
		raw, _, err := tx.Get([]byte(s.versionKey()))
		if err == nil {
			now, err = parseSuper(raw)
		}
		return err
	})
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.down = fmt.Errorf("files: the outcome of a commit is unknown, so the file system must be reopened: %w", err)
		return failed
	}
	if now.token == fresh {
		return nil
	}
	return failed
}

// frozen is what a commit takes to the Map.
type frozen struct {
	changes *layer
	kept    *layer // of these, what stays in memory if it fails
	undo    []attrChange
	next    uint64
	joint   bool // there are changes whose fate another Map decides
	counts  bool // it is a change that was not counted yet
}

// freeze takes over the changes so far, with those of an operation that happens
// only if they become durable. It returns nil when there are none.
func (s *store) freeze(also func(*op) error) (*frozen, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down != nil {
		return nil, s.down
	}
	f := &frozen{changes: s.active, kept: s.active}
	if also != nil {
		o, err := s.prepare(also)
		if err != nil {
			return nil, err
		}
		if s.active.size > 0 && s.active.size+o.size > s.pace.most {
			return nil, errFull
		}
		for _, c := range o.attrs {
			f.undo = append(f.undo, attrChange{node: c.node, attr: c.node.attr, gone: c.node.gone})
		}
		f.joint = o.noted
		f.changes = &layer{tree: s.active.tree.Clone(), size: s.active.size}
		s.active = f.changes
		o.apply()
		f.counts = !o.noted
	}
	s.disarm()
	if f.changes.tree.Len() == 0 {
		return nil, nil
	}
	s.active, s.frozen, f.next = newLayer(), f.changes, s.next
	return f, nil
}

// thaw ends a commit. What failed to become durable lies under the changes made
// meanwhile again.
func (s *store) thaw(f *frozen, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.thawLocked(f, err)
}

func (s *store) thawLocked(f *frozen, err error) {
	s.frozen = nil
	if err == nil {
		if f.counts {
			s.changes.Add(1)
		}
		return
	}
	s.active.under(f.kept)
	for _, u := range f.undo {
		s.undo(u)
	}
	if errors.Is(err, ErrTaken) && s.down == nil {
		s.down = err
	}
	s.arm(err)
}

// undo gives an open file the size that it had. Others may have changed the rest
// of its attributes.
func (s *store) undo(u attrChange) {
	n := u.node
	n.attr.size, n.attr.cut, n.gone = u.attr.size, u.attr.cut, u.gone
	if key := s.key(keyInode, n.inode, ""); !n.gone {
		if c, ok := s.active.get(key); ok && c.value != nil {
			s.active.set(change{key: key, value: n.attr.encode()})
		}
	}
}

// arm has the next commit come by itself, if there is anything to commit and the
// Map still takes it.
func (s *store) arm(last error) {
	if s.timer == nil && s.down == nil && s.outer == nil && s.active.tree.Len() > 0 && !stopped(last) {
		s.timer = time.AfterFunc(s.delay, func() {
			<-s.turn
			defer func() { s.turn <- struct{}{} }()
			_ = s.commitInTurn(nil)
		})
	}
}

// disarm cancels the commit that arm has planned.
func (s *store) disarm() {
	if s.timer != nil {
		s.timer.Stop()
		s.timer = nil
	}
}

// expect makes sure that nobody else committed since this process did. Changes
// that a failed commit made all the same are made once more.
func (s *store) expect(tx *persist.Tx) error {
	raw, _, err := tx.Get([]byte(s.versionKey()))
	if err != nil {
		return err
	}
	now, err := parseSuper(raw)
	if err != nil || (now.token != s.token && now.token != s.tried) {
		return ErrTaken
	}
	s.token = now.token
	return nil
}

// stopped reports whether the Map takes no more transactions.
func stopped(err error) bool {
	return errors.Is(err, persist.ErrClosed) || errors.Is(err, persist.ErrFailed) ||
		errors.Is(err, persist.ErrConflict) || errors.Is(err, persist.ErrReadOnly)
}

// write takes the changes to the Map, removals first: they may make the room
// that the rest needs.
func (l *layer) write(tx *persist.Tx) (err error) {
	l.tree.Ascend(func(c change) bool {
		if c.value == nil {
			err = tx.Delete([]byte(c.key))
		}
		return err == nil
	})
	if err != nil {
		return err
	}
	l.tree.Ascend(func(c change) bool {
		if c.value != nil {
			err = tx.Put([]byte(c.key), c.value)
		}
		return err == nil
	})
	return err
}

// close commits, and ends the file system whether that worked or not.
func (s *store) close() error {
	if s.outer != nil {
		return nil // it ends with its transaction
	}
	<-s.turn
	err := s.commitInTurn(nil)
	s.mu.Lock()
	again := s.down == fs.ErrClosed
	if s.down == nil {
		s.down = fs.ErrClosed
	}
	s.disarm()
	s.mu.Unlock()
	s.turn <- struct{}{}
	if !again {
		s.sweeper.Wait()
		s.unclaim()
	}
	return err
}
