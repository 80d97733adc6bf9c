package prediction

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/measure"
	"github.com/claviger/claviger/internal/measure/grub"
)

// hasBootFiles reports whether the command line names something to boot: an image, or partitions with GRUB.
func (f *Flags) hasBootFiles(image string) bool { return image != "" || f.partitions != nil }

// predictGRUBLog returns the expected event log of a machine that boots GRUB from the partitions.
func (f *Flags) predictGRUBLog(s *cli.Streams, kind measure.Kind) (_ *measure.Log, err error) {
	if f.disk == "" {
		return nil, cli.Usagef("--disk is missing: the partition table of the disk is measured")
	}
	b := measure.GRUBBoot{Kind: kind, Known: make(map[string]string), SecureBoot: f.secureBoot, OldFirmware: f.oldFirmware}
	b.Disk, err = s.ReadStart(f.disk, measure.DiskStart)
	if err != nil {
		return nil, err
	}

	for _, text := range f.known {
		// Split at the last "=", because the question may contain one.
		at := strings.LastIndexByte(text, '=')
		if at <= 0 {
			return nil, cli.Usagef("--known %s: expected QUESTION=ANSWER", text)
		}
		question, answer := text[:at], text[at+1:]
		if earlier, ok := b.Known[question]; ok && earlier != answer {
			return nil, cli.Usagef("--known %s: the question is answered twice", text)
		}
		b.Known[question] = answer
	}

	for _, text := range f.partitions {
		name, directory, ok := strings.Cut(text, "=")
		if !ok || name == "" {
			return nil, cli.Usagef("--partition %s: expected NAME=DIRECTORY, such as hd0,gpt1=/mnt", text)
		}
		if slices.ContainsFunc(b.Partitions, func(p grub.Partition) bool { return p.Name == name }) {
			return nil, cli.Usagef("--partition %s: %s is named twice", text, name)
		}
		// os.Root keeps symbolic links in the image from reaching files of this machine.
		root, err := os.OpenRoot(directory)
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
