//go:build linux

package lifecycle

import (
	"bytes"
	"crypto/aes"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/crypto/xts"

	"github.com/claviger/claviger/integration/internal/repo"
)

// diskDriver has one entry in each sector of a LUKS2 volume. The test encrypts sectors with the volume key, as dm-crypt does.
// workloadDriver documents its methods.
type diskDriver struct {
	guestDriver
	replaced []string // the beginnings of the holders of its earlier disks, which stay listed
}

const luksHeader, sectorSize = 16 << 20, 512

func (d *diskDriver) imageFile() string { return d.dataDir() + "/disk.img" }

func (d *diskDriver) runDiskCommand(verb string, flags ...string) (string, error) {
	return d.workload.runClaviger(append(d.withGuestFlags("disk", verb, d.imageFile(), d.workload.id), flags...)...)
}

func (d *diskDriver) createEmptyDisk() error {
	name := d.workload.env.filePath(d.imageFile())
	return errors.Join(os.WriteFile(name, nil, 0o600), os.Truncate(name, luksHeader+4<<20))
}

func (d *diskDriver) setUp() error {
	if err := errors.Join(d.guestDriver.setUp(), d.createEmptyDisk()); err != nil {
		return err
	}
	var flags []string
	if d.workload.env.release == "" { // releaseWithoutHolds formats without integrity anyway
		flags = append(flags, "--no-integrity-unsafe")
	}
	_, err := d.runDiskCommand("format", flags...)
	return err
}

// openVolume runs 'disk open', and returns the cipher for the disk's sectors.
func (d *diskDriver) openVolume() (*xts.Cipher, error) {
	if _, err := d.runDiskCommand("open"); err != nil {
		return nil, err
	}
	keyFile := d.workload.env.filePath(d.imageFile() + ".key")
	key, err := os.ReadFile(keyFile)
	if err = errors.Join(err, os.Remove(keyFile)); err != nil {
		return nil, err
	}
	return xts.NewCipher(aes.NewCipher, key)
}

func (d *diskDriver) writeEntry(number int, text string) error {
	c, err := d.openVolume()
	if err != nil {
		return err
	}
	return d.writeSector(c, number, text)
}

func (d *diskDriver) writeSector(c *xts.Cipher, number int, text string) error {
	f, err := os.OpenFile(d.workload.env.filePath(d.imageFile()), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	sector := make([]byte, sectorSize)
	copy(sector, text)
	c.Encrypt(sector, sector, uint64(number))
	_, err = f.WriteAt(sector, int64(luksHeader+number*sectorSize))
	return errors.Join(err, f.Close())
}

func (d *diskDriver) readEntries() ([]string, error) {
	c, err := d.openVolume()
	if err != nil {
		return nil, err
	}
	return d.readSectors(c)
}

func (d *diskDriver) readSectors(c *xts.Cipher) (texts []string, err error) {
	f, err := os.Open(d.workload.env.filePath(d.imageFile()))
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for sector := make([]byte, sectorSize); ; {
		if _, err := f.ReadAt(sector, int64(luksHeader+len(texts)*sectorSize)); err != nil || bytes.Count(sector, []byte{0}) == sectorSize {
			return texts, err
		}
		c.Decrypt(sector, sector, uint64(len(texts)))
		texts = append(texts, string(bytes.TrimRight(sector, "\x00")))
	}
}

func (d *diskDriver) holderName() string { return "disk:disk/" + d.workload.id + "@" }

// reencryptData copies the disk to a new one. The stand-in for the device mapper lets the sectors pass unchanged, so the test then
// encrypts them with the new volume key.
func (d *diskDriver) reencryptData(interrupt bool) error {
	report, err := d.runDiskCommand("test")
	if err != nil {
		return err
	}
	d.replaced = append(d.replaced, regexp.MustCompile(`disk:\S+@[0-9a-f-]{36}`).FindString(report))
	earlier, err := d.openVolume()
	if err != nil {
		return err
	}
	if err := d.copyDisk(interrupt); err != nil {
		return err
	}
	texts, err := d.readSectors(earlier)
	if err != nil {
		return err
	}
	next, err := d.openVolume()
	if err != nil {
		return err
	}
	for number, text := range texts {
		err = errors.Join(err, d.writeSector(next, number, text))
	}
	return err
}

// copyDisk attaches the disk as the previous one, and boots with an empty data disk.
func (d *diskDriver) copyDisk(interrupt bool) error {
	env := d.workload.env
	previous := d.workload.id + "-previous.img"
	if err := errors.Join(os.Rename(env.filePath(d.imageFile()), env.filePath(previous)), d.createEmptyDisk()); err != nil {
		return err
	}
	boot := func() error {
		args := d.withGuestFlags("disk", "open", "--no-integrity-unsafe", "--previous", previous, d.imageFile(), d.workload.id)
		_, err := env.runProgram(d.workload, repo.ClavigerWithFakeMapper(env.T), args...)
		return err
	}
	if interrupt {
		env.WriteFile(d.workload.id+".unfinished.interrupt", "")
		if err := boot(); err == nil || !strings.Contains(err.Error(), "signal: killed") {
			return fmt.Errorf("the copy was not killed: %v", err)
		}
		if _, err := d.readEntries(); err == nil {
			return errors.New("an unfinished copy has opened")
		}
	}
	return boot()
}

// isReplacedDisk reports whether a holder is that of a disk that one of the tenant's workloads has copied to a new one.
func (n *tenant) isReplacedDisk(holder string) bool {
	uuid, _, _ := strings.Cut(holder[strings.LastIndexByte(holder, '@')+1:], "/")
	return slices.ContainsFunc(n.workloads, func(w *workload) bool {
		d, isDisk := w.workloadDriver.(*diskDriver)
		return isDisk && slices.Contains(d.replaced, d.holderName()+uuid)
	})
}
