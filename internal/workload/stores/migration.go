package stores

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"

	"github.com/claviger/claviger/enclave/persist"
)

// Departed is the prefix that a store's file gets after the store has migrated into a database. Such a file is an outdated copy.
const Departed = "moved-"

// ErrNameTaken means that the database already has another owner's store with this name.
var ErrNameTaken = fmt.Errorf("%w: the database has another store of this name", persist.ErrWrongKey)

// Move migrates one store from files into a database. The store's rollback register identifies the newest state. So the store is in
// exactly one of the two places at any time, and an interrupted Move can run again.
type Move struct {
	// From has the options that open the store in files, including a register and Keys. To has those that open it in the database.
	From, To persist.Options
	// Check, if it is set, can refuse a store before anything is copied.
	Check func(context.Context, *persist.Map) error
	// Former is optional. It opens the database's store with the keys and register that a build used before it handed the store over
	// to a policy. The migration replaces that store if its register has been removed.
	Former *persist.Options
}

// Run migrates a closed store. It also succeeds if the store has already migrated. That can have happened before a crash, or in
// another process with a copy of the files.
func (mv *Move) Run(ctx context.Context) error {
	err := mv.openAndMigrate(ctx)
	continuedElsewhere := WentOn(err)
	if continuedElsewhere && tryOpen(ctx, mv.To) == nil {
		return nil
	}
	return err
}

func (mv *Move) openAndMigrate(ctx context.Context) error {
	m, err := persist.Open(ctx, mv.From)
	if err != nil {
		return err
	}
	err = mv.Continue(ctx, m)
	return errors.Join(err, m.Close())
}

// Continue migrates an open store. Readers are not blocked, but writers must wait. Afterwards the Map is in the database.
func (mv *Move) Continue(ctx context.Context, m *persist.Map) error {
	if mv.Check != nil {
		if err := mv.Check(ctx, m); err != nil {
			return err
		}
	}
	err := m.ContinueIn(ctx, mv.To.Table)
	if !errors.Is(err, persist.ErrExists) {
		return err
	}
	if err := mv.removePartialCopy(ctx, m); err != nil {
		return err
	}
	return m.ContinueIn(ctx, mv.To.Table)
}

// removePartialCopy removes an incomplete copy of m from the database.
func (mv *Move) removePartialCopy(ctx context.Context, m *persist.Map) error {
	if err := mv.checkNotNewer(ctx); err != nil {
		return err
	}
	// Another process may be copying the store now. Commit a new state, so that this other process cannot finish. If it has already
	// finished, the commit fails instead.
	if err := CommitUnchanged(ctx, m); err != nil {
		return err
	}
	// Check for a handed-over store first, because opening it with mv.To would request disabled keys.
	if mv.wasHandedOver(ctx) {
		return mv.To.Table.Remove(ctx, mv.To.Name)
	}

	switch err := tryOpen(ctx, mv.To); {
	case errors.Is(err, persist.ErrWrongKey):
		return ErrNameTaken
	case errors.Is(err, persist.ErrRolledBack):
		// The store has this owner's key, and is outdated, so it is the partial copy.
		return mv.To.Table.Remove(ctx, mv.To.Name)
	case err != nil:
		return err // the owner of that store is unknown
	default:
		return persist.ErrConflict // impossible, because the register holds the commit above
	}
}

// checkNotNewer returns an error if the database's store is ahead of its register, or may be. That happens when a recovery has
// set the register back to the state of the old files, while the database has the newest data. This check must precede any commit,
// because each commit brings the register closer to the database's version, until that store looks outdated.
func (mv *Move) checkNotNewer(ctx context.Context) error {
	if mv.wasHandedOver(ctx) {
		return nil
	}
	err := tryOpen(ctx, mv.To)
	outdated := errors.Is(err, persist.ErrRolledBack) && !IsNewer(err)
	if err == nil || outdated || errors.Is(err, persist.ErrWrongKey) {
		return nil
	}
	return fmt.Errorf("the database already has this store, so the files were not migrated: %w", err)
}

// wasHandedOver reports whether the database's store is the one that a handover has left behind.
func (mv *Move) wasHandedOver(ctx context.Context) bool {
	return mv.Former != nil && errors.Is(tryOpen(ctx, *mv.Former), persist.ErrRemoved)
}

// CommitUnchanged gives a store a new state with the same contents.
func CommitUnchanged(ctx context.Context, m *persist.Map) error {
	scratchKey := []byte("claviger/moving/" + rand.Text())
	// Make a change without a net effect: add a scratch entry and delete it again.
	return m.Update(ctx, func(tx *persist.Tx) error {
		if err := tx.Put(scratchKey, nil); !errors.Is(err, persist.ErrTooLarge) {
			return errors.Join(err, tx.Delete(scratchKey))
		}
		for key, value := range tx.Scan(nil, nil) { // the store is full, so rewrite an existing entry
			return tx.Put(key, value)
		}
		return nil
	})
}

// tryOpen opens a store read-only, and closes it.
func tryOpen(ctx context.Context, o persist.Options) error {
	o.ReadOnly = true
	o.AdoptRegister = false
	o.Stopped = nil
	m, err := persist.Open(ctx, o)
	if err != nil {
		return err
	}
	return m.Close()
}

// WentOn reports whether an error of persist.Open means that the store has continued elsewhere: its register has a later state,
// or was removed.
func WentOn(err error) bool {
	return errors.Is(err, persist.ErrRolledBack) || errors.Is(err, persist.ErrRemoved)
}

// SetAside renames the file of a store, so that the store is no longer found there, and returns the new name.
func SetAside(files persist.Files, store, prefix string) (string, error) {
	file := store + ".a" // the current format keeps the whole store in this file
	err := files.Rename(file, prefix+file)
	if errors.Is(err, fs.ErrNotExist) { // another process with the same directory has already renamed it
		err = nil
	}
	return prefix + file, errors.Join(err, files.Sync())
}
