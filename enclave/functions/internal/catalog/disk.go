package catalog

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// ListFile names the projects whose files are here, in 32 bytes each, because a file layer cannot list files. The quotas protect the machine's
// host, so that host gains nothing from changing the file.
const (
	ListFile  = "projects"
	MaxListed = 1 << 20 // projects
)

// Disk counts what projects take on the machine's disk. It enforces three quotas: the number of projects, the bytes of one, and the bytes of all.
type Disk struct {
	files     persist.Files
	each, all int64      // bytes
	naming    sync.Mutex // guards InfoFile

	mu     sync.Mutex // guards the rest
	most   int        // projects
	known  map[wire.ProjectID]*usage
	listed int // records in ListFile
	used   int64
}

// usage is the bytes of one project's files. Disk.mu guards it.
type usage struct{ total int64 }

// OpenDisk reads the list of projects and their sizes. Projects whose files were moved away leave the list.
func OpenDisk(files persist.Files, projects int, each, all int64) (*Disk, error) {
	if _, _, err := readInfo(files); err != nil {
		return nil, fmt.Errorf("functions: %s: %w", InfoFile, err)
	}
	ids, err := ReadList(files)
	if err != nil {
		return nil, err
	}
	d := &Disk{files: files, most: projects, each: each, all: all, known: map[wire.ProjectID]*usage{}}
	var live []byte
	for _, id := range ids {
		n, found, err := projectSize(files, id)
		if err != nil {
			return nil, fmt.Errorf("functions: looking for project %s: %w", id, err)
		}
		if found && d.known[id] == nil {
			d.known[id], d.used, live = &usage{n}, d.used+n, append(live, id[:]...)
		}
	}
	if d.listed = len(d.known); d.listed != len(ids) {
		if err := replaceFile(files, ListFile, live); err != nil {
			return nil, fmt.Errorf("functions: writing the catalogue of projects: %w", err)
		}
	}
	return d, nil
}

// ReadList returns the projects in ListFile. A last record that a crash has cut short is left out.
func ReadList(files persist.Files) (ids []wire.ProjectID, err error) {
	const size = len(wire.ProjectID{})
	raw, err := readFile(files, ListFile, MaxListed*int64(size))
	if err != nil {
		return nil, fmt.Errorf("functions: reading the catalogue of projects: %w", err)
	}
	for ; len(raw) >= size; raw = raw[size:] {
		ids = append(ids, wire.ProjectID(raw))
	}
	return ids, nil
}

// ImageFile names the file with a project's evaluated program.
func ImageFile(id wire.ProjectID) string { return StoreName(id) + ".image" }

// projectSize returns the bytes of a project's store and image, and whether the store is there.
func projectSize(files persist.Files, id wire.ProjectID) (int64, bool, error) {
	n, found, err := persist.Size(files, StoreName(id))
	if err != nil {
		return 0, false, err
	}
	f, err := files.Open(ImageFile(id))
	if errors.Is(err, fs.ErrNotExist) {
		return n, found, nil
	}
	if err != nil {
		return 0, false, err
	}
	image, err := f.Size()
	return n + image, found, errors.Join(err, f.Close())
}

// AllowAny lifts the quota on the number of projects. A Table counts them instead.
func (d *Disk) AllowAny() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.most = MaxListed
}

func (d *Disk) checkRoom(id wire.ProjectID) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.known[id] == nil && len(d.known) >= d.most {
		return fmt.Errorf("%w: %d", ErrProjects, d.most)
	}
	return nil
}

// Admit adds a project to the list, if it is new and there is room. It returns the project's part of the disk.
func (d *Disk) Admit(id wire.ProjectID) (*QuotaFiles, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.known[id] != nil {
		return &QuotaFiles{d.files, d, id, d.known[id]}, nil
	}
	if len(d.known) >= d.most || d.listed >= MaxListed {
		return nil, fmt.Errorf("%w: %d", ErrProjects, d.most)
	}
	n, _, err := projectSize(d.files, id) // files may have come from another machine
	if err != nil {
		return nil, err
	}
	if n > d.all-d.used {
		return nil, fmt.Errorf("%w: the project's files have %d bytes", ErrDisk, n)
	}
	if err := d.appendToList(id); err != nil {
		return nil, fmt.Errorf("functions: writing the catalogue of projects: %w", err)
	}
	d.known[id], d.used = &usage{n}, d.used+n
	return &QuotaFiles{d.files, d, id, d.known[id]}, nil
}

// appendToList needs d.mu.
func (d *Disk) appendToList(id wire.ProjectID) error {
	f, err := d.files.Open(ListFile)
	if errors.Is(err, fs.ErrNotExist) {
		if f, err = d.files.Create(ListFile); err == nil {
			err = d.files.Sync()
		}
	}
	if err != nil {
		return err
	}
	_, err = f.WriteAt(id[:], int64(d.listed*len(id)))
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	d.listed++
	return nil
}

// Size returns the bytes of a project's files.
func (d *Disk) Size(id wire.ProjectID) int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	if u := d.known[id]; u != nil {
		return u.total
	}
	return 0
}

// Projects lists the projects that have files here.
func (d *Disk) Projects() []wire.ProjectID {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Keys(d.known))
}

// Totals returns the number of projects and their bytes.
func (d *Disk) Totals() (projects int, size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.known), d.used
}

// count adds n bytes to a project, or takes some away. Bytes that are written already always count. Others may be refused.
func (d *Disk) count(u *usage, n int64, written bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n > 0 && !written && (n > d.each-u.total || n > d.all-d.used) {
		return ErrDisk
	}
	u.total += n
	d.used += n
	return nil
}

// QuotaFiles is one project's part of the disk. It counts the files that it has opened.
type QuotaFiles struct {
	persist.Files
	disk  *Disk
	id    wire.ProjectID
	usage *usage
}

// Reset forgets the earlier sizes, because the store is about to open its files.
func (q *QuotaFiles) Reset() {
	q.disk.mu.Lock()
	defer q.disk.mu.Unlock()
	q.disk.used -= q.usage.total
	q.usage.total = 0
}

// Release stops counting the bytes of a file that is about to be replaced or removed.
func (q *QuotaFiles) Release(size int64) { _ = q.disk.count(q.usage, -size, true) }

// Abandon measures the files of a store that did not open. A project without files is forgotten. Its record stays until the next start.
func (q *QuotaFiles) Abandon() {
	q.Reset()
	n, found, err := projectSize(q.Files, q.id)
	if err != nil {
		return
	}
	_ = q.disk.count(q.usage, n, true)
	q.disk.mu.Lock()
	defer q.disk.mu.Unlock()
	if u := q.disk.known[q.id]; !found && u != nil && u.total == 0 {
		delete(q.disk.known, q.id)
	}
}

// Open implements persist.Files.
func (q *QuotaFiles) Open(name string) (persist.File, error) { return q.track(q.Files.Open(name)) }

// Create implements persist.Files.
func (q *QuotaFiles) Create(name string) (persist.File, error) { return q.track(q.Files.Create(name)) }

func (q *QuotaFiles) track(f persist.File, err error) (persist.File, error) {
	if err != nil {
		return nil, err
	}
	size, err := f.Size()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	_ = q.disk.count(q.usage, size, true)
	return &quotaFile{File: f, files: q, size: size}, nil
}

// quotaFile keeps to the quotas. One goroutine writes it at a time.
type quotaFile struct {
	persist.File
	files *QuotaFiles
	size  int64
}

func (f *quotaFile) resize(size int64, written bool) error {
	if err := f.files.disk.count(f.files.usage, size-f.size, written); err != nil {
		return err
	}
	f.size = size
	return nil
}

// ReadsAtAnyTime implements persist.ConcurrentFile.
func (f *quotaFile) ReadsAtAnyTime() bool {
	c, ok := f.File.(persist.ConcurrentFile)
	return ok && c.ReadsAtAnyTime()
}

// WriteAt implements persist.File.
func (f *quotaFile) WriteAt(b []byte, at int64) (int, error) {
	if err := f.resize(max(f.size, at+int64(len(b))), false); err != nil {
		return 0, err
	}
	n, err := f.File.WriteAt(b, at)
	if err != nil {
		if size, serr := f.File.Size(); serr == nil {
			_ = f.resize(size, true)
		}
	}
	return n, err
}

// Truncate implements persist.File.
func (f *quotaFile) Truncate(size int64) error {
	if err := f.File.Truncate(size); err != nil {
		return err
	}
	return f.resize(size, true)
}
