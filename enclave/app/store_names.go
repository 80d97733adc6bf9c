package app

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/backup"
	"github.com/claviger/claviger/internal/durable"
)

// The store of a map is called APP-MAP. Names of apps may have a dash, too. So the map "orders" of "shop" and the app "shop-orders" would get
// the same store name if they share a directory or a database. The first app keeps the name, and writes its own name into an owner note
// beside the store. The other app reads that note, and takes a spare name.
//
// The host can forge a note. So a note never changes the store name of a map whose register was already used. The names of keys and registers
// are never ambiguous.

// ownerSuffix is the suffix of an owner note's name, in files and in a database. No store has a dot in its name.
const ownerSuffix = ".owner"

// storeNames chooses the name of each map's store, and recognizes the stores of other apps.
type storeNames struct {
	app         *App
	chosenNames sync.Map // map name → store name
}

// plainName returns the normal name of a map's store. It is used unless another app has taken it.
func (n *storeNames) plainName(name string) string {
	if name == "" {
		return n.app.cfg.Name
	}
	return n.app.cfg.Name + "-" + name
}

// spareSuffix returns the suffix of this app's spare names.
func (n *storeNames) spareSuffix() string {
	sum := sha256.Sum256([]byte(n.app.cfg.Name))
	return fmt.Sprintf("-%x", sum[:8])
}

// storeOf returns the name of a map's store, in files and in a database. The name is final after chooseStoreName.
func (n *storeNames) storeOf(name string) string {
	if stored, chosen := n.chosenNames.Load(name); chosen {
		return stored.(string)
	}
	return n.plainName(name)
}

// mapOfStore returns the map that a store may belong to. It looks only at the store's name.
func (n *storeNames) mapOfStore(stored string) (name string, ok bool) {
	if stored == n.app.cfg.Name {
		return "", true
	}
	if stored == backup.KeyMapName(n.app.cfg.Name) {
		return "", false
	}
	name, ok = strings.CutPrefix(stored, n.app.cfg.Name+"-")
	name, spare := strings.CutSuffix(name, n.spareSuffix())
	return name, ok && (validName(name) || (spare && name == ""))
}

// registerOfMap returns the name of a map's register, which is also the name of its key.
func (n *storeNames) registerOfMap(name string) string { return n.app.cfg.Name + "/store/" + name }

// findStoreName returns the name that a map's store has, or would get now.
func (n *storeNames) findStoreName(ctx context.Context, name string) (string, error) {
	plain := n.plainName(name)
	if _, chosen := n.chosenNames.Load(name); chosen || !strings.Contains(plain, "-") {
		return n.storeOf(name), nil
	}
	spare := n.app.cfg.Name + "-" + name + n.spareSuffix()
	if len(spare) > maxStoreName {
		return plain, nil
	}
	if there, _, err := n.findStore(ctx, spare); err != nil || there {
		return spare, err
	}
	_, owner, err := n.findStore(ctx, plain)
	if err != nil || owner == n.app.cfg.Name || !validName(owner) || !strings.HasPrefix(plain+"-", owner+"-") {
		return plain, err
	}
	if made, err := n.clusterKnowsMap(ctx, name); err != nil || made {
		return plain, err
	}
	return spare, nil
}

func (n *storeNames) clusterKnowsMap(ctx context.Context, name string) (bool, error) {
	a := n.app
	if a.cfg.NoFreshnessUnsafe {
		return false, nil
	}
	for _, constraint := range slices.Compact([]string{a.Policy, a.buildConstraint}) {
		r, err := a.Cluster.Register(constraint, n.registerOfMap(name))
		if err != nil {
			return false, err
		}
		if version, _, err := r.Read(ctx); err != nil || version > 0 {
			return version > 0, err
		}
	}
	return false, nil
}

// maxStoreName is the longest store name that package persist accepts.
const maxStoreName = 128

// chooseStoreName fixes the name of a map's store until the app ends.
func (n *storeNames) chooseStoreName(ctx context.Context, name string) error {
	stored, err := n.findStoreName(ctx, name)
	if err == nil {
		n.chosenNames.LoadOrStore(name, stored)
	}
	return err
}

// takenByOtherApp reports whether an owner note says that a store belongs to another app.
func (n *storeNames) takenByOtherApp(ctx context.Context, stored string) bool {
	name, _ := n.mapOfStore(stored)
	own, err := n.findStoreName(ctx, name)
	return err == nil && own != stored
}

// noteNamesOtherApp reports whether a store's owner note has the name of another app. Unlike takenByOtherApp, it does not check the note
// against the register, so it also works while registers are unconfirmed.
func (n *storeNames) noteNamesOtherApp(ctx context.Context, stored string) bool {
	_, owner, err := n.findStore(ctx, stored)
	return err == nil && validName(owner) && owner != n.app.cfg.Name
}

// findStore looks for a store in files, and then in the database. The owner is empty if there is no note.
func (n *storeNames) findStore(ctx context.Context, stored string) (there bool, owner string, err error) {
	if there, err = persist.Exists(persist.Dir(n.app.dataDir), stored); err != nil {
		return false, "", err
	}
	if there {
		owner, err = n.readOwnerFile(stored)
		return true, owner, err
	}
	table := n.app.maps.database()
	if table == nil {
		return false, "", nil
	}
	if h, err := table.Head(ctx, stored, 0); err != nil || h.Version == 0 {
		return false, "", err
	}
	note, err := table.Head(ctx, stored+ownerSuffix, 0)
	return true, string(note.Sealed), err
}

func (n *storeNames) readOwnerFile(stored string) (string, error) {
	raw, err := durable.ReadStart(filepath.Join(n.app.dataDir, stored+ownerSuffix), maxStoreName)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(raw)), err
}

// writeOwnerNote writes the owner note of an opened store. A store with a spare name needs a note too, because its name could also be a map
// of the other app. Only other apps need the note, so a failure is only a warning.
func (n *storeNames) writeOwnerNote(ctx context.Context, name string, shared bool) {
	a := n.app
	stored := n.storeOf(name)
	if !strings.Contains(stored, "-") {
		return
	}
	var err error
	if shared {
		var note persist.Head
		if note, err = a.maps.database().Head(ctx, stored+ownerSuffix, 0); err == nil && string(note.Sealed) != a.cfg.Name {
			err = a.maps.database().Commit(ctx, stored+ownerSuffix, &persist.Commit{Head: persist.Head{Version: note.Version + 1, Sealed: []byte(a.cfg.Name)}})
		}
	} else if owner, _ := n.readOwnerFile(stored); owner != a.cfg.Name {
		err = durable.Replace(filepath.Join(a.dataDir, stored+ownerSuffix), []byte(a.cfg.Name+"\n"), 0o600)
	}
	if err != nil && !errors.Is(err, persist.ErrConflict) { // another instance was first
		a.Log.Warn("the app's name could not be recorded next to a store", "store", stored, "error", err)
	}
}

// registerOfStore returns the name of a store's register, which is also the name of its key.
func (n *storeNames) registerOfStore(stored string) string {
	name, _ := n.mapOfStore(stored)
	return n.registerOfMap(name)
}

// isForeignStore reports whether a store is known to belong to another app. The app "shop" may share its directory or database with
// "shop-admin". A store also counts as foreign if its register was never written, because this app writes the register of each of its maps.
// But a recovery can lose a register, so a store with this app's owner note is never foreign.
func (n *storeNames) isForeignStore(ctx context.Context, stored string) bool {
	if n.takenByOtherApp(ctx, stored) {
		return true
	}
	if _, owner, err := n.findStore(ctx, stored); err != nil || owner == n.app.cfg.Name {
		return false
	}
	name, _ := n.mapOfStore(stored)
	made, err := n.clusterKnowsMap(ctx, name)
	return !n.app.cfg.NoFreshnessUnsafe && err == nil && !made
}
