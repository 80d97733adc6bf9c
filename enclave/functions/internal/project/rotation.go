package project

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/history"
	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// rekeyLocked is the size in bytes up to which calls wait for the rotation of a project that is not loaded. Loading its code would take longer.
const rekeyLocked = 4 << 20

var errStaying = errors.New("functions: the project is still in this host's files, and has not been migrated into the database")

// Rekey moves a project to the newest version of the keys. A project that is gone, or belongs to another runtime, is no error.
func (pl *Pool) Rekey(ctx context.Context, id wire.ProjectID) error {
	at, _ := pl.SiteOf(id)
	if at != pl.Site() { // the Table may have another host's store of the project, and this process would open the files
		return errStaying
	}
	err := pl.withStore(ctx, id, func(p *Project) error {
		// 1. The store gets copies of the old keys. Its pages move also if it has no room for them.
		r := &rotation{store: p.store, cluster: pl.Local.Keys, live: pl.Local.Keys.Live(), fetched: map[keyAt][]byte{}}
		kept := errors.Join(r.copyUserKeys(ctx), r.copyMarkKeys(ctx))
		p.store.settle(0)

		// 2. Calls of a large project go on meanwhile.
		if p.current == nil && p.store.Bytes() > rekeyLocked {
			_ = p.reload(ctx) // code that does not load has no calls to keep waiting
		}
		store := p.store
		if p.current != nil {
			p.mu.Unlock()
			defer p.mu.Lock()
		}
		return errors.Join(kept, store.Rekey(ctx))
	})
	if errors.Is(err, persist.ErrNotFound) ||
		(errors.Is(err, persist.ErrWrongKey) && !waitsForApprovers(err) && (pl.Local.Registers == nil || (!at.Shared() && pl.Local.Foreign(ctx, id)))) {
		return nil
	}
	return err
}

// rotation copies old keys into one store.
type rotation struct {
	store   *storage
	cluster workloadkeys.Source
	live    workloadkeys.Span
	pins    map[string]uint64 // names of keys → the pinned version
	unused  map[string]bool   // names of keys that no function has had at any host
	fetched map[keyAt][]byte  // nil for a key that a transaction has lacked
}

// errMoreKeys says that a transaction needs keys for which it must not wait.
var errMoreKeys = errors.New("functions: more keys are needed")

// copyUserKeys copies the keys that functions may have been given, but for those of the newest version.
func (r *rotation) copyUserKeys(ctx context.Context) error {
	defer func() {
		for _, key := range r.fetched {
			clear(key)
		}
	}()
	if err := r.readPins(ctx); err != nil {
		return err
	}
	for {
		if err := r.store.Update(ctx, r.writeCopies); !errors.Is(err, errMoreKeys) {
			return err
		}
		for at, known := range r.fetched {
			if known != nil {
				continue
			}
			key, err := deriveUserKey(ctx, r.cluster, at)
			if err != nil {
				return err
			}
			r.fetched[at] = key.Reveal()
			key.Destroy()
		}
	}
}

// readPins finds the pinned versions of the keys that have no copy yet. Only a project without data has pins. Its functions get the pinned
// version, which can differ from that of this host's store.
//
// A key without a pin gets no copy, because a new site would pin another version than the copy has. Release 0.7.0 gives keys without a pin, so a key
// that the code in force names gets its pin here. A project that has had data may have used any key without a pin, and keeps all.
func (r *rotation) readPins(ctx context.Context) error {
	id := r.store.project.id
	var from uint64
	var hadData bool
	inUse := map[string]bool{} // names of keys → the code in force names the key
	err := r.store.View(ctx, func(tx *persist.Tx) (err error) {
		if from, err = records.DerivedVersion(tx); err != nil || from >= r.live.Newest {
			return err
		}
		d, err := records.Deployment(tx)
		if settings, _ := wire.ParseSettings(d.Settings); err != nil || settings.Data != wire.DataNone {
			return err
		}
		hadData = records.Any(tx, records.KeyHadData) || records.HasEntries(tx)
		text, terr := records.Code(tx)
		named, nerr := records.ProjectKeyID(tx, id, r.store.named)
		codes, err := records.Codes(tx)
		if !records.Any(tx, string(records.ProjectKeyCopies(named))) {
			inUse[records.ProjectKeyName(named)] = bytes.Contains(text, []byte("getProjectKey"))
		}
		for code := range codes {
			if copied, _, _ := tx.Get(records.CodeKeyCopy(code)); len(copied) == 0 {
				inUse[records.CodeKeyName(id, code)] = code == d.CodeHash && bytes.Contains(text, []byte("getCodeKey"))
			}
		}
		for name := range inUse {
			inUse[name] = inUse[name] || records.Any(tx, records.PrefixKeyRecord+name)
		}
		return errors.Join(terr, nerr, err)
	})
	if err != nil {
		return err
	}
	r.pins, r.unused = map[string]uint64{}, map[string]bool{}
	for name, used := range inUse {
		if used && from >= r.live.Oldest {
			source := keySource{name: name, version: from}
			_, err = source.pin(ctx, r.store, false)
			if (errors.Is(err, workloadkeys.ErrAmbiguous) && !hadData) || errors.Is(err, workloadkeys.ErrOnlyInCopy) { // this site's functions do not get the key
				r.unused[name] = true
				continue
			}
			r.pins[name] = source.version
		} else {
			r.pins[name], err = r.cluster.Held(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: name})
		}
		if err != nil && !errors.Is(err, workloadkeys.ErrNoHolds) {
			return fmt.Errorf("functions: looking up a key version: %w", err)
		}
		r.unused[name] = err == nil && r.pins[name] == 0 && !used && !hadData
	}
	return nil
}

func (r *rotation) writeCopies(tx *persist.Tx) error {
	from, err := records.DerivedVersion(tx)
	if err != nil || from >= r.live.Newest {
		return err
	}
	id, wanted := r.store.project.id, map[string]keyAt{} // by their keys in the store
	shared, serr := records.ProjectKeyID(tx, id, r.store.named)
	for _, named := range []wire.ProjectID{r.store.named, shared} {
		name := records.ProjectKeyName(named)
		for version := cmp.Or(r.pins[name], from); version < r.live.Newest; version++ {
			if place := string(records.ProjectKeyCopy(named, version)); !records.Any(tx, place) { // a move may have brought it
				wanted[place] = keyAt{name, version}
			}
		}
	}
	codes, err := records.Codes(tx)
	for code := range codes {
		if copied, _, _ := tx.Get(records.CodeKeyCopy(code)); len(copied) == 0 {
			name := records.CodeKeyName(id, code)
			wanted[string(records.CodeKeyCopy(code))] = keyAt{name, cmp.Or(r.pins[name], from)}
		}
	}
	tx.Exceed(records.Reserve)
	for place, at := range wanted {
		switch key := r.fetched[at]; {
		case r.unused[at.name]:
		case at.version < r.live.Oldest:
			err = errors.Join(err, tx.Put([]byte(place), records.RetiredKey))
		case key == nil:
			r.fetched[at], err = nil, errors.Join(err, errMoreKeys)
		default:
			err = errors.Join(err, tx.Put([]byte(place), key))
		}
	}
	return errors.Join(serr, err, tx.Put([]byte(records.KeyDerived), binary.BigEndian.AppendUint64(nil, r.live.Newest)))
}

// copyMarkKeys makes the project independent of the old versions of the invocation key. Its store gets the keys of old marks, and its entry is
// sealed anew.
func (r *rotation) copyMarkKeys(ctx context.Context) error {
	p, local := r.store.project, r.store.project.pool.Local
	follow := p.pool.Keys.Follow
	if r.live.Disabled > 0 && len(r.fetched) > 0 { // this host may not have seen yet that the old version is enabled
		follow = p.pool.Keys.Refresh
	}
	if err := follow(ctx); err != nil {
		return err
	}
	old, err := local.KeepOldKeys()
	if err != nil || len(old.Marks) == 0 {
		return err
	}
	err = r.store.Update(ctx, func(tx *persist.Tx) error { return history.KeepMarkKeys(tx, old.Marks) })
	if errors.Is(err, persist.ErrTooLarge) { // one owner must not hold up the rotation of all
		p.pool.log.Warn("a project's storage is full: after the old key version is retired, other hosts may refuse callers that have old saved states with older_state", "project", p.id.String())
	} else if err != nil {
		return err
	}
	return local.Reseal(p.id)
}
