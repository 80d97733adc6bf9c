package functions

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/handover"
	"github.com/claviger/claviger/internal/keylife"
)

// HeirRegister is the register by which people hand the projects of a runtime that is one build to a policy. It belongs to the constraint of the
// build, and holds the policy's id: only the build itself and the cluster's operators can write it.
const HeirRegister = "enclave/functions/readable-by-policy"

// Keys of a store that was handed over.
const (
	keyHalf     = "s/half"    // not all of it is there
	keyFormer   = "s/runtime" // the runtime for which the deployment of before was signed
	prefixGiven = "k/"        // then a code hash: the key of that code, which the present runtime would not get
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
// with. Of the keys that belong to one version of the code, those of versions go along that are in force or have data.
type Handover struct {
	Files    persist.Files
	From, To Binding // the registers of From are persist.RemovableRegisters
	// Copied gives another register of From for each project; nil without registers.
	Copied func(ProjectID) persist.Register
	Logger *slog.Logger
}

// Run moves what belongs to From. It can be stopped anywhere, and goes on when it is called again. Left is how many projects could not move; the
// log says why.
func (h *Handover) Run(ctx context.Context) (moved, left int, err error) {
	ids, err := (&disk{files: h.Files}).read()
	if err != nil {
		return 0, 0, fmt.Errorf("functions: reading the catalogue of projects: %w", err)
	}
	invocation, err := getInvocationKeys(ctx, keylife.Of(h.To.Keys))
	if err != nil {
		return 0, 0, err
	}
	described := &cards{files: h.Files, keys: invocation}
	for _, id := range ids {
		if described.read(id) != nil { // the new runtime has opened it
			continue
		}
		switch err := h.move(ctx, id); {
		case ctx.Err() != nil:
			return moved, left, ctx.Err()
		case errors.Is(err, persist.ErrWrongKey), errors.Is(err, persist.ErrNotFound): // it does not belong to From, or it was moved before
		case err != nil:
			left++
			h.Logger.Error("a project did not move to the policy; start this build again to try once more", "project", id.String(), "error", err)
		default:
			moved++
			h.Logger.Info("a project was moved to the policy: make a new backup, since older ones open no more", "project", id.String(), "policy", h.To.Runtime)
		}
	}
	return moved, left, nil
}

// options are those of a project's store. The caller destroys the key.
func (b *Binding) options(ctx context.Context, files persist.Files, id, named ProjectID) (o persist.Options, err error) {
	o = persist.Options{Files: files, Name: storeName(id), NoFreshnessUnsafe: b.Registers == nil}
	if b.Registers != nil {
		o.Register, o.AdoptRegister = b.Registers(named), true // as a Host opens it
	}
	if o.Key, err = b.Keys.Key(ctx, storeKeyName(named), "aes-256"); err != nil {
		err = fmt.Errorf("functions: getting the store's key: %w", err)
	}
	return o, err
}

func (h *Handover) move(ctx context.Context, id ProjectID) error {
	if there, err := persist.Exists(h.Files, storeName(id)); err != nil || !there {
		return errors.Join(persist.ErrNotFound, err)
	}
	named, err := homeOf(h.Files, id)
	if err != nil {
		return err
	}
	s := handover.Store{
		Arriving: arrivingFiles{h.Files}, Arrive: func(file string) error { return h.Files.Rename(arriving+file, file) },
		Begin: func(ctx context.Context, to *persist.Map) error {
			return to.Update(ctx, func(tx *persist.Tx) error { return tx.Put([]byte(keyHalf), nil) })
		},
		End: func(ctx context.Context, to *persist.Map) error { return h.bequeath(ctx, to, id, named) },
	}
	if s.From, err = h.From.options(ctx, h.Files, id, named); err != nil {
		return err
	}
	defer s.From.Key.Destroy()
	if s.To, err = h.To.options(ctx, h.Files, id, named); err != nil {
		return err
	}
	defer s.To.Key.Destroy()
	if h.Copied != nil {
		s.Copied = h.Copied(named)
	}
	s.From.Cache = persist.NewCache(handoverCache)
	s.To.Cache = s.From.Cache
	return s.Move(ctx)
}

const handoverCache = 8 << 20 // bytes

// bequeath adds to a copy what only the old runtime can get, and makes it whole.
func (h *Handover) bequeath(ctx context.Context, to *persist.Map, id, named ProjectID) error {
	keys := map[string]string{} // names in the store → names of keys
	err := to.View(ctx, func(tx *persist.Tx) error {
		for code := range codesIn(tx) {
			keys[prefixGiven+string(code[:])] = codeKeyName(id, code)
		}
		deployed, err := tx.Has(codePiece(0))
		if err != nil || !deployed {
			return err
		}
		raw, _, err := tx.Get([]byte(keyDeployment))
		if err != nil {
			return err
		}
		d, err := decode[Deployment](raw)
		if err != nil {
			return err
		}
		keys[prefixGiven+string(d.CodeHash[:])] = codeKeyName(id, d.CodeHash)
		adopted, err := tx.Has([]byte(keyAdopted))
		if !adopted {
			keys[keyAdopted] = projectKeyName(named)
		}
		return err
	})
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

// codesIn returns the versions of the code that have data of their own.
func codesIn(tx *persist.Tx) map[CodeHash]bool {
	found := map[CodeHash]bool{}
	for _, prefix := range []string{prefixCode, prefixRelease, prefixOrigin} {
		for key := range tx.Keys([]byte(prefix)) {
			if key = key[len(prefix):]; len(key) >= len(CodeHash{}) {
				found[CodeHash(key[:len(CodeHash{})])] = true
			}
		}
	}
	return found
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
