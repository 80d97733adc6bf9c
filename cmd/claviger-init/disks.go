//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

const (
	dataLabel  = "claviger"
	inboxLabel = "claviger-in" // a disk with which the VM's owner delivers files to the data folder

	sectorSize       = 512
	superblockOffset = 1024 // ext4 has its magic number and its label in this sector
	minDiskSize      = 64 << 20

	// Models of NVMe disks on EC2.
	ebsModel           = "Amazon Elastic Block Store"
	instanceStoreModel = "Amazon EC2 NVMe Instance Storage" // loses its data when the instance stops, and cannot be detached
)

// espType is the type GUID of an EFI system partition, in the byte order of a GPT entry.
const espType = "\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b"

var errNotEmpty = errors.New("is not empty, and has no ext4 file system with the label " + dataLabel + ". It was not modified")

// disk describes a block device. A disk that is detached and attached again compares unequal, because its sequence changes.
type disk struct {
	path      string
	sequence  string // the kernel's diskseq, which is new for each attachment
	size      int64
	label     string // of its ext4 file system
	model     string
	partition bool
	bootable  bool   // its first partition is an EFI partition, as in the image
	readError string // why the label could not be read; usually empty
}

// diskFolders says where the kernel shows block devices.
type diskFolders struct{ sys, dev string }

// listDisks returns the disks and partitions, including those that cannot be read.
func (f diskFolders) listDisks() (disks []disk) {
	entries, _ := os.ReadDir(f.sys)
	for _, entry := range entries {
		d := disk{path: filepath.Join(f.dev, entry.Name())}
		folder := filepath.Join(f.sys, entry.Name())
		if _, err := os.Stat(folder + "/partition"); err == nil {
			d.partition = true
			folder += "/.." // the sequence and the model belong to the whole disk
		}
		sequence, _ := os.ReadFile(folder + "/diskseq")
		model, _ := os.ReadFile(folder + "/device/model")
		d.model = strings.TrimSpace(string(model))
		d.sequence = string(sequence)
		err := d.readSuperblock()
		if hasNoMedium(err) {
			continue
		}
		if err != nil {
			d.readError = err.Error()
		}
		disks = append(disks, d)
	}
	return disks
}

// readSuperblock reads the device and sets d.size, d.label and d.bootable.
func (d *disk) readSuperblock() error {
	device, err := os.Open(d.path)
	if err != nil {
		return err
	}
	defer device.Close()
	sector := make([]byte, sectorSize)
	if _, err := device.ReadAt(sector, superblockOffset); err != nil {
		return err
	}
	d.size, _ = device.Seek(0, io.SeekEnd)
	magic := sector[0x38:0x3a]      // s_magic
	volumeName := sector[0x78:0x88] // s_volume_name
	if string(magic) == "\x53\xef" {
		d.label, _, _ = strings.Cut(string(volumeName), "\x00")
	}
	// On a disk with a GPT, the same sector begins with the type of the first partition.
	d.bootable = string(sector[:len(espType)]) == espType
	return nil
}

// hasNoMedium reports whether err shows that a device cannot contain data. Examples are an empty drive, an unused loop
// device and a hidden NVMe path.
func hasNoMedium(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ENOMEDIUM) || errors.Is(err, syscall.ENXIO)
}

// diskChooser finds the data disk, or creates it by formatting an empty disk.
type diskChooser struct {
	templateFile string
	template     []byte         // loaded on first use
	previous     []disk         // the disks that the previous call saw
	emptyResults map[disk]error // caches the results of checkEmpty for these disks, because it reads a whole disk
}

// chooseDataDisk returns the only disk with the data label. If no disk has the label and exactly one is empty, it formats
// that disk and returns it.
func (c *diskChooser) chooseDataDisk(ctx context.Context, list func() []disk) (disk, error) {
	disks := list()
	// The disks have settled if the previous call saw the same ones.
	settled := c.emptyResults != nil && slices.Equal(disks, c.previous)
	if !settled {
		c.previous = disks
		c.emptyResults = map[disk]error{}
	}
	labelled := slices.DeleteFunc(slices.Clone(disks), func(d disk) bool { return d.label != dataLabel })
	switch {
	case len(labelled) == 1:
		return labelled[0], nil
	case len(labelled) > 1:
		return disk{}, fmt.Errorf("%s and %s both have the label %s: detach one", labelled[0].path, labelled[1].path, dataLabel)
	case !settled: // the disk with the data may appear a moment after an empty one
		return disk{}, errors.New("looking for the data disk")
	}

	for _, d := range disks {
		if d.readError != "" && d.model != instanceStoreModel {
			return disk{}, fmt.Errorf("%s cannot be read and may be the data disk, so no disk is formatted: repair or detach it (%s)", d.path, d.readError)
		}
	}
	empty, err := c.findEmpty(ctx, disks)
	if err != nil {
		return disk{}, err
	}
	// Reading can take minutes. Meanwhile the data disk may have been attached, or another disk may have taken over the
	// device name of the empty one.
	if !slices.Equal(list(), disks) {
		return disk{}, errors.New("the disks have changed: looking again")
	}
	return empty, formatDisk(empty.path, c.template)
}

// findEmpty returns the only empty disk. If there is none, the error explains why each candidate is unsuitable.
func (c *diskChooser) findEmpty(ctx context.Context, disks []disk) (_ disk, err error) {
	if c.template == nil {
		c.template, err = readTemplate(c.templateFile)
		if err != nil {
			return disk{}, err
		}
	}

	var empty []disk
	problems := "no data disk: attach an empty disk, or one with an ext4 file system and the label " + dataLabel
	for _, d := range disks {
		if d.partition || d.bootable || d.label == inboxLabel || d.model == instanceStoreModel {
			continue
		}
		err, known := c.emptyResults[d]
		if !known {
			err = checkEmpty(ctx, d, c.template)
		}
		if err == nil || err == errNotEmpty { // cache only a definite result; after any other error, check the disk again
			c.emptyResults[d] = err
		}
		if err != nil {
			problems += fmt.Sprintf(". %s %v", d.path, err)
		} else {
			empty = append(empty, d)
		}
		if err == errNotEmpty && d.model == ebsModel {
			problems += ". A new EBS volume with encryption may read as random bytes: use an unencrypted volume, or create the file system yourself"
		}
	}

	switch len(empty) {
	case 0:
		return disk{}, errors.New(problems)
	case 1:
		return empty[0], nil
	}
	return disk{}, fmt.Errorf("%s and %s are both empty: detach one", empty[0].path, empty[1].path)
}
