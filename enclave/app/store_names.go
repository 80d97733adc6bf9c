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
	"github.com/claviger/claviger/internal/register"
	"github.com/claviger/claviger/internal/workload/holder"
)

// The store of a map is called APP-MAP. Names of apps may contain a dash, too. So the map "orders" of "shop" and the app "shop-orders" would
// get the same store name if they share a directory or a database. The first app keeps the name, and writes its own name into an owner note
// beside the store. The other app reads that note, and uses a fallback name, which ends with a hash of its own name.
//
// The host can forge a note. So a note never changes the store name of a map whose rollback register in the cluster was already used.
// The names of keys and registers are never ambiguous.

// ownerSuffix is the suffix of an owner note's name, in files and in a database. No store has a dot in its name.
const ownerSuffix = ".owner"

// storeNames chooses the name of each map's store, and recognizes the stores of other apps.
type storeNames struct {
	app         *App
	chosenNames sync.Map // map name → store name
	indexed     sync.Map // the names of the maps that App.Map need not record in the index again
}

// plainName returns the normal name of a map's store. It is used unless another app has taken it.
func (n *storeNames) plainName(mapName string) string {
	if mapName == "" {
		return n.app.cfg.Name
	}
	return n.app.cfg.Name + "-" + mapName
}

// fallbackSuffix returns the suffix of this app's fallback names.
func (n *storeNames) fallbackSuffix() string {
	sum := sha256.Sum256([]byte(n.app.cfg.Name))
	return fmt.Sprintf("-%x", sum[:8])
}

// storeOf returns the name of a map's store, in files and in a database. The name is final after chooseStoreName.
func (n *storeNames) storeOf(mapName string) string {
	if storeName, chosen := n.chosenNames.Load(mapName); chosen {
		return storeName.(string)
	}
	return n.plainName(mapName)
}

// mapOfStore returns the map that a store may belong to. It looks only at the store's name.
func (n *storeNames) mapOfStore(storeName string) (mapName string, ok bool) {
	if storeName == n.app.cfg.Name {
		return "", true
	}
	if storeName == backup.KeyMapName(n.app.cfg.Name) {
		return "", false
	}
	mapName, ok = strings.CutPrefix(storeName, n.app.cfg.Name+"-")
	mapName, isFallback := strings.CutSuffix(mapName, n.fallbackSuffix())
	isOwnMapFallback := isFallback && mapName == ownMapName
	return mapName, ok && (holder.ValidName(mapName) || isOwnMapFallback)
}

// registerOfMap returns the name of a map's register, which is also the name of its key.
func (n *storeNames) registerOfMap(mapName string) string {
	return n.app.cfg.Name + "/store/" + mapName
}

// findStoreName returns the name that a map's store has, or would get now.
func (n *storeNames) findStoreName(ctx context.Context, mapName string) (string, error) {
	plain := n.plainName(mapName)
	_, chosen := n.chosenNames.Load(mapName)
	if chosen || !strings.Contains(plain, "-") { // a name without a dash cannot collide
		return n.storeOf(mapName), nil
	}
	fallback := n.app.cfg.Name + "-" + mapName + n.fallbackSuffix()
	if len(fallback) > maxStoreName {
		return plain, nil // the fallback name would be too long to use
	}
	if exists, _, err := n.findStore(ctx, fallback); err != nil || exists {
		return fallback, err
	}

	_, owner, err := n.findStore(ctx, plain)
	if err != nil {
		return plain, err
	}
	// A note counts only if it names another app that could have a store with this name.
	namesOtherApp := holder.ValidName(owner) && owner != n.app.cfg.Name
	couldOwnStore := plain == owner || strings.HasPrefix(plain, owner+"-")
	if !namesOtherApp || !couldOwnStore {
		return plain, nil
	}
	// The note may be forged, so ignore it if this app has already used the map.
	if known, err := n.clusterKnowsMap(ctx, mapName); err != nil || known {
		return plain, err
	}
	return fallback, nil
}

// clusterKnowsMap reports whether the register of a map was ever written, under the policy or under the build's own constraint.
func (n *storeNames) clusterKnowsMap(ctx context.Context, mapName string) (bool, error) {
	a := n.app
	if a.cfg.NoFreshnessUnsafe {
		return false, nil
	}
	for _, constraint := range slices.Compact([]string{a.Policy, a.buildConstraint}) {
		r, err := a.Cluster.Register(constraint, n.registerOfMap(mapName))
		if err != nil {
			return false, err
		}
		if version, _, err := r.Read(register.AsReader(ctx)); err != nil || version > 0 {
			return version > 0, err
		}
	}
	return false, nil
}

// maxStoreName is the longest store name that package persist accepts.
const maxStoreName = 128

// chooseStoreName fixes the name of a map's store until the app ends.
func (n *storeNames) chooseStoreName(ctx context.Context, mapName string) error {
	storeName, err := n.findStoreName(ctx, mapName)
	if err != nil {
		return err
	}
	n.chosenNames.LoadOrStore(mapName, storeName)
	return nil
}

// takenByOtherApp reports whether an owner note says that a store belongs to another app.
func (n *storeNames) takenByOtherApp(ctx context.Context, storeName string) bool {
	mapName, _ := n.mapOfStore(storeName)
	ownStoreName, err := n.findStoreName(ctx, mapName)
	return err == nil && ownStoreName != storeName
}

// findStore looks for a store in files, and then in the database. The owner is empty if there is no note.
func (n *storeNames) findStore(ctx context.Context, storeName string) (exists bool, owner string, err error) {
	exists, err = persist.Exists(persist.Dir(n.app.dataDir), storeName)
	if err != nil {
		return false, "", err
	}
	if exists {
		owner, err = n.readOwnerFile(storeName)
		return true, owner, err
	}
	table := n.app.maps.database()
	if table == nil {
		return false, "", nil
	}
	const newestVersion = 0
	if h, err := table.Head(ctx, storeName, newestVersion); err != nil || h.Version == 0 {
		return false, "", err
	}
	note, err := table.Head(ctx, storeName+ownerSuffix, newestVersion) // see writeNoteInDatabase
	return true, string(note.Sealed), err
}

func (n *storeNames) readOwnerFile(storeName string) (string, error) {
	raw, err := durable.ReadStart(filepath.Join(n.app.dataDir, storeName+ownerSuffix), maxStoreName)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return strings.TrimSpace(string(raw)), err
}

// writeOwnerNote writes the owner note of an opened store. A store with a fallback name needs a note too, because its name could also be a map
// of the other app. Only other apps need the note, so a failure is only a warning.
func (n *storeNames) writeOwnerNote(ctx context.Context, mapName string, inDatabase bool) {
	a := n.app
	storeName := n.storeOf(mapName)
	if !strings.Contains(storeName, "-") {
		return
	}
	var err error
	if inDatabase {
		err = n.writeNoteInDatabase(ctx, storeName)
	} else if owner, _ := n.readOwnerFile(storeName); owner != a.cfg.Name {
		err = durable.Replace(filepath.Join(a.dataDir, storeName+ownerSuffix), []byte(a.cfg.Name+"\n"), 0o600)
	}
	// A conflict means that another instance has written the note first.
	if err != nil && !errors.Is(err, persist.ErrConflict) {
		a.Log.Warn("the app's name could not be recorded next to a store", "store", storeName, "error", err)
	}
}

// writeNoteInDatabase writes an owner note into the database. There, a note has the form of a store. The field Sealed of its head
// contains the app's name, in plain text.
func (n *storeNames) writeNoteInDatabase(ctx context.Context, storeName string) error {
	a := n.app
	const newestVersion = 0
	note, err := a.maps.database().Head(ctx, storeName+ownerSuffix, newestVersion)
	if err != nil {
		return err
	}
	if string(note.Sealed) == a.cfg.Name {
		return nil
	}
	head := persist.Head{Version: note.Version + 1, Sealed: []byte(a.cfg.Name)}
	return a.maps.database().Commit(ctx, storeName+ownerSuffix, &persist.Commit{Head: head})
}

// registerOfStore returns the name of a store's register, which is also the name of its key.
func (n *storeNames) registerOfStore(storeName string) string {
	mapName, _ := n.mapOfStore(storeName)
	return n.registerOfMap(mapName)
}

// isForeignStore reports whether a store is known to belong to another app. The app "shop" may share its directory or database with
// "shop-admin". A store also counts as foreign if its register was never written, because this app writes the register of each of its maps.
// But a recovery can lose a register, so a store with this app's owner note is never foreign.
func (n *storeNames) isForeignStore(ctx context.Context, storeName string) bool {
	if n.takenByOtherApp(ctx, storeName) {
		return true
	}
	if _, owner, err := n.findStore(ctx, storeName); err != nil || owner == n.app.cfg.Name {
		return false
	}
	if n.app.cfg.NoFreshnessUnsafe {
		return false // without registers, the cluster knows no map, so an unknown map proves nothing
	}
	mapName, _ := n.mapOfStore(storeName)
	known, err := n.clusterKnowsMap(ctx, mapName)
	return err == nil && !known
}
