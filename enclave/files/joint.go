package files

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"github.com/claviger/claviger/enclave/persist"
)

// Transaction is a *persist.Tx, or what embeds one, such as the Tx that a handler of letters gets.
type Transaction interface {
	Join(key any, begin func(*persist.Tx) (persist.Partner, error)) (persist.Partner, error)
}

// Ledger is a Map whose transactions can change the file system, beside those of the Map that it lies in.
type Ledger struct {
	// Map returns that Map, which must be open. Open calls it only if a crash came between a transaction and its files.
	// If that Map is in a database, Open may then write to it: do not call Open inside one of its transactions.
	Map func(context.Context) (*persist.Map, error)
	// Key is where the Map says which transaction was the last. Each file system needs its own, and nothing else may write it.
	Key []byte
}

// In returns the file system as a part of a transaction: all that is done with it happens together with the transaction, or not at all,
// also after a crash. Until then only the transaction sees it. Sync has nothing to do there, and the FS ends with the transaction, with the
// files that it has opened.
//
// The transaction is one of the Map that the file system lies in, or of Options.Ledger. It changes up to some 14 MiB of files. Whoever
// wants to change the same file or directory by another way waits until it has ended, and gets ErrBusy after a minute: so a function that
// runs in the transaction uses this FS only.
func (f *FS) In(tx Transaction) (*FS, error) {
	s := f.s.root()
	p, err := tx.Join(s, s.join)
	if err != nil {
		return nil, fmt.Errorf("files: joining a transaction: %w", err)
	}
	return &FS{s: p.(*joint).inner, dir: f.dir}, nil
}

// joint is a transaction of a Map that changes a file system. Its changes gather in a layer of their own.
//
// Others see nothing of that layer before Done, which shows it and updates their open files in one step.
//
// In the Map of the file system the changes are written with the rest of the transaction. With another Map, the ledger, there are two commits.
// The first writes them beside the files, under keyJoint. The second is that of the transaction, which puts the token of the first into
// the ledger. So the ledger decides: see finish. The file system's next commit moves the changes to their places.
type joint struct {
	outer, inner *store
	tx           *persist.Tx
	same         bool          // the transaction is one of the file system's Map
	ended        chan struct{} // closed when it has

	frozen  *frozen // what the transaction writes, if same; set under mu
	token   token   // of that commit
	noted   int     // records under keyJoint
	turn    bool    // nobody else may commit until the ledger has decided
	skipped bool    // some space waits to be freed; guarded by mu
}

// patience is how long others wait for a transaction that has changed the same.
const patience = time.Minute

// join begins a transaction's part in the file system.
func (s *store) join(tx *persist.Tx) (persist.Partner, error) {
	same := tx.Map() == s.m
	if !same {
		if s.ledger.Map == nil {
			return nil, fmt.Errorf("%w: the transaction belongs to another map, which is not set in Ledger", ErrOptions)
		}
		m, err := s.ledger.Map(s.ctx)
		if err != nil {
			return nil, err
		}
		if m != tx.Map() {
			return nil, fmt.Errorf("%w: the transaction belongs neither to the file system's map nor to the map in Ledger", ErrOptions)
		}
	}
	for {
		j, err := s.begin(tx, same)
		if err != errJoint {
			return j, err
		}
		if err := s.await(); err != nil {
			return nil, err
		}
	}
}

func (s *store) begin(tx *persist.Tx, same bool) (persist.Partner, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.down != nil:
		return nil, s.down
	case s.joint != nil:
		return nil, errJoint
	case same && s.frozen != nil:
		return nil, fmt.Errorf("%w: the outcome of a commit is not known yet", ErrBusy)
	}
	inner := &store{m: s.m, ctx: s.ctx, prefix: s.prefix, now: s.now, pace: s.pace, mu: s.mu, outer: s, active: newLayer(), nodes: map[uint64]*node{}}
	if !same {
		inner.turn = s.turn
	}
	s.joint = &joint{outer: s, inner: inner, tx: tx, same: same, ended: make(chan struct{})}
	return s.joint, nil
}

// enter keeps commits away while a transaction of another Map looks at the files: what a commit may have to undo is no ground to build on.
func (s *store) enter() (leave func()) {
	if s.outer == nil || s.turn == nil {
		return func() {}
	}
	<-s.turn
	return func() { s.turn <- struct{}{} }
}

// await waits for the transaction that takes part.
func (s *store) await() error {
	s.mu.RLock()
	j := s.joint
	s.mu.RUnlock()
	if j == nil {
		return nil
	}
	late := time.NewTimer(patience)
	defer late.Stop()
	select {
	case <-j.ended:
		return nil
	case <-late.C:
		return ErrBusy
	}
}

// allows returns errJoint if an operation would change what the transaction has changed. Two may change what a directory contains.
func (j *joint) allows(o *op) error {
	if j == nil || o.joint {
		return nil
	}
	for _, c := range o.changes {
		if by, ok := j.inner.active.get(c.key); !ok || (by.time && c.time) {
			continue
		}
		if o.idle {
			j.skipped = true
			return errLater
		}
		return errJoint
	}
	return nil
}

// opened reports whether the transaction has a file open, whose data others must leave alone when they remove it.
func (j *joint) opened(inode uint64) bool {
	if j == nil {
		return false
	}
	n := j.inner.nodes[inode]
	return n != nil && !n.dir
}

// follow has the open files of a transaction follow what others have changed since it last looked. What it has changed itself, others leave alone.
func (v *view) follow() error {
	if v.outer == nil || v.stamp == v.outer.stamp {
		return nil
	}
	for inode, n := range v.nodes {
		key := v.key(keyInode, inode, "")
		if _, own := v.active.get(key); own || n.gone {
			continue
		}
		raw, err := v.get(key)
		if err != nil {
			return err
		}
		if n.gone = raw == nil; n.gone {
			continue
		}
		if n.attr, err = parseAttr(raw); err != nil {
			return err
		}
	}
	v.stamp = v.outer.stamp
	return nil
}

// makeRoom is for an operation of the transaction that does not fit into memory.
func (s *store) makeRoom(o *op) error {
	s.mu.RLock()
	j := s.joint
	full := j == nil || j.same || j.inner.active.size+o.size > s.pace.buffer
	s.mu.RUnlock()
	if full {
		return fmt.Errorf("%w: one transaction can change at most %d bytes of files", persist.ErrTooLarge, s.pace.buffer)
	}
	return s.commit()
}

// Prepare implements persist.Partner.
func (j *joint) Prepare() error {
	s := j.outer
	s.mu.Lock()
	j.inner.down = persist.ErrTxDone
	none := j.inner.active.tree.Len() == 0
	s.mu.Unlock()
	switch {
	case none:
		return nil
	case j.same:
		if err := j.freeze(); err != nil {
			return err
		}
		return s.write(j.tx, j.frozen, j.token)
	}
	<-s.turn
	j.turn = true
	if err := s.commitWith(j.note); err != nil {
		j.noted = 0
		return err
	}
	return j.tx.Put(s.ledger.Key, s.tried[:])
}

// freeze collects what the transaction writes: the changes of others so far, and its own over them. Others go on seeing only the former.
func (j *joint) freeze() error {
	s, own := j.outer, j.inner.active
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down != nil {
		return s.down
	}
	if s.active.size > 0 && s.active.size+own.size > s.pace.most {
		return fmt.Errorf("%w: the files that one transaction changes", persist.ErrTooLarge)
	}
	all := &layer{tree: s.active.tree.Clone(), size: s.active.size}
	own.tree.Ascend(func(c change) bool {
		all.set(c)
		return true
	})
	j.frozen, j.token = &frozen{changes: all, kept: s.active, next: s.next, counts: true}, newToken()
	if s.active.tree.Len() > 0 {
		s.frozen = s.active
	}
	s.active = newLayer()
	s.disarm()
	return nil
}

// published returns errJoint if tx shows the transaction already. Memory and open files fit the Map again after Done, which comes next.
func (j *joint) published(tx *persist.Tx) error {
	if j == nil || j.frozen == nil {
		return nil
	}
	raw, _, err := tx.Get([]byte(j.outer.versionKey()))
	if err != nil {
		return err
	}
	now, err := parseSuper(raw)
	if err == nil && now.token == j.token {
		return errJoint
	}
	return err
}

// note writes the changes beside the files.
func (j *joint) note(o *op) error {
	o.joint, o.noted, j.noted = true, true, 0
	for record := range j.inner.active.records(len(o.prefix)) {
		o.put(o.jointKey(j.noted), record)
		j.noted++
	}
	return nil
}

// make makes the changes, also to what is known of open files.
func (j *joint) make(o *op) error {
	o.joint = true
	j.inner.active.tree.Ascend(func(c change) bool {
		o.changes, o.size = append(o.changes, c), o.size+c.cost()
		return true
	})
	return o.reopen()
}

// reopen gives open files the attributes that they have after the changes of an operation.
func (o *op) reopen() error {
	inodes := o.prefix + string(byte(keyInode))
	for _, c := range o.changes {
		if len(c.key) != len(inodes)+8 || c.key[:len(inodes)] != inodes {
			continue
		}
		n := o.nodes[binary.BigEndian.Uint64([]byte(c.key[len(inodes):]))]
		if n == nil {
			continue
		}
		next := attrChange{node: n, attr: n.attr, gone: c.value == nil}
		if c.value != nil {
			var err error
			if next.attr, err = parseAttr(c.value); err != nil {
				return err
			}
		}
		o.attrs = append(o.attrs, next)
	}
	return nil
}

// Done implements persist.Partner.
func (j *joint) Done(outcome error) {
	s := j.outer
	s.mu.Lock()
	defer s.mu.Unlock()
	j.inner.down = persist.ErrTxDone
	if j.frozen != nil {
		s.thawLocked(j.frozen, outcome)
	}
	if j.frozen != nil && outcome == nil {
		o := &op{view: view{store: s}}
		if err := j.make(o); err != nil {
			s.down = err
		}
		o.changes = nil // the Map has them: only open files need them
		o.apply()
	}
	if s.down == nil && unknown(outcome) && (j.frozen != nil || j.noted > 0) {
		s.down = fmt.Errorf("files: the outcome of a transaction is unknown, so the file system must be reopened: %w", outcome)
	}
	if j.noted > 0 {
		o := &op{view: view{store: s}}
		if outcome == nil && s.down == nil {
			if err := j.make(o); err != nil {
				s.down = err
			}
			s.changes.Add(1)
		}
		for i := range j.noted {
			o.delete(o.jointKey(i))
		}
		o.apply()
		s.arm(nil)
	}
	s.joint = nil
	close(j.ended)
	if j.turn {
		s.turn <- struct{}{}
	}
	if s.down == nil && (j.skipped || (outcome == nil && (j.frozen != nil || j.noted > 0))) {
		s.sweeper.Go(func() { _ = s.sweep() }) // what it has removed
	}
}

// finish ends what a crash has left of a transaction of another Map: it has happened if the ledger has its token.
func (s *store) finish() error {
	if s.ledger.Map == nil {
		return fmt.Errorf("%w: Ledger is required: a crash interrupted another map's transaction on these files, and only that map records whether it committed", ErrOptions)
	}
	happened, err := s.decide()
	if err != nil {
		return err
	}
	o := &op{view: view{store: s}}
	err = s.m.View(s.ctx, func(tx *persist.Tx) error {
		for key, record := range tx.Prefix([]byte(s.prefix + string(byte(keyJoint)))) {
			if happened {
				if err := o.redo(record); err != nil {
					return err
				}
			}
			o.delete(string(key))
		}
		return nil
	})
	if err == nil {
		o.apply()
		s.arm(nil)
	}
	return err
}

// decide asks the ledger whether the noted transaction has happened. The answer is final.
func (s *store) decide() (happened bool, err error) {
	ledger, err := s.ledger.Map(s.ctx)
	if err != nil {
		return false, err
	}
	look := func(tx *persist.Tx) error {
		last, _, err := tx.Get(s.ledger.Key)
		happened = string(last) == string(s.token[:])
		return err
	}
	// A Map in files stops after an unknown outcome, so its answer is final. It must not be written here: the caller may be in one of
	// its transactions.
	if err := ledger.View(s.ctx, look); err != nil || happened || !ledger.Shared() {
		return happened, err
	}
	// The commit may still be on its way to the database. It loses against this one, or this one sees it.
	err = ledger.Update(s.ctx, func(tx *persist.Tx) error {
		if err := look(tx); err != nil || happened {
			return err
		}
		fence := newToken()
		return tx.Put(s.ledger.Key, fence[:])
	})
	return happened, err
}

func (s *store) jointKey(i int) string {
	return s.prefix + string(binary.BigEndian.AppendUint32([]byte{keyJoint}, uint32(i)))
}
