package functions

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/stores"
)

// Hosts that share a Table have a store there beside those of the projects. It says which hosts there are, and has the projects' cards.
// DESIGN.md has the reasons.
const (
	commonName   = "hosts"
	prefixMember = "h/" // then a process: see memberRecord
	prefixCard   = "c/" // then a project
	prefixWork   = "w/" // then a project that has schedules or accepted calls: the number of its deployment
	prefixBranch = "b/" // then a project that began anew here

	pulse      = 5 * time.Second
	missedGone = 4  // pulses without a sign of life, after which others take over
	missedOver = 24 // and after which a process is forgotten
	commonTime = 10 * time.Second
)

// commonID is what the key and the register of the common store are named by, in place of a project's id.
var commonID = ProjectID(sha256.Sum256(framing.Fields("claviger/functions/hosts/v1")))

// memberRecord is what a process says of itself.
type memberRecord struct {
	Address string `cbor:"1,keyasint"`
	Beat    uint64 `cbor:"2,keyasint"`           // counts its pulses
	Void    uint32 `cbor:"3,keyasint,omitempty"` // its sessions up to this one are over; see Host.use
}

// member is a process as this one knows it.
type member struct {
	memberRecord
	missed int // pulses of this process in which the other one showed no sign of life
	spared int // pulses for which it is not the scribe
	desk   *desk
}

// common is the common store, as one Host has it open.
type common struct {
	host  *Host
	store *persist.Map
	heads *persist.Heads // nil: each project keeps a register of its own
	me    memberID
	stop  context.CancelFunc
	done  sync.WaitGroup

	mu       sync.Mutex // guards the rest
	members  map[memberID]*member
	work     works // all of it
	mine     works // what this Host looks after
	counters []byte
	shared   [32]byte // the processes among which that was shared
	total    totals
	trouble  error // why the last pulse failed
	leaving  bool
	joined   bool // the others have known this process
}

func openCommon(ctx context.Context, h *Host) (*common, error) {
	o := persist.Options{Table: h.cfg.Table, Name: commonName, Keys: h.storeKeys(commonID), NoFreshnessUnsafe: true, Cache: h.pages}
	if h.cfg.Registers != nil {
		o.Register, o.AdoptRegister = h.cfg.Registers(commonID), true
		o.NoFreshnessUnsafe = o.Register == nil
	}
	store, err := persist.OpenOrCreate(ctx, o)
	if errors.Is(err, persist.ErrWrongKey) && !errors.Is(err, persist.ErrRetired) {
		err = fmt.Errorf("%w: the database belongs to hosts of another runtime; configure the same one, or another database", err)
	}
	if err != nil {
		return nil, fmt.Errorf("functions: opening the hosts' store: %w", err)
	}
	if stats, err := store.Stats(); err != nil || o.Register == nil && stats.Registered > 0 { // its pulse would be a version that no register confirms
		return nil, errors.Join(fmt.Errorf("functions: opening the hosts' store: %w", cmp.Or(err, stores.ErrRegisterGone)), store.Close())
	}
	c := &common{host: h, store: store, me: h.window.ids.me, members: map[memberID]*member{}}
	if _, joint := h.cfg.Table.(persist.Joint); joint && o.Register != nil {
		if c.heads, err = persist.NewHeads(store, prefixHead, func() bool { return true }); err != nil {
			return nil, errors.Join(err, store.Close())
		}
		c.heads.HandOver(c.scribe)
	}
	if err := c.beat(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("functions: joining the other hosts: %w", err), store.Close())
	}
	return c, nil
}

// begin looks after projects, and goes on to tell the others of this process until close.
func (c *common) begin() {
	ctx, stop := context.WithCancel(context.Background())
	c.stop = stop
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, part := range c.mine {
		for id := range part {
			c.host.worker.wake(id)
		}
	}
	c.done.Go(func() { c.live(ctx) })
}

// live tells the others that this process is there, until ctx ends.
func (c *common) live(ctx context.Context) {
	ticks := time.NewTicker(pulse)
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticks.C:
		}
		err := c.beat(ctx)
		c.mu.Lock()
		if err != nil && c.trouble == nil {
			c.host.cfg.Logger.Warn(meaning(err), "error", err)
		}
		c.trouble = err
		c.mu.Unlock()
	}
}

// close takes leave of the others.
func (c *common) close() error {
	c.stop()
	c.done.Wait()
	ctx, cancel := context.WithTimeout(context.Background(), commonTime)
	defer cancel()
	err := c.store.Update(ctx, func(tx *persist.Tx) error { return tx.Delete([]byte(prefixMember + string(c.me[:]))) })
	if err != nil {
		c.host.cfg.Logger.Warn("leaving the other hosts: they notice it a little later", "error", err)
	}
	return c.store.Close()
}

// beat enters a sign of life, and learns of the others.
func (c *common) beat(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, commonTime)
	defer cancel()
	c.mu.Lock()
	joined, known := c.joined, c.counters
	c.mu.Unlock()
	var there map[memberID]memberRecord
	var news changedWorks
	err := c.store.Update(ctx, func(tx *persist.Tx) (err error) {
		if there, news, err = look(tx, known); err != nil {
			return err
		}
		for id, r := range there {
			if id != c.me && c.over(id, r.Beat) {
				delete(there, id)
				if err := tx.Delete([]byte(prefixMember + string(id[:]))); err != nil {
					return err
				}
			}
		}
		is, known := there[c.me]
		if !known && joined { // the others have taken this process for gone, and told so to those who had its sessions
			is.Void = c.host.window.ids.made.Load()
		}
		there[c.me] = memberRecord{c.host.cfg.Address, is.Beat + 1, is.Void}
		raw, err := wire.Codec.Marshal(there[c.me])
		if err != nil {
			return err
		}
		return errors.Join(count(tx, -1), tx.Put([]byte(prefixMember+string(c.me[:])), raw))
	})
	if err == nil {
		c.host.window.renew(there[c.me].Void)
		c.learn(there, news, true)
	}
	return err
}

// look reads what the store says of hosts, and what is new about work.
func look(tx *persist.Tx, known []byte) (there map[memberID]memberRecord, news changedWorks, err error) {
	there = map[memberID]memberRecord{}
	for key, raw := range tx.Prefix([]byte(prefixMember)) {
		r, err := wire.DecodeOpen[memberRecord](raw)
		if err != nil || len(key) != len(prefixMember)+len(memberID{}) {
			return nil, news, errors.Join(fmt.Errorf("%w: a record of a host", ErrFormat), err)
		}
		there[memberID(key[len(prefixMember):])] = r
	}
	news, err = newWorks(tx, known)
	return there, news, err
}

// over reports whether a process has given no sign of life for so long that it is forgotten.
func (c *common) over(id memberID, beat uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.members[id]
	return m != nil && m.Beat == beat && m.missed >= missedOver
}

// learn takes over what the store says. What others have missed counts in pulses of this process: one that was cut off itself takes
// nobody for gone.
func (c *common) learn(there map[memberID]memberRecord, news changedWorks, pulsed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	left := false // somebody has, and with what it had to do
	for id := range c.members {
		if _, ok := there[id]; !ok {
			delete(c.members, id)
			c.host.uses.gone(id)
			left = true
		}
	}
	for id, r := range there {
		m := c.members[id]
		if m != nil && pulsed {
			m.spared = max(0, m.spared-1)
		}
		switch {
		case m == nil || m.Address != r.Address:
			c.members[id] = &member{memberRecord: r, desk: c.newDesk(id, r.Address)}
		case m.Beat != r.Beat:
			m.Beat, m.missed = r.Beat, 0
		case pulsed:
			if m.missed++; m.missed == missedGone {
				c.host.uses.gone(id)
				left = true
			}
		}
	}
	c.joined = c.joined || pulsed
	c.share(news, left)
}

// find returns a process that is there, nil if there is none. It looks for one that has just joined.
func (c *common) find(ctx context.Context, id memberID) (*member, error) {
	ctx, cancel := context.WithTimeout(ctx, commonTime)
	defer cancel()
	for again := false; ; again = true {
		c.mu.Lock()
		m := c.members[id]
		c.mu.Unlock()
		if m != nil || again {
			return m, nil
		}
		if err := c.refresh(ctx); err != nil {
			return nil, err
		}
	}
}

// refresh learns of the others between two pulses.
func (c *common) refresh(ctx context.Context) error {
	c.mu.Lock()
	known := c.counters
	c.mu.Unlock()
	var there map[memberID]memberRecord
	var news changedWorks
	err := c.store.View(ctx, func(tx *persist.Tx) (err error) {
		there, news, err = look(tx, known)
		return err
	})
	if err == nil {
		c.learn(there, news, false)
	}
	return err
}

// alive reports whether a process has given a sign of life lately.
func (c *common) alive(id []byte) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(id) != len(memberID{}) {
		return false
	}
	m := c.members[memberID(id)]
	return m != nil && m.missed < missedGone
}

// attends reports whether this Host looks after what a project has to do by itself.
func (c *common) attends(id ProjectID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.first(id[:]) == c.me
}

// first returns the process that all others leave something to. When one comes or goes, only its share changes hands. The caller holds
// c.mu.
func (c *common) first(what []byte) memberID {
	return c.firstOf(what, func(*member) bool { return true })
}

// firstOf is first among the processes that fit.
func (c *common) firstOf(what []byte, fits func(*member) bool) (best memberID) {
	most := uint64(0)
	for id, m := range c.members {
		if (m.missed >= missedGone || !fits(m)) && id != c.me {
			continue
		}
		hash := sha256.Sum256(append(id[:], what...))
		if rank := binary.BigEndian.Uint64(hash[:]); best == (memberID{}) || rank > most || rank == most && bytes.Compare(id[:], best[:]) > 0 {
			best, most = id, rank
		}
	}
	return best
}

// ready says why this Host cannot serve.
func (c *common) ready() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leaving {
		return ErrLeaving
	}
	return c.trouble
}

// read implements cardBox.
func (c *common) read(id ProjectID) (found *card) {
	ctx, cancel := context.WithTimeout(context.Background(), commonTime)
	defer cancel()
	_ = c.store.View(ctx, func(tx *persist.Tx) error {
		raw, ok, err := tx.Get([]byte(prefixCard + string(id[:])))
		if err != nil || !ok {
			return err
		}
		is, err := wire.DecodeOpen[card](raw)
		if err == nil {
			found = &is
		}
		return err
	})
	return found
}

// write implements cardBox.
func (c *common) write(id ProjectID, is *card) error {
	ctx, cancel := context.WithTimeout(context.Background(), commonTime)
	defer cancel()
	return c.store.Update(ctx, func(tx *persist.Tx) error { return errors.Join(putWork(tx, id, is), putCard(tx, id, is)) })
}

// works reports whether others know that a project has something to do, would go on with it, and look after it now. One of them may have taken
// that back.
func (c *common) works(ctx context.Context, id ProjectID) (is bool) {
	_ = c.store.View(ctx, func(tx *persist.Tx) error {
		there, err := tx.Has([]byte(prefixWork + string(id[:])))
		if err != nil || !there {
			return err
		}
		raw, _, err := tx.Get([]byte(prefixCard + string(id[:])))
		if err != nil {
			return err
		}
		now, err := wire.DecodeOpen[card](raw)
		is = err == nil && now.Due == 0
		return err
	})
	return is
}

// home is project.home for stores in the Table.
func (c *common) home(ctx context.Context, id ProjectID, fresh, anew bool) (ProjectID, error) {
	at := []byte(prefixBranch + string(id[:]))
	var branch []byte
	err := c.store.View(ctx, func(tx *persist.Tx) (err error) {
		branch, _, err = tx.Get(at)
		return err
	})
	switch {
	case err != nil:
		return ProjectID{}, err
	case !fresh && branch != nil:
		return branchOf(id, branch), nil
	case !fresh || branch == nil && !anew:
		return id, nil
	case !anew: // of a store that is gone, or never came to be
		return ProjectID{}, errElsewhere
	}
	if branch != nil && !c.used(ctx, branchOf(id, branch)) { // another host makes the store at this moment, or has failed to
		return branchOf(id, branch), nil
	}
	gone := branch
	err = c.store.Update(ctx, func(tx *persist.Tx) error {
		now, _, err := tx.Get(at)
		if err != nil || !bytes.Equal(now, gone) {
			branch = now
			return err
		}
		branch = make([]byte, branchSize)
		_, _ = rand.Read(branch) // never fails
		return tx.Put(at, branch)
	})
	return branchOf(id, branch), err
}

// used reports whether a store with this name may have been made.
func (c *common) used(ctx context.Context, named ProjectID) bool {
	if c.host.cfg.Registers == nil {
		return false
	}
	r := c.host.cfg.Registers(named)
	if r == nil {
		return false
	}
	n, _, err := r.Read(ctx)
	return err != nil || n > 0
}
