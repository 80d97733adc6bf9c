//go:build linux

package modeltest

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/guest"
	"github.com/claviger/claviger/cmd/internal/luks"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/kds/api"
)

// wrapCryptsetup lets disks open without a device mapper.
func wrapCryptsetup(t *testing.T) {
	t.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin")
	if _, err := exec.LookPath("cryptsetup"); err != nil {
		t.Skip("cryptsetup is not installed")
	}
	t.Setenv("PATH", harness.Checkout("internal/testing/fakemapper")) // without ssh-keygen, commands sign by themselves
	t.Chdir(t.TempDir())
	guest.MapperDir = "."
}

// disk has a key at the start of its data, and encrypts the entries with it. So they are readable only if the disk opens, and if
// each copy has taken the data along.
type disk struct {
	baseProgram
	dataKey []byte // while it is open
	counter uint64 // of its header; 0 before it is formatted
}

func newDisk(wl *workload) program { return &disk{baseProgram: baseProgram{wl}} }

func (d *disk) devicePath() string { return filepath.Join(d.wl.dir, "disk") }
func (d *disk) stopProcesses()     { d.dataKey = nil }

func createEmptyDisk(path string) {
	failOnError(errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, luks.HeaderSize+1<<20)))
}

// accessData reads or writes the start of the disk's data.
func (d *disk) accessData(access func(*os.File, []byte, int64) (int, error), data []byte) []byte {
	f := must(os.OpenFile(d.devicePath(), os.O_RDWR, 0))
	must(access(f, data, luks.HeaderSize))
	failOnError(f.Close())
	return data
}

func (d *disk) startInstance(int) (err error) {
	if d.dataKey != nil {
		return nil
	}
	if d.counter == 0 {
		createEmptyDisk(d.devicePath())
		if _, err := d.wl.runInGuest("disk", "format", "--no-integrity-unsafe", d.devicePath(), "data"); err != nil {
			return err
		}
		d.counter = d.wl.w.liveVersions().Counter
		d.checkSlot(api.Version{})
		d.accessData((*os.File).WriteAt, []byte(d.readUUID()))
	}
	if _, err := d.wl.runInGuest("disk", "open", noWaiting, d.devicePath(), "data"); err != nil {
		return err
	}
	d.dataKey = d.accessData((*os.File).ReadAt, make([]byte, 32))
	return nil
}

func (d *disk) readUUID() string {
	h := must(luks.Read(d.devicePath()))
	defer h.Close()
	return must(must(h.Check(d.wl.w.callContext())).UUID())
}

func (d *disk) writeEntry(_ int, e *entry, _ bool) error {
	err := d.startInstance(0)
	e.sealed = encryptText(d.dataKey, e.text)
	return err
}

func (d *disk) readTexts(entries []entry) ([]string, error) {
	err := d.startInstance(0)
	return eachEntry(entries, func(e entry) (string, error) { return decryptText(d.dataKey, e.sealed), err })
}

// declareMoved copies the disk to a new one.
func (d *disk) declareMoved(v api.Version) error {
	if err := d.startInstance(0); err != nil {
		return err
	}
	before := d.slotVersion()
	if err := d.replaceByCopy(); err != nil {
		return err
	}
	d.counter = v.Counter
	d.checkSlot(before)
	return nil
}

// replaceByCopy copies the disk, checks that the copy has another volume key, and deletes the earlier disk.
func (d *disk) replaceByCopy(flags ...string) error {
	d.stopProcesses()
	next := d.devicePath() + "-next"
	createEmptyDisk(next)
	command := []string{"disk", "format", "--no-integrity-unsafe", noWaiting, next, "data", "--previous", d.devicePath()}
	if _, err := d.wl.runInGuest(append(command, flags...)...); err != nil {
		return err
	}
	if bytes.Equal(must(os.ReadFile(d.devicePath()+".key")), must(os.ReadFile(next+".key"))) {
		failOnError(errors.New("the copy has the volume key of the earlier disk"))
	}
	d.wl.w.replacedDisks[d.readUUID()] = true
	failOnError(os.Rename(next, d.devicePath()))
	return nil
}

// isOfReplacedDisk reports whether a holder is that of a disk that has been copied. It stays listed, and the approvers ignore it.
func (w *world) isOfReplacedDisk(h api.PolicyHolder) bool {
	_, place, _ := strings.Cut(h.Name, "@")
	uuid, _, _ := strings.Cut(place, "/")
	return h.Kind == api.HolderDisk && w.replacedDisks[uuid]
}

func (d *disk) createBackup(file string) (backupFile, error) {
	return backupFile{file: file, counter: d.counter}, exec.Command("/bin/cp", "--sparse=always", d.devicePath(), file).Run()
}

func (d *disk) restoreFrom(b backupFile) error {
	d.counter = b.counter
	failOnError(errors.Join(os.Mkdir(d.wl.dir, 0o700), exec.Command("/bin/cp", b.file, d.devicePath()).Run()))
	delete(d.wl.w.replacedDisks, d.readUUID())
	return d.startInstance(0)
}

// stealEntry tries a key on the disk's header. That is the only header of its volume key.
func (d *disk) stealEntry(e entry, with stolenKey) string {
	ctx := d.wl.w.callContext()
	h := must(luks.Read(d.devicePath()))
	defer h.Close()
	v := must(h.Check(ctx))
	if v.Test(ctx, v.Slots[0], with.key) != nil {
		return ""
	}
	return e.text
}
