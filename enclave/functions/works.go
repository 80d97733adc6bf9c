package functions

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A site may have very many projects with schedules, and a pulse reads only what has changed. So the projects with work are in 256 parts, by the
// first byte of their ids, and each part has a counter of its changes.
const (
	keyCounters  = "g"
	workParts    = 256
	countersSize = 4 * workParts
)

// works are projects that have something to do by themselves, by parts, with the numbers of their deployments.
type works [workParts]map[ProjectID]uint64

// changedWorks is what the hosts' store has about parts that this Host does not know.
type changedWorks struct {
	total    totals
	counters []byte
	parts    map[int]map[ProjectID]uint64
}

// newWorks reads the parts that have changed since counters were read.
func newWorks(tx *persist.Tx, known []byte) (n changedWorks, err error) {
	n.parts = map[int]map[ProjectID]uint64{}
	if n.total, err = totalsIn(tx); err != nil {
		return n, err
	}
	if n.counters, _, err = tx.Get([]byte(keyCounters)); err != nil {
		return n, err
	}
	all := len(known) != countersSize || len(n.counters) != countersSize
	for part := range workParts {
		at := 4 * part
		if !all && bytes.Equal(known[at:at+4], n.counters[at:at+4]) {
			continue
		}
		list := map[ProjectID]uint64{}
		for key, raw := range tx.Prefix([]byte{prefixWork[0], prefixWork[1], byte(part)}) {
			if key = key[len(prefixWork):]; len(key) == len(ProjectID{}) && len(raw) == 8 {
				list[ProjectID(key)] = binary.BigEndian.Uint64(raw)
			}
		}
		n.parts[part] = list
	}
	return n, tx.Err()
}

// putWork says whether a project has something to do.
func putWork(tx *persist.Tx, id ProjectID, is *card) error {
	key := []byte(prefixWork + string(id[:]))
	var next []byte
	if is.Works {
		next = binary.BigEndian.AppendUint64(nil, is.Sequence)
	}
	before, there, err := tx.Get(key)
	if err != nil || there == is.Works && bytes.Equal(before, next) {
		return err
	}
	if is.Works {
		err = tx.Put(key, next)
	} else {
		err = tx.Delete(key)
	}
	return errors.Join(err, count(tx, int(id[0])))
}

// count notes a change of a part, or with a negative one that there are counters.
func count(tx *persist.Tx, part int) error {
	counters, _, err := tx.Get([]byte(keyCounters))
	if err != nil || part < 0 && len(counters) == countersSize {
		return err
	}
	if len(counters) != countersSize {
		counters = make([]byte, countersSize)
	}
	if part >= 0 {
		at := counters[4*part:]
		binary.BigEndian.PutUint32(at, binary.BigEndian.Uint32(at)+1)
	}
	return tx.Put([]byte(keyCounters), counters)
}

// present names the processes that are there. The caller holds c.mu.
func (c *common) present() [32]byte {
	ids := [][]byte{c.me[:]}
	for id, m := range c.members {
		if id != c.me && m.missed < missedGone {
			ids = append(ids, id[:])
		}
	}
	slices.SortFunc(ids, bytes.Compare)
	return sha256.Sum256(slices.Concat(ids...))
}

// share finds out which projects this Host looks after: of the parts that have changed, and of all when another host has come or gone. What is
// new it begins to look after, and after a host has left all that it has. The caller holds c.mu.
func (c *common) share(n changedWorks, left bool) {
	c.counters, c.total = n.counters, n.total
	for part, list := range n.parts {
		c.work[part] = list
	}
	who := c.present()
	all := who != c.shared
	c.shared = who
	for part := range workParts {
		if _, changed := n.parts[part]; !changed && !all {
			continue
		}
		before := c.mine[part]
		c.mine[part] = map[ProjectID]uint64{}
		for id, deployment := range c.work[part] {
			if c.first(id[:]) != c.me {
				continue
			}
			c.mine[part][id] = deployment
			if was, ok := before[id]; (left || !ok || was != deployment) && c.host.worker != nil {
				c.host.worker.wake(id)
			}
		}
	}
}

// The hosts' store counts projects and their bytes, so that nobody has to look at all of them.
const (
	keyTotals   = "n"
	prefixOwner = "o/" // then an owner's key and a project: nobody looks through all cards for a list
)

type totals struct {
	Projects int64 `cbor:"1,keyasint"`
	Bytes    int64 `cbor:"2,keyasint"`
}

func totalsIn(tx *persist.Tx) (t totals, err error) {
	raw, there, err := tx.Get([]byte(keyTotals))
	if err != nil || !there {
		return t, err
	}
	return wire.DecodeOpen[totals](raw)
}

func (t totals) add(tx *persist.Tx, projects, bytes int64) error {
	if projects == 0 && bytes == 0 {
		return nil
	}
	t.Projects, t.Bytes = max(0, t.Projects+projects), max(0, t.Bytes+bytes)
	raw, err := wire.Codec.Marshal(t)
	return errors.Join(err, tx.Put([]byte(keyTotals), raw))
}

// putCard replaces the card of a project, and counts it.
func putCard(tx *persist.Tx, id ProjectID, is *card) error {
	key := []byte(prefixCard + string(id[:]))
	raw, there, err := tx.Get(key)
	if err != nil {
		return err
	}
	before, projects := card{}, int64(1)
	if there {
		projects = 0
		if before, err = wire.DecodeOpen[card](raw); err != nil {
			before = card{} // a damaged one is replaced
		}
	}
	t, err := totalsIn(tx)
	if err != nil {
		return err
	}
	if raw, err = wire.Codec.Marshal(is); err != nil {
		return err
	}
	return errors.Join(t.add(tx, projects, is.Bytes-before.Bytes), tx.Put(key, raw), list(tx, id, before.Owner, is.Owner))
}

// list moves a project from one owner's list to that of another one: deleted projects have none.
func list(tx *persist.Tx, id ProjectID, before, now ed25519.PublicKey) (err error) {
	if len(before) > 0 && !before.Equal(now) {
		err = tx.Delete(listKey(before, id[:]))
	}
	if key := listKey(now, id[:]); len(now) > 0 && err == nil {
		there, bad := tx.Has(key)
		if err = bad; err == nil && !there {
			err = tx.Put(key, nil)
		}
	}
	return err
}

func listKey(owner ed25519.PublicKey, id []byte) []byte {
	return slices.Concat([]byte(prefixOwner), owner, id)
}

// owned calls f with the cards of an owner's projects, and returns how many it cannot read.
func (c *common) owned(ctx context.Context, owner ed25519.PublicKey, f func(ProjectID, *card)) (unread int, err error) {
	err = c.store.View(ctx, func(tx *persist.Tx) error {
		from := listKey(owner, nil)
		for key := range tx.Keys(from) {
			if key = key[len(from):]; len(key) != len(ProjectID{}) {
				continue
			}
			raw, _, err := tx.Get([]byte(prefixCard + string(key)))
			if err != nil {
				return err
			}
			if is, err := wire.DecodeOpen[card](raw); err != nil {
				unread++
			} else if owner.Equal(is.Owner) {
				f(ProjectID(key), &is)
			}
		}
		return nil
	})
	return unread, err
}

// totals returns what all projects in the Table are together.
func (c *common) totals(ctx context.Context) (t totals, err error) {
	err = c.store.View(ctx, func(tx *persist.Tx) (err error) {
		t, err = totalsIn(tx)
		return err
	})
	return t, err
}

// known returns the totals as of the last pulse.
func (c *common) known() totals {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.total
}

// room reports whether there is room for a project.
func (c *common) room(ctx context.Context, id ProjectID) error {
	return c.store.View(ctx, func(tx *persist.Tx) error {
		_, err := c.counted(tx, id)
		return err
	})
}

// takeRoom counts a project whose store is about to be made, by an empty card. The store stays also if its first deployment fails.
func (c *common) takeRoom(ctx context.Context, id ProjectID) error {
	return c.store.Update(ctx, func(tx *persist.Tx) error {
		if there, err := c.counted(tx, id); err != nil || there {
			return err
		}
		return putCard(tx, id, &card{})
	})
}

// counted reports whether a project has a card. It refuses one without a card if there is no room for another project.
func (c *common) counted(tx *persist.Tx, id ProjectID) (bool, error) {
	if there, err := tx.Has([]byte(prefixCard + string(id[:]))); err != nil || there {
		return there, err
	}
	t, err := totalsIn(tx)
	if err == nil && t.Projects >= int64(c.host.cfg.MaxProjects) {
		err = fmt.Errorf("%w: %d", errProjects, c.host.cfg.MaxProjects)
	}
	return false, err
}

// errSite: the projects of all hosts have as much as they may.
var errSite = errors.New("functions: the projects of this site have used up their room in the database")

// fits refuses a transaction that makes the project larger than there is room for in the Table. Of a project the size counts that its card has,
// a power of two: so hosts ask their common store only when a project has doubled, or shrunk to a quarter. What does not grow passes, such as a
// deletion.
func (p *project) fits(ctx context.Context, store *persist.Map, tx *persist.Tx) error {
	c, size, held, granted := p.host.common, bucket(tx.Bytes()), bucket(store.Bytes()), p.granted.Load()
	// Where the store was larger or much smaller than this host knows of, another one has asked for room or given it back.
	if c == nil || c.host.cfg.TableBytes == 0 || max(size, held) <= granted && min(size, held) > granted/4 {
		return nil
	}
	grows := tx.Bytes() > store.Bytes()
	err := c.store.Update(ctx, func(tx *persist.Tx) error {
		raw, there, err := tx.Get([]byte(prefixCard + string(p.id[:])))
		if err != nil {
			return err
		}
		is, err := wire.DecodeOpen[card](raw)
		if there && err != nil {
			return err
		}
		if granted = is.Bytes; size <= granted && size > granted/4 { // another host has asked
			return nil
		}
		t, err := totalsIn(tx)
		if err != nil {
			return err
		}
		if grows && size > granted && t.Bytes+size-granted > c.host.cfg.TableBytes {
			return errSite
		}
		granted, is.Bytes = size, size
		if !there { // it comes from files, and describe writes its card
			return nil
		}
		return putCard(tx, p.id, &is)
	})
	if err == nil {
		p.granted.Store(granted)
	}
	return err
}
