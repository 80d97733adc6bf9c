package functions

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ed25519"
	"errors"
	"io/fs"
	"reflect"
	"sync"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// A card says what is in a project's store without the store being opened: to its owner, who wants a list, and to the
// runtime, which has to know at its start what waits. It is a small sealed file. Without it, or with a damaged one, the
// store is opened and the card written again. It need not be backed up or moved. After the project's deletion it says that the
// owner has ended its history, until there is a new store.
type card struct {
	Owner    ed25519.PublicKey `cbor:"1,keyasint"`
	Project  string            `cbor:"2,keyasint"`
	Code     CodeHash          `cbor:"3,keyasint"`
	Sequence uint64            `cbor:"4,keyasint"`
	Deployed int64             `cbor:"5,keyasint,omitempty"` // Unix milliseconds, if it is known
	Works    bool              `cbor:"6,keyasint,omitempty"` // it has schedules or accepted calls
	Deleted  bool              `cbor:"7,keyasint,omitempty"` // only the deployment is left
	Past     []byte            `cbor:"8,keyasint,omitempty"` // of a deleted project: see lives
	Bytes    int64             `cbor:"9,keyasint,omitempty"` // of a store in a Table, about
	plannedWork
}

// plannedWork says when a project has something to do next, if that is far away and nothing waits. Until then nobody opens it for that.
type plannedWork struct {
	Due     int64 `cbor:"10,keyasint,omitempty"` // Unix milliseconds
	Planned int64 `cbor:"11,keyasint,omitempty"` // and when that was found out: a clock that was turned back since tells nothing
}

// later returns when there is something to do, or the zero time if that is not known.
func (p *plannedWork) later(now time.Time) (due time.Time) {
	if ms := now.UnixMilli(); p.Due != 0 && ms >= p.Planned && ms < p.Due {
		due = time.UnixMilli(p.Due)
	}
	return due
}

// planFrom is how far away the next work has to be for a plan: to note it costs a write.
const planFrom = 10 * time.Minute

// planned notes when a deployment has something to do next.
func (p *project) planned(ctx context.Context, of *deployed, due time.Time) {
	now := p.host.cfg.Clock()
	if due.Sub(now) < planFrom {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store == nil || p.planOf == of.Sequence && p.plan.Due == due.UnixMilli() {
		return
	}
	p.plan, p.planOf = plannedWork{due.UnixMilli(), now.UnixMilli()}, of.Sequence
	p.describe(ctx, time.Time{})
}

const maxCard = 2 << 10 // bytes

func cardName(id ProjectID) string { return storeName(id) + ".card" }

// cardBox is where the cards are.
type cardBox interface {
	read(id ProjectID) *card // nil if there is none
	write(id ProjectID, is *card) error
}

// cards is the one of a single host.
type cards struct {
	files persist.Files
	keys  invocationKeys

	mu       sync.Mutex // guards the files, and the rest
	old      oldKeys
	oldUnder *invocationKey // the newest key when old was saved
}

func newCardCipher(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// read returns the card of a project, or nil.
func (c *cards) read(id ProjectID) *card {
	c.mu.Lock()
	defer c.mu.Unlock()
	sealed, _ := c.readFile(cardName(id))
	if found, under := openSealed[card](c.keys.All(), sealed, id[:]); under != nil {
		return &found
	}
	return c.pastUnderOldKey(id, sealed)
}

func (c *cards) write(id ProjectID, is *card) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.writeFile(cardName(id), c.keys.Newest(), is, id[:]); err != nil {
		return err
	}
	return c.files.Sync()
}

// readFile returns a card or the old keys, sealed. A file that is missing or too large is nil without an error.
func (c *cards) readFile(name string) ([]byte, error) {
	f, err := c.files.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil || size == 0 || size > maxCard+2*maxOldKeys*oldKeySize {
		return nil, err
	}
	sealed := make([]byte, size)
	if _, err := f.ReadAt(sealed, 0); err != nil {
		return nil, err
	}
	return sealed, nil
}

// openSealed opens what readFile has returned, and says with which key. That is nil if none fits.
func openSealed[T any](keys []*invocationKey, sealed, label []byte) (v T, under *invocationKey) {
	for _, key := range keys {
		if raw, err := key.cards.Open(nil, nil, sealed, label); err == nil {
			if v, err = wire.DecodeOpen[T](raw); err == nil {
				return v, key
			}
		}
	}
	return v, nil
}

func (c *cards) writeFile(name string, key *invocationKey, v any, label []byte) error {
	raw, err := wire.Codec.Marshal(v)
	if err != nil {
		return err
	}
	f, err := c.files.Create(name)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(key.cards.Seal(nil, nil, raw, label), 0)
	return errors.Join(err, f.Sync(), f.Close())
}

// describe keeps the card as the store is, and wakes the worker if it says that there is work. The caller holds p.mu, and
// the store is open. Deployed is when, or zero.
//
// Another host may change the project and its card meanwhile. So each one that has written looks again.
func (p *project) describe(ctx context.Context, deployed time.Time) {
	var is card
	for again := 0; again < maxDescribe; again++ {
		before := p.host.cards.read(p.id)
		var err error
		if is, err = p.summary(ctx, before, deployed); err != nil {
			return
		}
		if before == nil && len(is.Owner) == 0 || before != nil && reflect.DeepEqual(*before, is) {
			break
		}
		if err := p.host.cards.write(p.id, &is); err != nil {
			p.host.cfg.Logger.Warn("writing a project's card", "project", p.id.String(), "error", err)
			break
		}
		if p.host.common == nil {
			break
		}
	}
	p.works, p.plan, p.planOf = is.Works, is.plannedWork, is.Sequence
	if is.Works && is.Due == 0 {
		p.host.worker.wake(p.id)
	}
}

// maxDescribe is how often describe writes while other hosts change the project.
const maxDescribe = 10

// summary is the card of the project as its store is, after another one.
func (p *project) summary(ctx context.Context, before *card, deployed time.Time) (is card, err error) {
	var d Deployment
	code, waits := false, false
	err = p.store.View(ctx, func(tx *persist.Tx) (err error) {
		if d, err = deploymentIn(tx); err != nil {
			return err
		}
		for range tx.Keys([]byte(prefixJob)) {
			waits = true
			break
		}
		code, err = tx.Has(codePiece(0))
		return err
	})
	if err != nil {
		return is, err
	}
	if len(d.Owner) == 0 { // nothing was deployed, or all of it was deleted
		if before != nil {
			is.Past = before.Past
		}
		return is, nil
	}
	is = card{Owner: d.Owner, Project: d.Project, Code: d.CodeHash, Sequence: d.Sequence, Works: waits, Deleted: !code}
	if s, err := ParseSettings(d.Settings); err == nil && len(s.Schedules) > 0 && !is.Deleted {
		is.Works = true
	}
	if p.host.common != nil {
		is.Bytes = bucket(p.store.Bytes())
		p.granted.Store(is.Bytes)
	}
	if is.Works && !waits && before != nil && before.Sequence == is.Sequence {
		plans := []plannedWork{before.plannedWork}
		if p.planOf == is.Sequence { // and not of an earlier deployment
			plans = append(plans, p.plan)
		}
		for _, plan := range plans {
			if !plan.later(p.host.cfg.Clock()).IsZero() {
				is.plannedWork = plan
			}
		}
	}
	if !deployed.IsZero() {
		is.Deployed = deployed.UnixMilli()
	} else if before != nil && before.Sequence == is.Sequence {
		is.Deployed = before.Deployed
	}
	return is, nil
}

// hasWork reports whether the worker needs the project's code now, or when. It costs no more than reading the card, if there is one.
func (p *project) hasWork(ctx context.Context) (now bool, due time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.store != nil {
		return true, due
	}
	if c := p.host.cards.read(p.id); c != nil {
		due = c.later(p.host.cfg.Clock())
		return c.Works && due.IsZero(), due
	}
	if err := p.openStore(ctx, false); err != nil {
		p.host.cfg.Logger.Warn("looking for what a project has to do", "project", p.id.String(), "error", err)
		return p.host.common != nil && !errors.Is(err, persist.ErrNotFound), due // the database may be away: try again
	}
	defer p.closeUnloaded()
	p.describe(ctx, time.Time{})
	return p.works, due
}

// remove removes a file that may not be there.
func remove(files persist.Files, name string) error {
	r, ok := files.(persist.Remover)
	if !ok {
		return persist.ErrNoRemover
	}
	if err := r.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
