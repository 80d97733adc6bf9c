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
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/kds/api"
)

// Table says which stores of a database go into a backup.
type Table struct {
	persist.TableCopy
	// RegisterOf names the register that a store has of its own.
	RegisterOf func(store string) string
	// Foreign, if it is set, reports whether a store that was not copied belongs to somebody else. Then it does not count as left out.
	Foreign func(persist.CopiedStore) bool
}

// Table copies the stores of a database as they are at one moment, and returns what has become of each. A store that cannot be copied is left out.
// A backup has one database, and no stores in files beside it.
func (w *Writer) Table(ctx context.Context, t *Table) ([]persist.CopiedStore, error) {
	member, err := w.zip.CreateHeader(&zip.FileHeader{Name: databaseName, Method: zip.Store})
	if err != nil {
		return nil, err
	}
	sum := &measured{Writer: member, hash: sha256.New()}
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
		case s.Registered > 0:
			w.Stores = append(w.Stores, Store{Name: s.Name, Register: t.RegisterOf(s.Name), Version: s.Registered, State: s.Digest})
			fallthrough
		default:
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
	w.Moment, w.Database = moment, d
	return stores, nil
}

// rows gives the rows of the database to put, and fails at the end if they are not what the manifest says.
func (b *Backup) rows(ctx context.Context, put func([]persist.StoreCommit) error) error {
	d := b.Database
	var refused error // by put, which says nothing about the backup
	err := b.member(ctx, databaseName, "the copy of the database", d.Bytes, d.SHA256, func(r io.Reader) error {
		stores, err := persist.RestoreRows(r, func(part []persist.StoreCommit) error {
			if i := slices.IndexFunc(part, func(s persist.StoreCommit) bool { return !b.mayHave(s.Store) }); i >= 0 {
				return fmt.Errorf("%w: %s is not a store of %s", persist.ErrCorrupt, part[i].Store, b.What())
			}
			refused = put(part)
			return refused
		})
		if err == nil && stores != d.Stores {
			err = fmt.Errorf("%w: it has %d stores, but the manifest lists %d", persist.ErrCorrupt, stores, d.Stores)
		}
		return err
	})
	return cmp.Or(refused, err)
}

// mayHave reports whether a store in the same schema can be one of the backup's owner. Apps share a schema, and function hosts have their own.
func (m *Manifest) mayHave(store string) bool {
	return m.App == "" || store == m.App || strings.HasPrefix(store, m.App+"-") || store == listIn(m.App)
}

const keyMapInfix = "-key-records-"

// KeyMapName returns the name of the store with an app's key records. The part after the app's name is too long for a map, so earlier
// releases ignore the store.
func KeyMapName(app string) string {
	return fmt.Sprintf("%.128s", fmt.Sprintf("%s%s%.27x", app, keyMapInfix, sha256.Sum256([]byte(app))))
}

// Filler is a database that takes the stores of a backup, all or none, as postgres.Table does.
type Filler interface {
	Fill(ctx context.Context, inTheWay func(store string) bool, read func(put func([]persist.StoreCommit) error) error) error
}

// Fill puts the backup of a database into one that has no stores of its owner; otherwise the error is persist.ErrExists. Processes that start
// there wait for people: see AwaitTable. They name the backup as file.
func (b *Backup) Fill(ctx context.Context, to Filler, file string) error {
	if b.Database == nil {
		return errors.New("this is a backup of files, which must be restored into a directory")
	}
	list, err := b.list(filepath.Base(file))
	if err != nil {
		return err
	}
	others := slices.Sorted(slices.Values(b.Database.Others))
	inTheWay := func(store string) bool { // the app "shop" is restored beside "shop-admin"
		_, other := slices.BinarySearch(others, store)
		if app := store[:max(strings.LastIndex(store, keyMapInfix), 0)]; b.App != "" && store == KeyMapName(app) {
			other = app != b.App
		}
		return b.mayHave(store) && !other && (store == listIn(b.App) || !strings.Contains(store, "."))
	}
	return to.Fill(ctx, inTheWay, func(put func([]persist.StoreCommit) error) error {
		if err := b.rows(ctx, put); err != nil {
			return err
		}
		return put([]persist.StoreCommit{{Store: listIn(b.App), Commit: list}})
	})
}

// A restored database has the manifest as rows of one more store, so that every host finds it. The head has the number of pages and the name of the
// backup's file. The pages are the pieces of the manifest, in the clear.
const (
	listPiece = 1 << 20 // bytes
	anyFile   = "BACKUP"
)

// listIn names that store. No store with data has a dot in its name.
func listIn(app string) string { return strings.TrimPrefix(app+"."+ListName, ".") }

// plainFile is a name that can go into a command which people copy.
var plainFile = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.:+-]{0,127}$`)

func listPage(n int) (id persist.PageID) {
	binary.BigEndian.PutUint32(id[:], uint32(n))
	return id
}

func (m *Manifest) list(file string) (*persist.Commit, error) {
	size, err := m.size("")
	if err != nil {
		return nil, err
	}
	raw := bytes.NewBuffer(make([]byte, 0, size))
	if err := m.encode(raw, ""); err != nil {
		return nil, err
	}
	c := new(persist.Commit)
	for piece := range slices.Chunk(raw.Bytes(), listPiece) {
		c.Pages = append(c.Pages, persist.Page{ID: listPage(len(c.Pages)), Data: piece})
	}
	c.Head = persist.Head{Version: 1, Sealed: append(binary.BigEndian.AppendUint32(nil, uint32(len(c.Pages))), file...)}
	return c, nil
}

// readList returns the manifest of the backup that was restored into a database, nil if there is none, and what to call its file.
func readList(ctx context.Context, table persist.Table, name string) (m *Manifest, file string, err error) {
	h, err := table.Head(ctx, name, 0)
	if err != nil || h.Version == 0 {
		return nil, "", err
	}
	if len(h.Sealed) < 4 || binary.BigEndian.Uint32(h.Sealed) > MaxManifest/listPiece {
		return nil, "", fmt.Errorf("%w: its manifest", ErrDamaged)
	}
	if file = string(h.Sealed[4:]); !plainFile.MatchString(file) {
		file = anyFile
	}
	var raw []byte
	for n := range int(binary.BigEndian.Uint32(h.Sealed)) {
		pages, err := table.Pages(ctx, name, []persist.PageID{listPage(n)})
		if err != nil {
			return nil, "", err
		}
		if len(pages) != 1 || pages[0] == nil { // another host has just removed it. Opening the stores decides
			return nil, "", nil
		}
		raw = append(raw, pages[0][:min(len(pages[0]), listPiece)]...)
	}
	m, err = ParseManifest(raw)
	return m, file, err
}

// AwaitTable is Await for a database. Any number of processes may wait there.
func AwaitTable(ctx context.Context, table persist.Table, h *Home, waiting func(error)) error {
	name := listIn(h.App)
	m, file, err := readList(ctx, table, name)
	if err == nil && m == nil {
		return nil
	}
	if err == nil {
		err = h.takes(m)
	}
	if errors.Is(err, ErrDamaged) {
		err = fmt.Errorf("%w: restore it again, into a new database", err)
	}
	if err != nil {
		return fmt.Errorf("looking for a restored backup in the database: %w", err)
	}
	left := m.Stores
	err = poll(ctx, waiting, func() error {
		still, err := h.behind(ctx, m, left)
		if err == nil {
			still, err = untouched(ctx, table, still)
		}
		if err != nil || len(still) == 0 {
			return err
		}
		left = still
		return fmt.Errorf("%w. If no newer data exists, stop all processes that use the old database. Then accept the backup with one signed statement: %s",
			ErrNotAccepted, m.AcceptCommand(file))
	})
	if err != nil {
		return err
	}
	return table.Remove(ctx, name)
}

// untouched returns the stores that are still as they were restored. The register of any other has gone on because a process was faster than this
// one after people had accepted. To accept the backup once more would lose that work.
func untouched(ctx context.Context, table persist.Table, stores []Store) (left []Store, err error) {
	for _, s := range stores {
		h, err := table.Head(ctx, s.Name, 0)
		if err != nil {
			return nil, err
		}
		if api.ID(h.State()) == s.State {
			left = append(left, s)
		}
	}
	return left, nil
}
