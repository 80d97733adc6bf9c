//go:build linux

package main

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// fakeMachine has sparse files as disks.
type fakeMachine struct {
	t *testing.T
	diskFolders
	chooser diskChooser
}

// fileSystem returns an image with the magic number and label of ext4, and a few more non-zero sectors.
func fileSystem(label string) []byte {
	image := make([]byte, 16*sectorSize)
	copy(image[superblockOffset+0x38:], "\x53\xef")
	copy(image[superblockOffset+0x78:], label)
	for _, sector := range []int{3, 8, 15} {
		image[sector*sectorSize] = byte(sector)
	}
	return image
}

func newFakeMachine(t *testing.T) *fakeMachine {
	captureConsole(t)
	m := &fakeMachine{t: t, diskFolders: diskFolders{sys: t.TempDir(), dev: t.TempDir()}}
	var packed bytes.Buffer
	writer := gzip.NewWriter(&packed)
	_, err := writer.Write(fileSystem(dataLabel))
	m.chooser.templateFile = filepath.Join(t.TempDir(), "empty.gz")
	failOnError(t, errors.Join(err, writer.Close(), os.WriteFile(m.chooser.templateFile, packed.Bytes(), 0o600)))
	m.attachDisk("vda", minDiskSize, superblockOffset, []byte(espType))
	return m
}

func (m *fakeMachine) attachDisk(name string, size, offset int64, content []byte) {
	f, err := os.Create(filepath.Join(m.dev, name))
	failOnError(m.t, err)
	_, err = f.WriteAt(content, offset)
	failOnError(m.t, errors.Join(err, f.Truncate(size), f.Close(), os.Mkdir(filepath.Join(m.sys, name), 0o700)))
}

// chooseSettled retries once, as the init does, because an empty disk is chosen only in the second scan.
func (m *fakeMachine) chooseSettled() (string, error) {
	d, err := m.chooser.chooseDataDisk(m.t.Context(), m.listDisks)
	if err != nil {
		d, err = m.chooser.chooseDataDisk(m.t.Context(), m.listDisks)
	}
	return filepath.Base(d.path), err
}

func (m *fakeMachine) readFirstSectors(name string) []byte {
	f, err := os.Open(filepath.Join(m.dev, name))
	failOnError(m.t, err)
	defer f.Close()
	content := make([]byte, len(fileSystem("")))
	_, err = io.ReadFull(f, content)
	failOnError(m.t, err)
	return content
}

func TestChoiceOfTheDataDisk(t *testing.T) {
	type fakeDisk struct {
		size, offset int64
		content      []byte
	}
	empty, data := fakeDisk{size: minDiskSize}, fakeDisk{minDiskSize, 0, fileSystem(dataLabel)}
	for name, c := range map[string]struct {
		disks           []fakeDisk // vdb, vdc
		chosen, problem string
	}{
		"no disk":            {problem: "no data disk: attach"},
		"empty":              {disks: []fakeDisk{empty}, chosen: "vdb"},
		"label before empty": {disks: []fakeDisk{empty, data}, chosen: "vdc"},
		"inbox and empty":    {disks: []fakeDisk{{minDiskSize, 0, fileSystem(inboxLabel)}, empty}, chosen: "vdc"},
		"foreign and empty":  {disks: []fakeDisk{{minDiskSize, 0, []byte("x")}, empty}, chosen: "vdc"},
		"two labels":         {disks: []fakeDisk{data, data}, problem: "both have the label"},
		"two empty":          {disks: []fakeDisk{empty, empty}, problem: "both empty"},
		"another label":      {disks: []fakeDisk{{minDiskSize, 0, fileSystem("photos")}}, problem: "vdb is not empty"},
		"one last byte":      {disks: []fakeDisk{{minDiskSize + 4096, minDiskSize + 4095, []byte{1}}}, problem: "vdb is not empty"},
		"one byte changed":   {disks: []fakeDisk{{minDiskSize, 8 * sectorSize, []byte{8, 1}}}, problem: "vdb is not empty"},
		"small":              {disks: []fakeDisk{{size: 1 << 20}}, problem: "vdb has less than 64 MiB"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newFakeMachine(t)
			want := map[string][]byte{"vda": m.readFirstSectors("vda")}
			for i, d := range c.disks {
				name := "vd" + string(rune('b'+i))
				m.attachDisk(name, d.size, d.offset, d.content)
				want[name] = m.readFirstSectors(name)
			}
			chosen, err := m.chooseSettled()
			if c.problem != "" {
				wantError(t, err, c.problem)
			} else {
				want[c.chosen] = fileSystem(dataLabel)
				if err != nil || chosen != c.chosen {
					t.Fatalf("chose the disk %s, %v; want %s", chosen, err, c.chosen)
				}
			}
			for name, content := range want {
				if !bytes.Equal(m.readFirstSectors(name), content) {
					t.Errorf("%s has other content than expected", name)
				}
			}
		})
	}
}

func TestDisksOfEC2(t *testing.T) {
	m := newFakeMachine(t)
	attach := func(name, model string, content []byte) {
		m.attachDisk(name, minDiskSize, 0, content)
		folder := filepath.Join(m.sys, name, "device")
		failOnError(t, errors.Join(os.Mkdir(folder, 0o700), os.WriteFile(folder+"/model", fmt.Appendf(nil, "%-40s\n", model), 0o600)))
	}
	attach("nvme0n1", "Amazon EC2 NVMe Instance Storage", nil)
	_, err := m.chooseSettled()
	wantError(t, err, "no data disk")
	attach("nvme1n1", "Amazon Elastic Block Store", []byte("random"))
	_, err = m.chooseSettled()
	wantError(t, err, "EBS volume with encryption")
	attach("nvme2n1", "Amazon Elastic Block Store", nil)
	if chosen, err := m.chooseSettled(); err != nil || chosen != "nvme2n1" {
		t.Fatalf("chose %s: %v; want nvme2n1", chosen, err)
	}
}

func TestDataDiskThatComesAfterAnEmptyOne(t *testing.T) {
	m := newFakeMachine(t)
	m.attachDisk("vdb", minDiskSize, 0, nil)
	_, err := m.chooser.chooseDataDisk(t.Context(), m.listDisks)
	wantError(t, err, "looking for")
	m.attachDisk("vdc", minDiskSize, 0, fileSystem(dataLabel))
	if chosen, err := m.chooseSettled(); err != nil || chosen != "vdc" {
		t.Fatalf("chose %s: %v; want vdc", chosen, err)
	}
}

func TestUnreadableDataDiskIsNotReplacedByAnEmptyOne(t *testing.T) {
	m := newFakeMachine(t)
	m.attachDisk("vdb", minDiskSize, 0, nil)
	failOnError(t, errors.Join(os.Mkdir(m.sys+"/vdc", 0o700), os.Mkdir(m.dev+"/vdc", 0o700))) // reading a folder fails
	_, err := m.chooseSettled()
	wantError(t, err, "vdc cannot be read")

	failOnError(t, errors.Join(os.Remove(m.sys+"/vdc"), os.Remove(m.dev+"/vdc")))
	m.attachDisk("vdc", minDiskSize, 0, fileSystem(dataLabel))
	if chosen, err := m.chooseSettled(); err != nil || chosen != "vdc" {
		t.Fatalf("chose %s: %v; want vdc", chosen, err)
	}
}

func TestDevicesWithoutAMediumDoNotPreventFormatting(t *testing.T) {
	m := newFakeMachine(t)
	m.attachDisk("loop0", 0, 0, nil)
	failOnError(t, os.Mkdir(m.sys+"/nvme0c0n1", 0o700))
	m.attachDisk("vdb", minDiskSize, 0, nil)
	if chosen, err := m.chooseSettled(); err != nil || chosen != "vdb" {
		t.Fatalf("chose %s: %v; want vdb", chosen, err)
	}
}

func TestDisksThatChangeWhileAnEmptyOneIsRead(t *testing.T) {
	for name, change := range map[string]func(*fakeMachine){
		"the data disk comes": func(m *fakeMachine) { m.attachDisk("vdc", minDiskSize, 0, fileSystem(dataLabel)) },
		"another disk takes the name": func(m *fakeMachine) {
			failOnError(t, errors.Join(os.Remove(m.dev+"/vdb"), os.Remove(m.sys+"/vdb")))
			m.attachDisk("vdb", minDiskSize, 0, []byte("photos"))
			failOnError(t, os.WriteFile(m.sys+"/vdb/diskseq", []byte("9\n"), 0o600))
		},
	} {
		m := newFakeMachine(t)
		m.attachDisk("vdb", minDiskSize, 0, nil)
		log.SetOutput(onLine(func(line []byte) {
			if bytes.Contains(line, []byte("reading")) {
				change(m)
			}
		}))
		if _, err := m.chooseSettled(); err == nil || bytes.Contains(m.readFirstSectors("vdb"), []byte(dataLabel)) {
			t.Errorf("%s: vdb was formatted (%v)", name, err)
		}
	}
}

type onLine func([]byte)

func (f onLine) Write(line []byte) (int, error) {
	f(line)
	return len(line), nil
}

func TestPartitionsAreUsedButNeverFormatted(t *testing.T) {
	m := newFakeMachine(t)
	partition := func(name string, content []byte) {
		m.attachDisk(name, minDiskSize, 0, content)
		failOnError(t, os.WriteFile(filepath.Join(m.sys, name, "partition"), nil, 0o600))
	}
	partition("vda2", nil)
	_, err := m.chooseSettled()
	wantError(t, err, "no data disk")
	partition("vda3", fileSystem(dataLabel))
	if chosen, err := m.chooseSettled(); err != nil || chosen != "vda3" {
		t.Fatalf("chose %s: %v; want vda3", chosen, err)
	}
}

// cachingDisk records each state in which a power cut can leave it: any of the writes since the last Sync may be lost.
type cachingDisk struct {
	stored  []byte
	pending map[int64][]byte
	cuts    [][]byte
}

func (d *cachingDisk) WriteAt(data []byte, offset int64) (int, error) {
	d.pending[offset] = data
	return len(data), nil
}

func (d *cachingDisk) Sync() error {
	states := [][]byte{d.stored}
	for offset, data := range d.pending {
		for _, state := range states {
			state = slices.Clone(state)
			copy(state[offset:], data)
			states = append(states, state)
		}
	}
	d.stored, d.cuts = states[len(states)-1], append(d.cuts, states...)
	clear(d.pending)
	return nil
}

func TestPowerCutWhileFormatting(t *testing.T) {
	template := fileSystem(dataLabel)
	device := &cachingDisk{stored: make([]byte, len(template)), pending: map[int64][]byte{}}
	failOnError(t, writeTemplate(device, template))
	if len(device.cuts) != 8+2 || !bytes.Equal(device.stored, template) {
		t.Fatalf("formatting passed through %d states, want 10 that end with the template", len(device.cuts))
	}
	for i, state := range device.cuts {
		m := newFakeMachine(t)
		m.attachDisk("vdb", minDiskSize, 0, state)
		if _, err := m.chooseSettled(); err != nil || !bytes.Equal(m.readFirstSectors("vdb"), template) {
			t.Errorf("after cut %d the next boot has no whole file system: %v", i, err)
		}
	}
}
