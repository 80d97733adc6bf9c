package backup

import (
	"archive/zip"
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

const (
	manifestName = "backup.json"
	storePrefix  = "stores/"
	databaseName = "database"
)

// Writer writes a backup.
type Writer struct {
	Manifest
	zip       *zip.Writer
	oldestKey uint64 // that a store needs; 0 before the first
}

// NewWriter returns a Writer. The manifest says whose backup it is.
func NewWriter(to io.Writer, m Manifest) *Writer { return &Writer{Manifest: m, zip: zip.NewWriter(to)} }

// Fits refuses more stores in files than a manifest lists. Ask before the first one is copied.
func (w *Writer) Fits(stores int) error {
	if stores > MaxStores {
		return fmt.Errorf("a backup can hold at most %d file-based stores, but there are %d: migrate them into a database", MaxStores, stores)
	}
	return nil
}

// Store copies a store as it was at a moment. The register has a name, unless the store has none. A store that cannot be copied is left out, and
// the others go on.
func (w *Writer) Store(ctx context.Context, mo *persist.Moment, files persist.Files, name, register string) (copied bool, err error) {
	member, err := w.zip.CreateHeader(&zip.FileHeader{Name: storePrefix + name, Method: zip.Store})
	if err != nil {
		return false, err
	}
	sum := &measured{Writer: member, hash: sha256.New()}
	state, err := mo.Copy(ctx, files, name, sum)
	if err := cmp.Or(sum.err, ctx.Err()); err != nil {
		return false, err
	}
	if err != nil {
		w.LeaveOut(name, err)
		return false, nil
	}
	if state.Registered == 0 {
		register = ""
	}
	w.Needs(state.KeyVersion)
	w.Stores = append(w.Stores, Store{Name: name, Register: register, Version: state.Registered, State: state.Digest, Bytes: sum.bytes, SHA256: api.ID(sum.hash.Sum(nil))})
	return true, nil
}

// Needs notes a version of the keys that the backup needs. A store that was opened with one fixed key says 0.
func (w *Writer) Needs(version uint64) {
	version = max(version, 1)
	w.oldestKey = min(cmp.Or(w.oldestKey, version), version)
}

// LeaveOut notes why a store is not in the backup.
func (w *Writer) LeaveOut(name string, why error) {
	reason := strings.ToValidUTF8(why.Error(), "?") // other bytes do not come back from JSON as they were signed
	w.Left = append(w.Left, Left{name, strings.Join(strings.Fields(reason), " ")})
}

// measured counts and hashes what is written.
type measured struct {
	io.Writer
	hash interface {
		io.Writer
		Sum([]byte) []byte
	}
	bytes int64
	err   error // of the Writer
}

func (m *measured) Write(p []byte) (int, error) {
	_, _ = m.hash.Write(p)
	m.bytes += int64(len(p))
	n, err := m.Writer.Write(p)
	m.err = cmp.Or(m.err, err)
	return n, err
}

// Close signs the manifest with a version of its key, and ends the backup.
func (w *Writer) Close(key ed25519.PrivateKey, version uint64) error {
	if w.Needs(version); version > 1 {
		w.Keys = &KeyVersions{Oldest: w.oldestKey, Signer: version}
	}
	if err := w.Sign(key); err != nil {
		return err
	}
	return w.end()
}

// end writes the manifest.
func (w *Writer) end() error {
	size, err := w.size("\n")
	if err != nil {
		return err
	}
	if size > MaxManifest {
		return fmt.Errorf("the manifest has %d bytes, the limit is %d", size, MaxManifest)
	}
	last, err := w.zip.CreateHeader(&zip.FileHeader{Name: manifestName, Method: zip.Store})
	if err == nil {
		err = w.Encode(last)
	}
	return errors.Join(err, w.zip.Close())
}

// Backup is a backup that is read.
type Backup struct {
	*Manifest
	file    *os.File
	members map[nameKey]member
	stores  int   // in the list
	bytes   int64 // of these
}

var errPipe = errors.New("a backup cannot be read from a pipe, because its manifest is at the end: save it to a file first")

// Open is Scan and Load.
func Open(name string) (*Backup, error) {
	b, err := Scan(name)
	if err != nil {
		return nil, err
	}
	if err := b.Load(); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), b.Close())
	}
	return b, nil
}

// Scan checks the manifest of a backup, and leaves its stores and files on the disk. Only a hash and a place stay in memory for each store.
// Close the backup when done.
func Scan(name string) (*Backup, error) {
	f, err := os.Open(name)
	if name == "-" && err != nil {
		return nil, errPipe
	}
	if err != nil {
		return nil, err
	}
	b, err := open(f)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
	}
	return b, nil
}

func open(f *os.File) (*Backup, error) {
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if info.IsDir() {
		return nil, fmt.Errorf("%w. This is a directory: if it is a copy of the data directory, copy it back directly", ErrNone)
	}
	if info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0 {
		return nil, errPipe
	}
	begin := make([]byte, 4)
	if _, err := f.ReadAt(begin, 0); err != nil || string(begin) != "PK\x03\x04" {
		return nil, ErrNone
	}
	whole := io.NewSectionReader(f, 0, info.Size())
	b := &Backup{file: f, members: map[nameKey]member{}}
	err = eachMember(whole, func(name string, m member) error {
		if _, twice := b.members[keyOf(name)]; twice {
			return foreignMember(name)
		}
		b.members[keyOf(name)] = m
		return nil
	})
	if err != nil {
		return nil, err
	}
	if err := b.readHead(); err != nil {
		return nil, err
	}
	listed, err := b.eachEntry(func(s *Store) error { b.stores, b.bytes = b.stores+1, b.bytes+s.Bytes; return nil }, nil)
	if err != nil {
		return nil, err
	}
	for _, l := range b.Left { // a part of it may be there
		listed.isStore[keyOf(l.Name)] = true
	}
	err = eachMember(whole, func(name string, _ member) error {
		store, ok := strings.CutPrefix(name, storePrefix)
		if name == manifestName || (b.Database != nil && name == databaseName) || (b.Database == nil && ok && listed.isStore[keyOf(store)]) {
			return nil
		}
		return fmt.Errorf("%w: its manifest does not list %.100q, so it was assembled from several backups", ErrDamaged, name)
	})
	if err == nil && b.Database != nil { // that list is short, and a restore writes it in one transaction
		err = b.Load()
	}
	return b, err
}

// readHead reads the manifest without its stores and files.
func (b *Backup) readHead() error {
	list, ok := b.members[keyOf(manifestName)]
	if !ok {
		return ErrNone
	}
	if list.size > MaxManifest {
		return unreadableList(errors.New("it is too large"))
	}
	r, err := b.openList()
	if err != nil {
		return err
	}
	head, err := splitList(r, func(string, []byte) error { return nil })
	if err == nil {
		b.Manifest, err = ParseManifest(head)
	}
	return err
}

// ReadManifest reads the manifest of a backup, which may be in a file of its own.
func ReadManifest(name string) (*Manifest, error) {
	b, err := Open(name)
	if err == nil {
		return b.Manifest, b.Close()
	}
	if !errors.Is(err, ErrNone) && !errors.Is(err, errPipe) { // the list alone may come from a pipe
		return nil, err
	}
	if info, serr := os.Stat(name); serr == nil && info.Size() > MaxManifest {
		return nil, err
	}
	raw, rerr := durable.Read(name, MaxManifest)
	if rerr != nil {
		return nil, rerr
	}
	if m, perr := ParseManifest(raw); perr == nil {
		return m, nil
	}
	return nil, err
}

// Close closes the file.
func (b *Backup) Close() error { return b.file.Close() }

// Check reads all stores, and compares them with the manifest.
func (b *Backup) Check(ctx context.Context) error {
	if b.Database != nil {
		return b.rows(ctx, func([]persist.StoreCommit) error { return nil })
	}
	_, err := b.eachEntry(func(s *Store) error { return b.store(ctx, s, func(io.Reader) error { return nil }) }, nil)
	return err
}

// store gives the content of a store to use, and fails if it is not what the manifest says.
func (b *Backup) store(ctx context.Context, s *Store, use func(io.Reader) error) error {
	return b.member(ctx, storePrefix+s.Name, "store "+s.Name, s.Bytes, s.SHA256, use)
}

// member is store for any member. What names it for people.
func (b *Backup) member(ctx context.Context, name, what string, bytes int64, hash api.ID, use func(io.Reader) error) error {
	damaged := func(why error) error { return fmt.Errorf("%w: %s: %w", ErrDamaged, what, why) }
	m, ok := b.members[keyOf(name)]
	if !ok {
		return damaged(errors.New("it is missing"))
	}
	r, err := m.open(b.file)
	if err != nil {
		return damaged(err)
	}
	sum := &measured{Writer: until{ctx}, hash: sha256.New()}
	from := io.TeeReader(r, sum)
	err = use(from)
	if err == nil {
		_, err = io.Copy(io.Discard, from)
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, zip.ErrChecksum) || errors.Is(err, persist.ErrCorrupt) || errors.Is(err, io.ErrUnexpectedEOF):
		return damaged(err)
	case err != nil:
		return err
	case sum.bytes != bytes || api.ID(sum.hash.Sum(nil)) != hash:
		return damaged(errors.New("it does not match the manifest, so the backup was assembled from several backups"))
	}
	return nil
}

// until takes everything until its context ends.
type until struct{ context.Context }

func (u until) Write(p []byte) (int, error) { return len(p), u.Err() }

// Restore puts all files into a directory, which has to be empty or new.
func (b *Backup) Restore(ctx context.Context, dir string) error {
	if b.Database != nil {
		return errors.New("this is a database backup, which must be restored into a database")
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	files := persist.Dir(dir)
	_, err := b.eachEntry(func(s *Store) error {
		return b.store(ctx, s, func(r io.Reader) error { return persist.Restore(files, s.Name, r) })
	}, func(f *File) error {
		return durable.Create(dir+string(os.PathSeparator)+f.Name, f.Content, 0o600)
	})
	return err
}
