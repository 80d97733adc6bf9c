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

// Writer writes a backup. Add the stores with Store or Table, and then call Close.
type Writer struct {
	Manifest
	to        io.Writer
	zip       *zip.Writer
	oldestKey uint64 // the oldest key version that the backup needs so far; 0 until Needs is called
}

// NewWriter returns a Writer. m identifies the backup's owner, and the Writer fills in its contents.
func NewWriter(to io.Writer, m Manifest) *Writer {
	return &Writer{Manifest: m, to: to, zip: zip.NewWriter(to)}
}

// Fits returns an error if a manifest cannot list that many file-based stores. Call it before copying the first store.
func (w *Writer) Fits(stores int) error {
	if stores > MaxStores {
		return fmt.Errorf("a backup can hold at most %d file-based stores, but there are %d: migrate them into a database", MaxStores, stores)
	}
	return nil
}

// Store copies a file-based store in the state that it has at the given moment. register is the name of the store's
// rollback register, and is ignored for a store that has none.
//
// If the store cannot be copied, Store records it as left out and returns false, and the backup can continue. An error
// means that the whole backup has failed.
func (w *Writer) Store(ctx context.Context, moment *persist.Moment, files persist.Files, name, register string) (copied bool, err error) {
	member, err := w.zip.CreateHeader(&zip.FileHeader{Name: storePrefix + name, Method: zip.Store})
	if err != nil {
		return false, err
	}
	sum := &hashingWriter{Writer: member, hash: sha256.New()}
	state, err := moment.Copy(ctx, files, name, sum)
	if err := cmp.Or(sum.err, ctx.Err()); err != nil { // these errors are not the store's fault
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
	w.Stores = append(w.Stores, Store{
		Name:     name,
		Register: register,
		Version:  state.Registered,
		State:    state.Digest,
		Bytes:    sum.bytes,
		SHA256:   api.ID(sum.hash.Sum(nil)),
	})
	return true, nil
}

// Needs records that the backup depends on a key version. Version 0, which a store with a fixed key reports, counts as 1.
func (w *Writer) Needs(version uint64) {
	version = max(version, 1)
	w.oldestKey = min(cmp.Or(w.oldestKey, version), version) // oldestKey is 0 at the first call, and must not win then
}

// LeaveOut records that a store is missing from the backup, and why.
func (w *Writer) LeaveOut(name string, why error) {
	// Invalid UTF-8 would not survive the round trip through JSON, and the signature would then not verify.
	reason := strings.ToValidUTF8(why.Error(), "?")
	oneLine := strings.Join(strings.Fields(reason), " ")
	w.Left = append(w.Left, Left{Name: name, Reason: oneLine})
}

// hashingWriter counts and hashes the bytes that it passes to its Writer.
type hashingWriter struct {
	io.Writer
	hash interface {
		io.Writer
		Sum([]byte) []byte
	}
	bytes int64
	err   error // the first error of the Writer
}

func (w *hashingWriter) Write(p []byte) (int, error) {
	_, _ = w.hash.Write(p)
	w.bytes += int64(len(p))
	n, err := w.Writer.Write(p)
	w.err = cmp.Or(w.err, err)
	return n, err
}

// Close signs the manifest with key, and finishes the backup. version is the key version of that signing key. If the backup is
// the response of a Door, Close adds the proof that the request has asked for.
func (w *Writer) Close(key ed25519.PrivateKey, version uint64) error {
	w.Needs(version)
	if version > 1 { // Keys stays nil while all keys have version 1
		w.Keys = &KeyVersions{Oldest: w.oldestKey, Signer: version}
	}
	if err := w.Sign(key); err != nil {
		return err
	}
	if err := w.writeManifest(); err != nil {
		return err
	}
	if response, ok := w.to.(*lazyResponse); ok {
		response.addProof(key, &w.Manifest)
	}
	return nil
}

// writeManifest writes the manifest as the last member, and closes the archive.
func (w *Writer) writeManifest() error {
	size, err := w.encodedSize("\n")
	if err != nil {
		return err
	}
	if size > MaxManifest {
		return fmt.Errorf("the manifest has %d bytes, the limit is %d", size, MaxManifest)
	}
	member, err := w.zip.CreateHeader(&zip.FileHeader{Name: manifestName, Method: zip.Store})
	if err != nil {
		return errors.Join(err, w.zip.Close())
	}
	return errors.Join(w.Encode(member), w.zip.Close())
}

// Backup is a backup file that is open for reading.
type Backup struct {
	*Manifest
	file    *os.File
	members map[nameKey]member
	stores  int   // number of stores in the manifest
	bytes   int64 // total size of those stores
}

var errPipe = errors.New("a backup cannot be read from a pipe, because its manifest is at the end: save it to a file first")

// Open opens a backup and loads its whole manifest. It is Scan followed by Load.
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

// Scan opens a backup and validates its manifest, but does not load the manifest's lists of stores and files. For each
// store, it keeps only a hash of the name and the position in the archive. The caller must close the Backup.
func Scan(name string) (*Backup, error) {
	f, err := os.Open(name)
	if name == "-" && err != nil { // "-" usually means standard input, unless a file has that name
		return nil, errPipe
	}
	if err != nil {
		return nil, err
	}
	b, err := scanFile(f)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", name, err), f.Close())
	}
	return b, nil
}

// scanFile implements Scan for an open file.
func scanFile(f *os.File) (*Backup, error) {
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
	magic := make([]byte, len(localHeaderSignature))
	if _, err := f.ReadAt(magic, 0); err != nil || string(magic) != localHeaderSignature {
		return nil, ErrNone
	}

	archive := io.NewSectionReader(f, 0, info.Size())
	b := &Backup{file: f, members: map[nameKey]member{}}
	if err := b.indexMembers(archive); err != nil {
		return nil, err
	}
	if err := b.readManifestHeader(); err != nil {
		return nil, err
	}
	countStore := func(s *Store) error {
		b.stores++
		b.bytes += s.Bytes
		return nil
	}
	listed, err := b.eachEntry(countStore, nil)
	if err != nil {
		return nil, err
	}
	if err := b.checkMembersListed(archive, listed.isStore); err != nil {
		return nil, err
	}

	// The manifest of a database backup is short, and a restore needs all of it to write it in one transaction.
	if b.Database != nil {
		if err := b.Load(); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// indexMembers fills b.members from the archive's directory. It rejects duplicate names.
func (b *Backup) indexMembers(archive *io.SectionReader) error {
	return eachMember(archive, func(name string, m member) error {
		if _, duplicate := b.members[keyOf(name)]; duplicate {
			return foreignMemberError(name)
		}
		b.members[keyOf(name)] = m
		return nil
	})
}

// checkMembersListed rejects an archive with a member that the manifest does not account for. isStore holds the stores
// that the manifest lists. The function adds the stores that were left out to isStore, because their members may have been
// partly written.
func (b *Backup) checkMembersListed(archive *io.SectionReader, isStore map[nameKey]bool) error {
	for _, l := range b.Left {
		isStore[keyOf(l.Name)] = true
	}
	isListed := func(name string) bool {
		if name == manifestName {
			return true
		}
		if b.Database != nil {
			return name == databaseName
		}
		store, ok := strings.CutPrefix(name, storePrefix)
		return ok && isStore[keyOf(store)]
	}
	return eachMember(archive, func(name string, _ member) error {
		if isListed(name) {
			return nil
		}
		return fmt.Errorf("%w: its manifest does not list %.100q, so it was assembled from several backups", ErrDamaged, name)
	})
}

// readManifestHeader sets b.Manifest to the manifest without its lists of stores and files.
func (b *Backup) readManifestHeader() error {
	manifest, ok := b.members[keyOf(manifestName)]
	if !ok {
		return ErrNone
	}
	if manifest.size > MaxManifest {
		return unreadableManifestError(errors.New("it is too large"))
	}
	r, err := b.openManifest()
	if err != nil {
		return err
	}
	ignoreEntry := func(string, []byte) error { return nil }
	header, err := streamManifest(r, ignoreEntry)
	if err != nil {
		return err
	}
	b.Manifest, err = ParseManifest(header)
	return err
}

// ReadManifest reads a manifest from the named file, which is either a backup or just the manifest's JSON.
func ReadManifest(name string) (*Manifest, error) {
	b, err := Open(name)
	if err == nil {
		return b.Manifest, b.Close()
	}
	if !errors.Is(err, ErrNone) && !errors.Is(err, errPipe) {
		return nil, err
	}

	// The file may be a bare manifest. Unlike a backup, that can be read from a pipe.
	if info, statErr := os.Stat(name); statErr == nil && info.Size() > MaxManifest {
		return nil, err
	}
	raw, readErr := durable.Read(name, MaxManifest)
	if readErr != nil {
		return nil, readErr
	}
	if m, parseErr := ParseManifest(raw); parseErr == nil {
		return m, nil
	}
	return nil, err // neither a backup nor a manifest: report the error of Open
}

// Close closes the file.
func (b *Backup) Close() error { return b.file.Close() }

// Check reads all stores in the backup, and compares their sizes and hashes with the manifest.
func (b *Backup) Check(ctx context.Context) error {
	if b.Database != nil {
		return b.readRows(ctx, func([]persist.StoreCommit) error { return nil })
	}
	ignoreContent := func(io.Reader) error { return nil }
	_, err := b.eachEntry(func(s *Store) error { return b.readStore(ctx, s, ignoreContent) }, nil)
	return err
}

// readStore calls readMember for a file-based store.
func (b *Backup) readStore(ctx context.Context, s *Store, consume func(io.Reader) error) error {
	return b.readMember(ctx, storePrefix+s.Name, "store "+s.Name, s.Bytes, s.SHA256, consume)
}

// readMember passes the content of the named member to consume, and verifies the content only afterwards: it returns
// ErrDamaged if the size or the hash differs from the given one. consume therefore reads unverified data. description
// names the member in error messages.
func (b *Backup) readMember(
	ctx context.Context, name, description string, bytes int64, hash api.ID, consume func(io.Reader) error,
) error {
	damaged := func(why error) error { return fmt.Errorf("%w: %s: %w", ErrDamaged, description, why) }
	m, ok := b.members[keyOf(name)]
	if !ok {
		return damaged(errors.New("it is missing"))
	}
	r, err := m.open(b.file)
	if err != nil {
		return damaged(err)
	}

	sum := &hashingWriter{Writer: cancellableDiscard{ctx}, hash: sha256.New()}
	err = consumeAndDrain(io.TeeReader(r, sum), consume)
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

// consumeAndDrain passes r to consume, and then reads whatever is left.
func consumeAndDrain(r io.Reader, consume func(io.Reader) error) error {
	if err := consume(r); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, r)
	return err
}

// cancellableDiscard is a writer that discards its input, and fails once its context has ended.
type cancellableDiscard struct{ context.Context }

func (d cancellableDiscard) Write(p []byte) (int, error) { return len(p), d.Err() }

// Restore writes the backup's stores and files into dir, which must be empty or not exist yet.
func (b *Backup) Restore(ctx context.Context, dir string) error {
	if b.Database != nil {
		return errors.New("this is a database backup, which must be restored into a database")
	}
	if err := durable.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	files := persist.Dir(dir)
	restoreStore := func(s *Store) error {
		return b.readStore(ctx, s, func(r io.Reader) error { return persist.Restore(files, s.Name, r) })
	}
	restoreFile := func(f *File) error {
		return durable.Create(dir+string(os.PathSeparator)+f.Name, f.Content, 0o600)
	}
	_, err := b.eachEntry(restoreStore, restoreFile)
	return err
}
