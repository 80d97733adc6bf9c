//go:build linux

package guest

import (
	"bytes"
	"crypto/rand"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/kds/api"
)

// newKernelSite skips the test without a device mapper. cmd/internal/luks/vm then runs it in a VM.
func newKernelSite(t *testing.T) *copySite {
	f, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("SKIPPED: this kernel opens no volumes for this user: %v", err)
	}
	f.Close()
	if _, err := os.Stat("/dev/mapper/data"); err == nil {
		t.Skip("SKIPPED: this machine has a disk with the test's name")
	}
	t.Cleanup(func() { _ = exec.Command("cryptsetup", "close", "data").Run() })
	return newCopySite(t)
}

func (s *copySite) closeDisk() { s.run(0, "closed", "close", "data") }

func (s *copySite) sectorSizeOf(disk string) (size int) {
	must(0, withVolume(s.Context(), disk, func(v *luks.Volume) error { size = v.SectorSize(); return nil }))(s.T)
	return size
}

// formatAsEarlierRelease makes a disk with sectors of 512 bytes and no integrity protection, and opens it.
func (s *copySite) formatAsEarlierRelease(disk string) {
	s.formatWithVersion(disk, api.Version{Generation: 1, Counter: 1})
	s.boot(0, "has no integrity protection", disk, "")
}

func (s *copySite) wantData(want []byte) {
	s.Helper()
	if got := must(os.ReadFile("/dev/mapper/data"))(s.T); !bytes.HasPrefix(got, want) {
		s.Error("the copy has other data")
	}
}

// A disk of an earlier release gets integrity protection, although the copy is stopped at each of its steps.
func TestKernelCopiesAnEarlierDisk(t *testing.T) {
	s := newKernelSite(t)
	old, next := s.newDisk("old", 24), s.newDisk("next", 24)
	s.formatAsEarlierRelease(old)
	data := make([]byte, 8<<20)
	rand.Read(data)
	must(0, os.WriteFile("/dev/mapper/data", data, 0))(t)
	s.closeDisk()
	defer s.watch(old)()

	stop := filepath.Join(s.dir, "stop") // cryptsetup fails after a call that has this text
	s.wrapCryptsetup(`[ ! -e ` + stop + ` ] || case "$*" in *"$(cat ` + stop + `)"*) $real "$@"; exit 9 ;; esac`)
	stopAfter := func(call string) {
		must(0, os.WriteFile(stop, []byte(call), 0o600))(t)
		s.boot(1, "exit code 9", next, old)
		must(0, os.Remove(stop))(t)
		s.boot(1, "attach the previous disk again", next, "")
	}
	stopAfter("--integrity-no-wipe") // the disk has the integrity superblock, but not yet the header that belongs to it
	needed := regexp.MustCompile(`at least (\d+) MiB`).FindStringSubmatch(s.boot(1, "is too small", next, old))[1]
	must(0, os.Truncate(next, must(strconv.ParseInt(needed, 10, 64))(t)<<20))(t)
	stopAfter("close -- data.unfinished")
	s.boot(0, integritySuffix, next, old, "--allow-discards")
	s.wantData(data)
	if size := s.sectorSizeOf(next); size != 512 {
		t.Errorf("the copy of unknown data has sectors of %d bytes, want 512 as before", size)
	}
}

// An ext4 gets large sectors. Its disk can be copied again to one of the same size, also after it was enlarged, but not once it is damaged.
func TestKernelCopiesAnExt4(t *testing.T) {
	s := newKernelSite(t)
	first, second, third := s.newDisk("first", 24), s.newDisk("second", 28), s.newDisk("third", 28)
	s.formatAsEarlierRelease(first)
	must(exec.Command("mkfs.ext4", "-q", "-b", "4096", "/dev/mapper/data").Output())(t)
	data := must(os.ReadFile("/dev/mapper/data"))(t)
	s.closeDisk()
	s.run(0, "copied from", "format", second, "data", "--previous", first)
	if size := s.sectorSizeOf(second); size != sectorSize {
		t.Errorf("the copy has sectors of %d bytes, want %d", size, sectorSize)
	}
	s.boot(0, "is not used", second, first)
	must(0, os.WriteFile("/dev/mapper/data", data, 0))(t) // through the journal
	s.closeDisk()
	unchanged := s.watch(second)
	s.boot(0, "copied from", third, second, "--integrity")
	s.wantData(data)
	s.closeDisk()
	unchanged()

	must(0, os.Truncate(third, 36<<20))(t)
	for range 2 { // the kernel notes the new size at the first opening
		s.boot(0, "open", third, "")
		_, err := os.ReadFile("/dev/mapper/data")
		t.Logf("reading the enlarged disk: %v", err)
		s.closeDisk()
	}
	s.boot(0, "copied from", s.newDisk("fourth", 36), third)
	s.wantData(data)
	s.closeDisk()

	host := must(os.OpenFile(second, os.O_WRONLY, 0))(t)
	_, err := host.WriteAt([]byte("changed"), 22<<20)
	must(0, errors.Join(err, host.Close()))(t)
	s.boot(1, "is damaged", s.newDisk("fifth", 28), second)
}

func TestKernelFormatsWithIntegrityByDefault(t *testing.T) {
	s := newKernelSite(t)
	disk := s.newDisk("disk", 32)
	out := s.boot(0, "formatting, 100% done", disk, "", "--mkfs", "ext4")
	if !strings.Contains(out, integritySuffix) || s.sectorSizeOf(disk) != sectorSize {
		t.Errorf("the disk lacks integrity protection or large sectors:\n%s", out)
	}
	must(os.ReadFile("/dev/mapper/data"))(t) // each sector has its tag
	table := strings.Fields(string(must(exec.Command("dmsetup", "table", "data_dif").Output())(t)))
	if mode := table[6]; mode != "J" {
		t.Errorf("dm-integrity has the mode %s, want J for its journal", mode)
	}
}
