package backup

import (
	"archive/zip"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/api"
)

// Table describes which stores of a database go into a backup.
type Table struct {
	persist.TableCopy
	// RegisterOf returns the name of a store's own rollback register.
	RegisterOf func(store string) string
	// Foreign, if set, reports whether a store that could not be copied belongs to another app or build. Such a store
	// is listed in Database.Others instead of being reported as left out.
	Foreign func(persist.CopiedStore) bool
}

// Table makes a point-in-time copy of the stores of a database, and returns the result for each store. A store that
// cannot be copied is recorded as left out. A backup contains either one database or file-based stores, never both.
func (w *Writer) Table(ctx context.Context, t *Table) ([]persist.CopiedStore, error) {
	member, err := w.zip.CreateHeader(&zip.FileHeader{Name: databaseName, Method: zip.Store})
	if err != nil {
		return nil, err
	}
	sum := &hashingWriter{Writer: member, hash: sha256.New()}
	moment, stores, err := t.Copy(ctx, sum)
	if err != nil {
		return nil, err
	}
	d := &Database{Bytes: sum.bytes, SHA256: api.ID(sum.hash.Sum(nil))}
	if named, ok := t.Table.(interface{ Schema() string }); ok {
		d.Schema = named.Schema()
	}
	for _, s := range stores {
		switch {
		case s.Err != nil && t.Foreign != nil && t.Foreign(s):
			d.Others = append(d.Others, s.Name)
		case s.Err != nil:
			w.LeaveOut(s.Name, s.Err)
		default:
			if s.Registered > 0 { // a store without a rollback register is copied too, but has no state to accept
				w.Stores = append(w.Stores, Store{Name: s.Name, Register: t.RegisterOf(s.Name), Version: s.Registered, State: s.Digest})
			}
			d.Stores++
			w.Needs(s.KeyVersion)
		}
	}
	if d.Stores == 0 && len(w.Left) > 0 {
		return nil, fmt.Errorf("none of %d stores can be copied. %s: %s", len(w.Left), w.Left[0].Name, w.Left[0].Reason)
	}
	if d.Stores == 0 {
		return nil, fmt.Errorf("%s has no data in the database", w.What())
	}
	w.Moment = moment
	w.Database = d
	return stores, nil
}

// readRows passes the rows of the database copy to putBatch. It can verify them against the manifest only after the last
// batch, so the caller must discard all of them after an error.
func (b *Backup) readRows(ctx context.Context, putBatch func([]persist.StoreCommit) error) error {
	d := b.Database
	var putErr error // kept separately, so that it is not reported as damage to the backup
	checkAndPut := func(batch []persist.StoreCommit) error {
		for _, s := range batch {
			if !b.mayOwnStore(s.Store) {
				return fmt.Errorf("%w: %s is not a store of %s", persist.ErrCorrupt, s.Store, b.What())
			}
		}
		putErr = putBatch(batch)
		return putErr
	}
	err := b.readMember(ctx, databaseName, "the copy of the database", d.Bytes, d.SHA256, func(r io.Reader) error {
		stores, err := persist.RestoreRows(r, checkAndPut)
		if err != nil {
			return err
		}
		if stores != d.Stores {
			return fmt.Errorf("%w: it has %d stores, but the manifest lists %d", persist.ErrCorrupt, stores, d.Stores)
		}
		return nil
	})
	return cmp.Or(putErr, err)
}

// mayOwnStore reports whether a store with this name could belong to the backup's owner. Apps share a schema, and their
// stores' names begin with the app's name. Function hosts have a schema to themselves.
func (m *Manifest) mayOwnStore(store string) bool {
	if m.App == "" {
		return true
	}
	return store == m.App || strings.HasPrefix(store, m.App+"-") || store == manifestStoreName(m.App)
}

const keyMapInfix = "-key-records-"

// KeyMapName returns the name of the store that holds an app's key records: the app's name, keyMapInfix, and 27 bytes
// of the name's hash in hexadecimal. The part after the app's name is longer than the name of an app's map may be, so
// earlier releases ignore the store.
func KeyMapName(app string) string {
	name := fmt.Sprintf("%s%s%.27x", app, keyMapInfix, sha256.Sum256([]byte(app)))
	return fmt.Sprintf("%.128s", name) // the limit for a store's name
}

// Filler is a database into which the stores of a backup can be restored atomically. See postgres.Table.Fill.
type Filler interface {
	Fill(ctx context.Context, conflicts func(store string) bool, read func(put func([]persist.StoreCommit) error) error) error
}

// Fill restores a database backup. It returns persist.ErrExists if the database already has stores of the backup's owner.
//
// Processes that start on the restored database wait until the signers of the rollback registers have accepted the backup;
// see AwaitTable. Those processes show fileName, the name of the backup's file, in the command that accepts it.
func (b *Backup) Fill(ctx context.Context, to Filler, fileName string) error {
	if b.Database == nil {
		return errors.New("this is a backup of files, which must be restored into a directory")
	}
	manifest, err := b.asCommit(filepath.Base(fileName))
	if err != nil {
		return err
	}
	others := slices.Sorted(slices.Values(b.Database.Others))
	conflicts := func(store string) bool { return b.conflictsWith(store, others) }
	return to.Fill(ctx, conflicts, func(put func([]persist.StoreCommit) error) error {
		if err := b.readRows(ctx, put); err != nil {
			return err
		}
		return put([]persist.StoreCommit{{Store: manifestStoreName(b.App), Commit: manifest}})
	})
}

// conflictsWith reports whether a store that already exists in the database belongs to the backup's owner, and therefore
// prevents a restore. A matching name is not enough, because the app "shop" can be restored next to "shop-admin".
// sortedOthers is Database.Others in sorted order.
func (m *Manifest) conflictsWith(store string, sortedOthers []string) bool {
	if !m.mayOwnStore(store) {
		return false
	}
	if strings.Contains(store, ".") && store != manifestStoreName(m.App) { // the restored manifest of another app
		return false
	}
	// The name of a key map identifies its app exactly. If store is a key map, app is the name of that app.
	app := store[:max(strings.LastIndex(store, keyMapInfix), 0)]
	if m.App != "" && store == KeyMapName(app) {
		return app == m.App
	}
	_, foreign := slices.BinarySearch(sortedOthers, store)
	return !foreign
}

// A restore writes the manifest into the database as one more store, so that every host finds it. That store is not
// encrypted. Its pages hold the manifest's JSON in pieces. Its head holds the number of pages (4 bytes), followed by
// the name of the backup's file.
const (
	manifestPageSize    = 1 << 20  // bytes
	placeholderFileName = "BACKUP" // shown instead of a file name that does not match safeFileName
)

// manifestStoreName returns the name of the store that holds a restored manifest: the app's name and a dot, if there is
// an app, and then ListName. It always contains a dot, which the name of an ordinary store cannot.
func manifestStoreName(app string) string { return strings.TrimPrefix(app+"."+ListName, ".") }

// safeFileName matches the file names that are safe to include in a shell command which an operator will copy.
var safeFileName = lazyregexp.New(`^[A-Za-z0-9_][A-Za-z0-9_.:+-]{0,127}$`)

func manifestPageID(n int) (id persist.PageID) {
	binary.BigEndian.PutUint32(id[:], uint32(n))
	return id
}

// asCommit returns the head and the pages of the store that holds the manifest in a restored database.
func (m *Manifest) asCommit(file string) (*persist.Commit, error) {
	const noSeparator = ""
	size, err := m.encodedSize(noSeparator)
	if err != nil {
		return nil, err
	}
	raw := bytes.NewBuffer(make([]byte, 0, size))
	if err := m.encode(raw, noSeparator); err != nil {
		return nil, err
	}
	c := new(persist.Commit)
	for piece := range slices.Chunk(raw.Bytes(), manifestPageSize) {
		c.Pages = append(c.Pages, persist.Page{ID: manifestPageID(len(c.Pages)), Data: piece})
	}
	pageCount := binary.BigEndian.AppendUint32(nil, uint32(len(c.Pages)))
	c.Head = persist.Head{Version: 1, Sealed: append(pageCount, file...)}
	return c, nil
}

// readRestoredManifest reads the manifest that a restore has left in the named store, and the backup's file name for use in
// messages. It returns a nil manifest if there is none.
func readRestoredManifest(ctx context.Context, table persist.Table, name string) (m *Manifest, file string, err error) {
	h, err := table.Head(ctx, name, 0)
	if err != nil || h.Version == 0 {
		return nil, "", err
	}
	const pageCountSize = 4 // bytes at the start of the head
	if len(h.Sealed) < pageCountSize || binary.BigEndian.Uint32(h.Sealed) > MaxManifest/manifestPageSize {
		return nil, "", fmt.Errorf("%w: its manifest", ErrDamaged)
	}
	file = string(h.Sealed[pageCountSize:])
	if !safeFileName.MatchString(file) {
		file = placeholderFileName
	}
	var raw []byte
	for n := range int(binary.BigEndian.Uint32(h.Sealed)) {
		pages, err := table.Pages(ctx, name, []persist.PageID{manifestPageID(n)})
		if err != nil {
			return nil, "", err
		}
		if len(pages) != 1 || pages[0] == nil {
			// Another host has just removed the manifest. Continuing is safe, because opening a store checks its register.
			return nil, "", nil
		}
		page := pages[0]
		raw = append(raw, page[:min(len(page), manifestPageSize)]...)
	}
	m, err = ParseManifest(raw)
	return m, file, err
}

// readOwnManifest is like readRestoredManifest, but also checks that the backup belongs to this process.
func (h *Home) readOwnManifest(ctx context.Context, table persist.Table, name string) (m *Manifest, file string, err error) {
	m, file, err = readRestoredManifest(ctx, table, name)
	if err != nil || m == nil {
		return nil, "", err
	}
	return m, file, h.checkBelongsHere(m)
}

// AwaitTable is like Await for a database. Any number of processes may wait on the same database.
func AwaitTable(ctx context.Context, table persist.Table, h *Home, onWait func(error)) error {
	name := manifestStoreName(h.App)
	m, file, err := h.readOwnManifest(ctx, table, name)
	if errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w: restore it again, into a new database", err)
	}
	if err != nil {
		return fmt.Errorf("looking for a restored backup in the database: %w", err)
	}
	if m == nil {
		return nil
	}

	pending := m.Stores
	err = poll(ctx, onWait, func() error {
		unaccepted, err := h.unacceptedStores(ctx, m, pending)
		if err != nil {
			return err
		}
		unaccepted, err = unchangedSinceRestore(ctx, table, unaccepted)
		if err != nil {
			return err
		}
		if len(unaccepted) == 0 {
			return nil
		}
		pending = unaccepted
		return fmt.Errorf("%w. If no newer data exists, stop all processes that use the old database. Then accept the backup with one signed statement: %s",
			ErrNotAccepted, m.AcceptCommand(file))
	})
	if err != nil {
		return err
	}
	return table.Remove(ctx, name)
}

// unchangedSinceRestore returns those of the stores that still have the state from the backup. A store with another
// state has been accepted already: a faster process has written to it since, which is why its register differs from the
// backup. Asking the signers to accept the backup again would lose those writes.
func unchangedSinceRestore(ctx context.Context, table persist.Table, stores []Store) (unchanged []Store, err error) {
	for _, s := range stores {
		h, err := table.Head(ctx, s.Name, 0)
		if err != nil {
			return nil, err
		}
		if api.ID(h.State()) == s.State {
			unchanged = append(unchanged, s)
		}
	}
	return unchanged, nil
}
