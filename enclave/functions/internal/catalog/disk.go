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

// ListFile lists the projects that have files on this host, as a sequence of 32-byte ids. It is needed because
// persist.Files cannot list a directory. The file is not authenticated. It serves the quotas, which exist for the benefit
// of the untrusted machine that provides the disk, so that machine gains nothing by changing it.
const (
	ListFile  = "projects"
	MaxListed = 1 << 20 // the maximum number of records in ListFile
)

// Disk tracks how much of the local disk the projects use. It enforces quotas on the number of projects (maxProjects), on
// the bytes of one project (projectQuota), and on the bytes of all projects (totalQuota).
type Disk struct {
	files                    persist.Files
	projectQuota, totalQuota int64      // bytes
	infoMu                   sync.Mutex // guards InfoFile

	mu          sync.Mutex // guards the fields below
	maxProjects int
	known       map[wire.ProjectID]*usage
	listed      int   // the number of records in ListFile
	used        int64 // the bytes of all projects
}

// usage is the total size of one project's files, in bytes. Disk.mu guards it.
type usage struct{ total int64 }

// OpenDisk reads the list of projects and measures their files. A project whose store is gone is removed from the list.
func OpenDisk(files persist.Files, maxProjects int, projectQuota, totalQuota int64) (*Disk, error) {
	if _, _, err := readInfo(files); err != nil {
		return nil, fmt.Errorf("functions: %s: %w", InfoFile, err)
	}
	ids, err := ReadList(files)
	if err != nil {
		return nil, err
	}

	d := &Disk{
		files:        files,
		maxProjects:  maxProjects,
		projectQuota: projectQuota,
		totalQuota:   totalQuota,
		known:        map[wire.ProjectID]*usage{},
	}
	var live []byte // the new contents of ListFile
	for _, id := range ids {
		n, found, err := projectSize(files, id)
		if err != nil {
			return nil, fmt.Errorf("functions: looking for project %s: %w", id, err)
		}
		if found && d.known[id] == nil { // skip projects without a store, and duplicate records
			d.known[id] = &usage{n}
			d.used += n
			live = append(live, id[:]...)
		}
	}

	d.listed = len(d.known)
	if d.listed != len(ids) {
		if err := replaceFile(files, ListFile, live); err != nil {
			return nil, fmt.Errorf("functions: writing the catalogue of projects: %w", err)
		}
	}
	return d, nil
}

// ReadList returns the projects in ListFile. It ignores a last record that a crash has truncated.
func ReadList(files persist.Files) (ids []wire.ProjectID, err error) {
	const size = len(wire.ProjectID{})
	raw, err := readFile(files, ListFile, MaxListed*int64(size))
	if err != nil {
		return nil, fmt.Errorf("functions: reading the catalogue of projects: %w", err)
	}
	for ; len(raw) >= size; raw = raw[size:] {
		ids = append(ids, wire.ProjectID(raw)) // the conversion takes the first size bytes
	}
	return ids, nil
}

// ImageFile returns the name of the file that caches a project's evaluated program.
func ImageFile(id wire.ProjectID) string { return StoreName(id) + ".image" }

// projectSize returns the combined size of a project's store and image in bytes, and whether the store exists.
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

// AllowAny lifts the quota on the number of projects. It is used when a Table enforces that quota instead.
func (d *Disk) AllowAny() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.maxProjects = MaxListed
}

func (d *Disk) checkProjectLimit(id wire.ProjectID) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.known[id] == nil && len(d.known) >= d.maxProjects {
		return fmt.Errorf("%w: %d", ErrProjects, d.maxProjects)
	}
	return nil
}

// Admit returns the project's part of the disk. It adds a new project to the list first, if the quotas allow that.
func (d *Disk) Admit(id wire.ProjectID) (*QuotaFiles, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.known[id] != nil {
		return &QuotaFiles{Files: d.files, disk: d, id: id, usage: d.known[id]}, nil
	}
	if len(d.known) >= d.maxProjects || d.listed >= MaxListed {
		return nil, fmt.Errorf("%w: %d", ErrProjects, d.maxProjects)
	}
	n, _, err := projectSize(d.files, id) // files may have been copied from another machine
	if err != nil {
		return nil, err
	}
	if n > d.totalQuota-d.used {
		return nil, fmt.Errorf("%w: the project's files have %d bytes", ErrDisk, n)
	}
	if err := d.appendToList(id); err != nil {
		return nil, fmt.Errorf("functions: writing the catalogue of projects: %w", err)
	}
	d.known[id] = &usage{n}
	d.used += n
	return &QuotaFiles{Files: d.files, disk: d, id: id, usage: d.known[id]}, nil
}

// openList opens ListFile, and creates it if it does not exist.
func (d *Disk) openList() (persist.File, error) {
	f, err := d.files.Open(ListFile)
	if !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	f, err = d.files.Create(ListFile)
	if err != nil {
		return nil, err
	}
	return f, d.files.Sync()
}

// appendToList adds a project to ListFile. The caller holds d.mu.
func (d *Disk) appendToList(id wire.ProjectID) error {
	f, err := d.openList()
	if err != nil {
		return err
	}
	// Write directly after the last complete record. That overwrites a record that a crash has truncated.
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

// Totals returns the number of projects and the total size of their files in bytes.
func (d *Disk) Totals() (projects int, size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.known), d.used
}

// Values of the argument onDisk of Disk.addUsage and quotaFile.accountSize.
const (
	alreadyOnDisk = true  // count the bytes, whatever the quotas say
	notYetOnDisk  = false // check the quotas first
)

// addUsage adds n bytes to a project's usage; n may be negative. It returns ErrDisk if growth would exceed a quota, unless
// onDisk says that the bytes are already on the disk.
func (d *Disk) addUsage(u *usage, n int64, onDisk bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	overQuota := n > d.projectQuota-u.total || n > d.totalQuota-d.used
	if n > 0 && !onDisk && overQuota {
		return ErrDisk
	}
	u.total += n
	d.used += n
	return nil
}

// QuotaFiles is one project's part of the disk. Each file that is opened through it counts against the quotas.
type QuotaFiles struct {
	persist.Files
	disk  *Disk
	id    wire.ProjectID
	usage *usage
}

// Reset sets the project's usage to zero. Call it before the store opens its files, because opening a file counts its size
// again.
func (q *QuotaFiles) Reset() {
	q.disk.mu.Lock()
	defer q.disk.mu.Unlock()
	q.disk.used -= q.usage.total
	q.usage.total = 0
}

// Release stops counting the bytes of a file that is about to be replaced or removed.
func (q *QuotaFiles) Release(size int64) { _ = q.disk.addUsage(q.usage, -size, alreadyOnDisk) }

// Abandon measures the project's files again when its store is not open, for example because opening failed. If the
// project has no files, the Disk forgets it, although its record stays in ListFile until the next start.
func (q *QuotaFiles) Abandon() {
	q.Reset()
	n, found, err := projectSize(q.Files, q.id)
	if err != nil {
		return
	}
	_ = q.disk.addUsage(q.usage, n, alreadyOnDisk)
	q.disk.mu.Lock()
	defer q.disk.mu.Unlock()
	if u := q.disk.known[q.id]; !found && u != nil && u.total == 0 {
		delete(q.disk.known, q.id)
	}
}

// Open implements persist.Files.
func (q *QuotaFiles) Open(name string) (persist.File, error) { return q.trackFile(q.Files.Open(name)) }

// Create implements persist.Files.
func (q *QuotaFiles) Create(name string) (persist.File, error) {
	return q.trackFile(q.Files.Create(name))
}

// trackFile takes the results of Open or Create, counts the file's size, and wraps the file in a quotaFile.
func (q *QuotaFiles) trackFile(f persist.File, err error) (persist.File, error) {
	if err != nil {
		return nil, err
	}
	size, err := f.Size()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	_ = q.disk.addUsage(q.usage, size, alreadyOnDisk)
	return &quotaFile{File: f, files: q, size: size}, nil
}

// quotaFile is a file whose writes are checked against the quotas. Only one goroutine may write to it at a time.
type quotaFile struct {
	persist.File
	files *QuotaFiles
	size  int64
}

// accountSize records that the file has the given size or, if onDisk is false, is about to have it.
func (f *quotaFile) accountSize(size int64, onDisk bool) error {
	if err := f.files.disk.addUsage(f.files.usage, size-f.size, onDisk); err != nil {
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
	sizeAfterWrite := max(f.size, at+int64(len(b)))
	if err := f.accountSize(sizeAfterWrite, notYetOnDisk); err != nil {
		return 0, err
	}
	n, err := f.File.WriteAt(b, at)
	if err != nil { // count only what has really been written
		if size, sizeErr := f.File.Size(); sizeErr == nil {
			_ = f.accountSize(size, alreadyOnDisk)
		}
	}
	return n, err
}

// Truncate implements persist.File.
func (f *quotaFile) Truncate(size int64) error {
	if err := f.File.Truncate(size); err != nil {
		return err
	}
	return f.accountSize(size, alreadyOnDisk)
}
