package functions

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/keylife"
	"github.com/claviger/claviger/internal/stores"
)

// HeirRegister is the register by which people hand the projects of a runtime that is one build to a policy. It belongs to the constraint of the
// build, and holds the policy's id: only the build itself and the cluster's operators can write it.
const HeirRegister = "enclave/functions/readable-by-policy"

// Keys of a store that was handed over.
const (
	keyHalf   = "s/half"    // not all of it is there
	keyFormer = "s/runtime" // the runtime for which the deployment of before was signed
)

var errHalf = fmt.Errorf("%w: it is a copy that was never finished", persist.ErrCorrupt)

// Binding is what the projects of a runtime are bound to.
type Binding struct {
	Runtime string // constraint
	Keys    KeySource
	// Registers gives the freshness register of a project's store, as in Config. It is nil for a host without.
	Registers func(ProjectID) persist.Register
}

// Handover gives the projects of a runtime that is one build to a runtime that people have named. Only the build can do it, before it makes a
// Host. Everything that a project has goes along: data, code, settings, accepted calls and results, logs, and the keys that functions encrypt
// with. Of the keys that belong to one version of the code, those of versions go along that are in force, were, or have data.
type Handover struct {
	Files    persist.Files
	From, To Binding // the registers of From are persist.RemovableRegisters
	// Copied gives another register of From for each project; nil without registers.
	Copied func(ProjectID) persist.Register
	// Table, if it is set, has projects of From, too. They come into Files, which needs room for all of them. The Host of To moves them back. All
	// Hosts of the Table must have ended, and only one Handover may run.
	Table  persist.Table
	Logger *slog.Logger
}

// Run moves what belongs to From. It can be stopped anywhere, and goes on when it is called again. Left is how many projects could not move; the
// log says why.
func (h *Handover) Run(ctx context.Context) (moved, left int, err error) {
	keys := keylife.Of(h.To.Keys)
	if _, err := keys.Refresh(ctx); err != nil {
		return 0, 0, fmt.Errorf("functions: asking for the versions of the keys: %w", err)
	}
	invocation, err := getInvocationKeys(ctx, keys)
	if err != nil {
		return 0, 0, err
	}
	count := func(id ProjectID, err error) {
		switch {
		case ctx.Err() != nil, errors.Is(err, persist.ErrNotFound):
		case err != nil:
			left++
			h.Logger.Error("a project did not move to the policy; start this build again to try once more", "project", id.String(), "error", err)
		default:
			moved++
			h.Logger.Info("a project was moved to the policy: make a new backup, since older ones open no more", "project", id.String(), "policy", h.To.Runtime)
		}
	}
	if h.Table != nil {
		if err := h.emptyTable(ctx, count); err != nil {
			return moved, left, err
		}
	}
	ids, err := (&disk{files: h.Files}).read()
	if err != nil {
		return moved, left, fmt.Errorf("functions: reading the catalogue of projects: %w", err)
	}
	described := &cards{files: h.Files, keys: invocation}
	for _, id := range ids {
		if described.read(id) != nil { // the new runtime has opened it
			continue
		}
		if err := h.moveFiles(ctx, id); !errors.Is(err, persist.ErrWrongKey) { // else it does not belong to From, or it was moved before
			count(id, err)
		}
	}
	return moved, left, ctx.Err()
}

// options are those of a project's store.
func (b *Binding) options(files persist.Files, id, named ProjectID) persist.Options {
	o := persist.Options{Files: files, Name: storeName(id), Keys: stores.Keys{Source: keylife.Of(b.Keys), Name: storeKeyName(named)}}
	if o.NoFreshnessUnsafe = b.Registers == nil; !o.NoFreshnessUnsafe {
		o.Register, o.AdoptRegister = b.Registers(named), true // as a Host opens it
	}
	return o
}

func (h *Handover) moveFiles(ctx context.Context, id ProjectID) error {
	if there, err := persist.Exists(h.Files, storeName(id)); err != nil || !there {
		return errors.Join(persist.ErrNotFound, err)
	}
	named, err := homeOf(h.Files, id)
	if err != nil {
		return err
	}
	return h.of(id, named).Move(ctx)
}

// of returns the handover of one project in files.
func (h *Handover) of(id, named ProjectID) *stores.Handover {
	s := &stores.Handover{
		From: h.From.options(h.Files, id, named), To: h.To.options(h.Files, id, named),
		Arriving: arrivingFiles{h.Files}, Arrive: func(file string) error { return h.Files.Rename(arriving+file, file) },
		Begin: func(ctx context.Context, to *persist.Map) error {
			return to.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(keyHalf), nil) })
		},
		End: func(ctx context.Context, to *persist.Map) error { return h.bequeath(ctx, to, id, named) },
	}
	if h.Copied != nil {
		s.Copied = h.Copied(named)
	}
	s.From.Cache = persist.NewCache(handoverCache)
	s.To.Cache = s.From.Cache
	return s
}

const handoverCache = 8 << 20 // bytes

// bequeath adds to a copy what only the old runtime can get, and makes it whole.
func (h *Handover) bequeath(ctx context.Context, to *persist.Map, id, named ProjectID) error {
	keys := map[string]string{} // names in the store → names of keys
	var d Deployment            // in force
	var receipt []byte          // of the common register
	err := to.View(ctx, func(tx *persist.Tx) error {
		codes, err := codesIn(tx)
		for code := range codes {
			keys[string(givenTo(code))] = codeKeyName(id, code)
		}
		if deployed, _ := tx.Has(codePiece(0)); err != nil || !deployed {
			return err
		}
		if d, err = deploymentIn(tx); err != nil {
			return err
		}
		if receipt, _, err = tx.Get([]byte(keyReceipt)); err != nil {
			return err
		}
		shared, err := sharedKeyOf(tx, id, named)
		if err != nil {
			return err
		}
		keys[keyInherited] = projectKeyName(shared)
		adopted, err := tx.Has([]byte(keyAdopted))
		if !adopted {
			keys[keyAdopted] = projectKeyName(shared)
		}
		return err
	})
	if settings, _ := ParseSettings(d.Settings); err == nil && settings.Data == DataNone {
		err = h.passNewest(ctx, id, receipt)
	}
	if err != nil {
		return err
	}
	values := map[string][]byte{keyFormer: []byte(h.From.Runtime)}
	for at, name := range keys {
		key, err := h.From.Keys.Key(ctx, name, "raw/32")
		if err != nil {
			return fmt.Errorf("functions: getting a key of the project: %w", err)
		}
		defer key.Destroy()
		values[at] = key.Reveal()
	}
	return to.Update(ctx, func(tx *persist.Tx) error {
		for at, value := range values {
			if err := tx.Put([]byte(at), value); err != nil {
				return err
			}
		}
		return tx.Delete([]byte(keyHalf))
	})
}

// passNewest tells the policy which deployment of a project without data is the newest. Otherwise code that was replaced or deleted would run again.
func (h *Handover) passNewest(ctx context.Context, id ProjectID, receipt []byte) error {
	if h.From.Registers == nil {
		return nil
	}
	n, newest, err := readNewest(ctx, h.From.Registers(everywhereOf(id)), receipt)
	for to := h.To.Registers(everywhereOf(id)); err == nil && n > 0; {
		var there newestDeployment
		var m uint64
		if m, there, err = readNewest(ctx, to, nil); err != nil || m > 0 && (there == newest || there.sequence() > newest.sequence()) {
			break
		}
		if there.sequence() == newest.sequence() && there == newestOf((&Deployment{Sequence: there.sequence()})) { // deleted there
			break
		}
		if err = to.Swap(ctx, m+1, newest); errors.Is(err, persist.ErrConflict) {
			err = nil
		}
	}
	return err
}

// arriving begins the names of files that take the place of others when they are whole.
const arriving = "arriving-"

type arrivingFiles struct{ persist.Files }

// Open implements persist.Files.
func (f arrivingFiles) Open(name string) (persist.File, error) { return f.Files.Open(arriving + name) }

// Create implements persist.Files.
func (f arrivingFiles) Create(name string) (persist.File, error) {
	return f.Files.Create(arriving + name)
}

// Rename implements persist.Files.
func (f arrivingFiles) Rename(from, to string) error {
	return f.Files.Rename(arriving+from, arriving+to)
}

// Lock implements persist.Files. The old store is open while its copy is made, and keeps others out.
func (arrivingFiles) Lock(string) (func() error, error) { return func() error { return nil }, nil }

// Remove implements persist.Remover.
func (f arrivingFiles) Remove(name string) error { return remove(f.Files, arriving+name) }
