package catalog

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// At the project limit, a Disk still admits a known project, but no new one. Abandon frees a slot only if the project has no
// files.
func TestDiskLimitsNumberOfProjects(t *testing.T) {
	t.Parallel()
	files := persisttest.NewFiles()
	d, err := OpenDisk(files, 1, 1<<20, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		id   wire.ProjectID
		want error
	}{{wire.ProjectID{1}, nil}, {wire.ProjectID{2}, ErrProjects}, {wire.ProjectID{1}, nil}} {
		if _, err := d.Admit(c.id); !errors.Is(err, c.want) {
			t.Errorf("project %d: %v, want %v", c.id[0], err, c.want)
		}
	}
	full, err := OpenDisk(persisttest.NewFiles(), 5, 1<<20, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	full.listed = MaxListed
	if _, err := full.Admit(wire.ProjectID{1}); !errors.Is(err, ErrProjects) {
		t.Errorf("Admit with a full list file: %v, want ErrProjects", err)
	}
	quota, err := d.Admit(wire.ProjectID{1})
	if err != nil {
		t.Fatal(err)
	}
	store := StoreName(wire.ProjectID{1}) + ".a"
	files.Set(store, make([]byte, 5))
	quota.Abandon()
	if d.Size(wire.ProjectID{1}) != 5 {
		t.Error("after Abandon, the Disk does not account for the project's 5 bytes")
	}
	files.Set(store, nil)
	quota.Abandon()
	if len(d.Projects()) != 0 {
		t.Error("after Abandon, the Disk still lists a project without files")
	}
}

// The project quota and the total quota each allow exactly their size. Bytes that are already written always count.
func TestDiskEnforcesByteQuotas(t *testing.T) {
	t.Parallel()
	d := &Disk{projectQuota: 100, totalQuota: 150}
	one, two := &usage{}, &usage{}
	for i, c := range []struct {
		of      *usage
		n       int64 // the change of that project's usage, in bytes
		written bool  // the bytes are already on disk, so they cannot be refused
		want    error
	}{
		{one, 101, false, ErrDisk}, {one, 100, false, nil}, {one, 1, false, ErrDisk}, {two, 51, false, ErrDisk}, {two, 50, false, nil},
		{two, 0, false, nil}, {two, 1, false, ErrDisk}, {two, 1, true, nil}, {two, -1, false, nil}, {one, -100, false, nil}, {two, 50, false, nil},
	} {
		if err := d.addUsage(c.of, c.n, c.written); err != c.want {
			t.Errorf("step %d, %d bytes: %v, want %v", i, c.n, err, c.want)
		}
	}
	if d.used != one.total+two.total || d.used != 100 {
		t.Errorf("%d bytes are in use, want 100, the sum of both projects", d.used)
	}
}

// halfFile writes half of the data, and then fails.
type halfFile struct{ persist.File }

func (f halfFile) WriteAt(b []byte, at int64) (int, error) {
	n, _ := f.File.WriteAt(b[:len(b)/2], at)
	return n, ErrDisk
}

// After a failed write, the quota counts the bytes that reached the disk, not those that were requested.
func TestFailedWritesAreMeasured(t *testing.T) {
	t.Parallel()
	file, err := persisttest.NewFiles().Create("a")
	if err != nil {
		t.Fatal(err)
	}
	d := &Disk{projectQuota: 100, totalQuota: 100}
	q := &quotaFile{File: halfFile{file}, files: &QuotaFiles{disk: d, usage: &usage{}}}
	if n, err := q.WriteAt(make([]byte, 80), 0); n != 40 || err == nil || d.used != 40 || q.size != 40 {
		t.Errorf("WriteAt = %d, %v, with %d bytes in use and a file size of %d, want an error and 40 for each", n, err, d.used, q.size)
	}
}
