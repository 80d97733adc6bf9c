package archivetest

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/claviger/claviger/raftstore"
)

// testDurable checks that Sync succeeds only after the kernel has confirmed that the records are durable. They must then be in the
// files without a call to Close.
func testDurable(t *testing.T, k Kind) {
	th := newThread(t)
	b := k.bench(t, th.Place)
	want := sample(20)
	for i, r := range want {
		b.add(r)
		if i%5 == 0 {
			b.holds(want[:i+1])
		}
	}
	if err := th.Refuse(syncsFail(syscall.EIO)); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(b.Append([]byte("never acknowledged")), b.Sync()); err == nil {
		t.Fatal("records were acknowledged that the kernel did not make durable")
	}
	b.final("an fsync that failed")
	got, _ := k.read(t, imageOf(t, b.root), testID)
	if len(got) < len(want) || !slices.EqualFunc(got[:len(want)], want, bytes.Equal) {
		t.Fatalf("%d records are left of %d that were acknowledged", len(got), len(want))
	}
}

// crash is one possible state of a disk after a power loss.
type crash struct {
	name string
	img  image
}

// crashes lists the states that a power loss can leave while the durable image before is being changed into after. Plain files are
// append-only, so a part of the new bytes may be present, followed by zeros or garbage.
func (k Kind) crashes(before, after image) []crash {
	if k.Paged {
		return pagedCrashes(before, after)
	}
	var out []crash
	for _, name := range after.names() {
		old, new := before[name], after[name]
		if bytes.Equal(old, new) {
			continue
		}
		start := 0 // of the write, which overwrites any padding at the end of the old file
		for start < min(len(old), len(new)) && old[start] == new[start] {
			start++
		}
		for n := start; n <= len(new); n++ {
			cut := after.clone()
			cut[name] = cut[name][:n]
			out = append(out, crash{fmt.Sprintf("%s: %d of %d bytes", name, n, len(new)), cut})
			for what, fill := range map[string]byte{"zeros": 0, "rubbish": 0xa5} {
				torn := after.clone()
				for i := n; i < len(new); i++ {
					torn[name][i] = fill
				}
				out = append(out, crash{fmt.Sprintf("%s: %d bytes, %s up to %d", name, n, what, len(new)), torn})
			}
		}
	}
	return out
}

const (
	pageSize   = 4096
	headPages  = 2   // written after all others are durable
	sectorSize = 512 // what a disk writes in one piece
)

// pagedCrashes is like crashes, for a copy-on-write file of pages. Only the two meta pages ("heads") change in place, and one of
// them is written after all other pages are durable. So a crash leaves either some new sectors under the old head, or all of them
// and a part of the new head.
func pagedCrashes(before, after image) []crash {
	var out []crash
	rnd := rand.New(rand.NewPCG(1, 2))
	for _, name := range after.names() {
		old, new := before[name], after[name]
		size := max(len(old), len(new))
		base, full := make([]byte, size), make([]byte, size)
		copy(base, old)
		copy(full, new)
		var changed []int // sectors outside the heads
		for at := headPages * pageSize; at < size; at += sectorSize {
			if end := min(at+sectorSize, size); !bytes.Equal(base[at:end], full[at:end]) {
				changed = append(changed, at)
			}
		}
		state := func(what string, edit func(b []byte)) {
			img := after.clone()
			img[name] = slices.Clone(base)
			edit(img[name])
			out = append(out, crash{name + ": " + what, img})
		}
		sector := func(b []byte, at int) { copy(b[at:min(at+sectorSize, size)], full[at:]) }
		for n := range len(changed) + 1 {
			state(fmt.Sprintf("%d of %d sectors", n, len(changed)), func(b []byte) {
				for _, at := range changed[:n] {
					sector(b, at)
				}
			})
			state(fmt.Sprintf("%d sectors of any", n), func(b []byte) {
				for _, i := range rnd.Perm(len(changed))[:n] {
					sector(b, changed[i])
				}
			})
		}
		for head := range headPages {
			at := head * pageSize
			if bytes.Equal(base[at:at+pageSize], full[at:at+pageSize]) {
				continue
			}
			for n := range 129 { // the head's fields are in its first bytes
				state(fmt.Sprintf("%d bytes of head %d", n, head), func(b []byte) {
					copy(b[headPages*pageSize:], full[headPages*pageSize:])
					copy(b[at:at+n], full[at:])
				})
			}
		}
	}
	return out
}

// testCrash tears the last record at every byte. All acknowledged records must survive, and only the record in flight may follow.
func testCrash(t *testing.T, k Kind) {
	b := k.bench(t, nil)
	want := sample(9)
	b.add(want[:8]...)
	before := imageOf(t, b.root)
	b.add(want[8])
	after := imageOf(t, b.root)
	states, torn, whole := k.crashes(before, after), 0, 0
	for _, c := range states {
		got, err := k.read(t, c.img, testID)
		if len(got) < 8 || !slices.EqualFunc(got[:8], want[:8], bytes.Equal) {
			t.Fatalf("%s: %d records are left of 8 that were acknowledged, %v", c.name, len(got), err)
		}
		if err != nil {
			torn++
		}
		if len(got) == 9 && bytes.Equal(got[8], want[8]) {
			whole++
		}
		// Garbage may follow the acknowledged records. Rejecting it is the job of the Opener.
		if len(got) > 9 && err == nil {
			t.Fatalf("%s: %d records and no error", c.name, len(got))
		}
	}
	if len(states) < 20 || whole == 0 || whole == len(states) {
		t.Fatalf("%d states, the last record is whole in %d: the test does not tear", len(states), whole)
	}
	t.Logf("%s: %d states of the disk; in all of them the 8 acknowledged records; the record in flight whole in %d, an error at the end in %d",
		k.Name, len(states), whole, torn)
}

// testTrimCrash simulates a crash after each step of trimming. Records that were synced after the cut must always survive.
func testTrimCrash(t *testing.T, k Kind) {
	b := k.bench(t, nil)
	r := sample(8)
	b.add(r[:3]...)
	steps := []struct {
		name string
		do   func() error
	}{
		{"cut", b.Cut}, {"checkpoint", func() error { return errors.Join(b.Append(r[3]), b.Sync()) }},
		{"drop", b.Drop}, {"append", func() error { return errors.Join(b.Append(r[4]), b.Sync()) }}, {"drop again", b.Drop},
	}
	have := map[string][2]int{"cut": {0, 3}, "checkpoint": {0, 4}, "drop": {3, 4}, "append": {3, 5}, "drop again": {3, 5}}
	before := imageOf(t, b.root)
	for _, s := range steps {
		if err := s.do(); err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}
		span := have[s.name]
		b.holds(r[span[0]:span[1]])
		if s.name == "drop" {
			b.dropCrashes(before, r[3:4], r[:4])
		}
		before = imageOf(t, b.root)
	}
}

// failedDrop returns an archive of four records, in which a disk fault has made the drop of the first three fail.
func failedDrop(t *testing.T, k Kind, fault []Rule) (b *bench, written [][]byte) {
	t.Helper()
	th := newThread(t)
	b, written = k.bench(t, th.Place), sample(4)
	b.add(written[:3]...)
	if err := errors.Join(b.Cut(), b.Append(written[3]), b.Sync()); err != nil {
		t.Fatal(err)
	}
	if err := th.Refuse(fault); err != nil {
		t.Fatal(err)
	}
	if err := b.Drop(); err == nil {
		t.Fatal("nothing failed")
	}
	return b, written
}

// testDropOnAFullDisk checks that all acknowledged records stay readable after a drop fails for lack of space.
func testDropOnAFullDisk(t *testing.T, k Kind) {
	b, written := failedDrop(t, k, writesFail(syscall.ENOSPC))
	got, err := k.read(t, imageOf(t, b.root), testID)
	if err != nil || !slices.EqualFunc(got, written, bytes.Equal) {
		t.Fatalf("%d records of %d, %v", len(got), len(written), err)
	}
}

// testDropThatIsNotDurable checks that a drop whose fsync fails loses no record after the cut. For a database, the failure must be
// permanent: the kernel may cache a head that the disk lacks, so the next record could overwrite pages that the durable head needs.
func testDropThatIsNotDurable(t *testing.T, k Kind) {
	b, written := failedDrop(t, k, syncsFail(syscall.EIO))
	if k.Paged {
		if err := b.Sync(); err == nil { // nothing is pending, so this does not reach the disk
			t.Fatal("the archive goes on")
		}
		b.final("a drop that was not made durable")
	}
	b.within(crash{"as it was left", imageOf(t, b.root)}, written[3:], written)
}

// dropCrashes checks the states that a crash during a drop can leave. The file that names the first segment may be torn, and any of
// the dropped files may still exist.
func (b *bench) dropCrashes(before image, least, most [][]byte) {
	b.t.Helper()
	after := imageOf(b.t, b.root)
	if b.k.Paged {
		for _, c := range pagedCrashes(before, after) {
			b.within(c, least, most)
		}
		return
	}
	for _, name := range after.names() {
		if _, old := before[name]; !old {
			for n := range after[name] {
				b.within(crash{fmt.Sprintf("%s with %d bytes", name, n), before.with(name, after[name][:n])}, least, most)
			}
		}
	}
	for _, name := range before.names() {
		if _, left := after[name]; left {
			continue
		}
		img := after.clone() // the note is durable before the first file goes
		img[name] = before[name]
		b.within(crash{"removed late: " + name, img}, least, most)
	}
}

// within checks that the records of a crashed disk equal either least or most.
func (b *bench) within(c crash, least, most [][]byte) {
	b.t.Helper()
	got, err := b.k.read(b.t, c.img, testID)
	if err != nil || !slices.EqualFunc(got, least, bytes.Equal) && !slices.EqualFunc(got, most, bytes.Equal) {
		b.t.Fatalf("%s: %d records, %v", c.name, len(got), err)
	}
}

// testFaults checks that each disk fault is reported with its cause, is permanent, and loses no acknowledged record.
func testFaults(t *testing.T, k Kind) {
	for _, f := range diskFaults() {
		t.Run(f.Name, func(t *testing.T) {
			t.Parallel()
			th := newThread(t)
			b := k.bench(t, th.Place)
			want := sample(10)
			b.add(want...)
			if err := th.Refuse(f.Rules); err != nil {
				t.Fatal(err)
			}
			err := f.Do(b)
			if f.Name == "a new file cannot be made" && err == nil && k.Paged {
				b.add([]byte("a database makes no new files"))
				return
			}
			if err == nil {
				t.Fatal("nothing failed")
			}
			// A remote client receives only ENOSPC as an errno, because an operator must act on it. Other errors arrive as text.
			if !errors.Is(err, f.Errno) && (!k.Distant || f.Errno == syscall.ENOSPC) {
				t.Errorf("the reason is lost: %v", err)
			}
			b.final(f.Name)
			got, _ := k.read(t, imageOf(t, b.root), testID)
			if len(got) < len(want) || !slices.EqualFunc(got[:len(want)], want, bytes.Equal) {
				t.Fatalf("%d records are left of %d that were acknowledged", len(got), len(want))
			}
		})
	}
}

// diskFault is one way in which a disk fails.
type diskFault struct {
	Name  string
	Rules []Rule
	Errno syscall.Errno
	// Do makes the archive use the disk in the way that fails.
	Do func(raftstore.Archive) error
}

func appendAndSync(a raftstore.Archive) error {
	return errors.Join(a.Append([]byte("in flight")), a.Sync())
}

// diskFaults returns the faults that a seccomp filter can inject. [Full] tests a disk that fills up during a write.
func diskFaults() []diskFault {
	return []diskFault{
		{"disk full", writesFail(syscall.ENOSPC), syscall.ENOSPC, appendAndSync},
		{"write error", writesFail(syscall.EIO), syscall.EIO, appendAndSync},
		{"read-only file system", writesFail(syscall.EROFS), syscall.EROFS, appendAndSync},
		{"quota", writesFail(syscall.EDQUOT), syscall.EDQUOT, appendAndSync},
		{"fsync error", syncsFail(syscall.EIO), syscall.EIO, appendAndSync},
		{"fsync finds the disk full", syncsFail(syscall.ENOSPC), syscall.ENOSPC, appendAndSync},
		{"cut on a full disk", writesFail(syscall.ENOSPC), syscall.ENOSPC, func(a raftstore.Archive) error {
			return errors.Join(a.Append([]byte("in flight")), a.Cut())
		}},
		{"a new file cannot be made", opensFail(syscall.ENOSPC), syscall.ENOSPC, func(a raftstore.Archive) error {
			return errors.Join(a.Append([]byte("in flight")), a.Cut(), a.Sync())
		}},
	}
}
