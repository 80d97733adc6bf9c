package measure

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest/measure"
	"github.com/claviger/claviger/attest/measure/grub"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// files reports whether there is something that a machine boots: an image, or partitions with GRUB.
func (f *flags) files(image string) bool { return image != "" || f.partitions != nil }

// grub is the log to be expected of a machine that boots GRUB from the partitions.
func (f *flags) grub(s *cli.Streams, kind measure.Kind) (_ *measure.Log, err error) {
	if f.disk == "" {
		return nil, cli.Usagef("--disk is missing: the partition table of the disk is measured")
	}
	b := measure.GRUBBoot{Kind: kind, Known: make(map[string]string), SecureBoot: f.secureBoot, OldFirmware: f.oldFirmware}
	if b.Disk, err = s.ReadStart(f.disk, measure.DiskStart); err != nil {
		return nil, err
	}
	for _, text := range f.known {
		at := strings.LastIndexByte(text, '=')
		if at <= 0 {
			return nil, cli.Usagef("--known %s: expected QUESTION=ANSWER", text)
		}
		if before, twice := b.Known[text[:at]]; twice && before != text[at+1:] {
			return nil, cli.Usagef("--known %s: the question is answered twice", text)
		}
		b.Known[text[:at]] = text[at+1:]
	}
	for _, text := range f.partitions {
		name, directory, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, cli.Usagef("--partition %s: expected NAME=DIRECTORY, such as hd0,gpt1=/mnt", text)
		}
		if slices.ContainsFunc(b.Partitions, func(p grub.Partition) bool { return p.Name == name }) {
			return nil, cli.Usagef("--partition %s: %s is named twice", text, name)
		}
		root, err := os.OpenRoot(directory) // links in the image must not lead to files of this machine
		if errors.Is(err, os.ErrNotExist) {
			return nil, cli.Usagef("--partition %s: the directory does not exist", text)
		}
		if err != nil {
			return nil, err
		}
		defer root.Close()
		b.Partitions = append(b.Partitions, grub.Partition{Name: name, Files: root.FS()})
	}
	l, err := b.Log()
	if errors.Is(err, grub.ErrUnknown) {
		err = fmt.Errorf("%w. Supply the answer with --known", err)
	}
	return l, f.diskError(b.Disk, err)
}
