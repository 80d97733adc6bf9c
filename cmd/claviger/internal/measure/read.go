package measure

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/claviger/claviger/attest/measure"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// readFile reads an input that is parsed in memory. A disk is refused by its first bytes, because it is the large file that lies
// beside the right one.
func readFile(s *cli.Streams, name, what string, limit int64) ([]byte, error) {
	if info, err := os.Stat(name); err == nil && (info.Mode().IsRegular() || info.Mode().Type() == os.ModeDevice) {
		start, err := s.ReadStart(name, measure.DiskStart)
		if err != nil {
			return nil, err
		}
		if kind := files.KindOf(start); kind.IsDisk() {
			return nil, cli.Usagef("%s is no %s: it is %s", name, what, kind)
		}
	}
	return s.ReadFile(name, limit)
}

// refused is the error of a parser, with the name of the file. A file of another kind is named for what it is.
func refused(name string, raw []byte, want files.Kind, err error) error {
	if kind := files.KindOf(raw); kind != "" && kind != want {
		return fmt.Errorf("%s: %w: it is %s", name, err, kind)
	}
	return fmt.Errorf("%s: %w", name, err)
}

// openInitrd returns the initial file system as a stream, or nil if there is none. It only has to be hashed.
func (f *flags) openInitrd(s *cli.Streams) (_ io.Reader, done func(), err error) {
	if f.initrd == "" {
		return nil, func() {}, nil
	}
	in, _, err := s.Open(f.initrd, measure.MaxImage)
	if err != nil {
		return nil, nil, err
	}
	return in, func() { in.Close() }, nil
}

// diskError names the disk in an error about it.
func (f *flags) diskError(disk []byte, err error) error {
	if errors.Is(err, measure.ErrDisk) {
		return refused("--disk "+f.disk, disk, files.RawDisk, err)
	}
	return err
}
