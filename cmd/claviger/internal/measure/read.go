package measure

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/claviger/claviger/attest/measure"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
)

// readFile reads an input that is parsed in memory.
func readFile(s *cli.Streams, name, what string, limit int64) ([]byte, error) {
	if err := refuseDisk(s, name, what); err != nil {
		return nil, err
	}
	return s.ReadFile(name, limit)
}

// refuseDisk refuses a disk or an enclave image by its first bytes, because it is the large file that lies beside the right one.
func refuseDisk(s *cli.Streams, name, what string) error {
	if info, err := os.Stat(name); err != nil || (!info.Mode().IsRegular() && info.Mode().Type() != os.ModeDevice) {
		return nil
	}
	start, err := s.ReadStart(name, measure.DiskStart)
	if kind := files.KindOf(start); err == nil && (kind.IsDisk() || kind == files.EIF) {
		return cli.Usagef("%s is not a valid %s: it is %s", name, what, kind)
	}
	return err
}

// imageFile is a kernel or a unified kernel image that stays on a disk.
type imageFile struct {
	content *io.SectionReader
	start   []byte
	close   func()
}

// openImage opens an image. Its parts are not read in their order, so a pipe goes into a temporary file first.
func openImage(s *cli.Streams, name, what string) (*imageFile, error) {
	if err := refuseDisk(s, name, what); err != nil {
		return nil, err
	}
	in, size, err := s.Open(name, measure.MaxImage)
	if err != nil {
		return nil, err
	}
	defer in.Close()
	start, err := io.ReadAll(io.LimitReader(in, measure.DiskStart))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if len(start) < measure.DiskStart {
		return &imageFile{io.NewSectionReader(bytes.NewReader(start), 0, int64(len(start))), start, func() {}}, nil
	}
	if size > 0 {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		return &imageFile{io.NewSectionReader(f, 0, size), start, func() { f.Close() }}, nil
	}
	f, err := os.CreateTemp("", "claviger-image-")
	if err != nil {
		return nil, fmt.Errorf("an image from a pipe needs a temporary file; set TMPDIR, or name a file: %w", err)
	}
	done := func() { f.Close() }
	if os.Remove(f.Name()) != nil { // Windows removes no open file
		done = func() { f.Close(); os.Remove(f.Name()) }
	}
	if size, err = io.Copy(f, io.MultiReader(bytes.NewReader(start), in)); err != nil {
		done()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return &imageFile{io.NewSectionReader(f, 0, size), start, done}, nil
}

// refused is the error of a parser, with the name of the file. A file of another kind is named for what it is.
func refused(name string, raw []byte, want files.Kind, err error) error {
	switch kind := files.KindOf(raw); {
	case want == files.EventLog && kind != "" && kind != want: // the parser's guess would mislead
		return fmt.Errorf("%s: %w: it is %s", name, measure.ErrLogFormat, kind)
	case kind != "" && kind != want:
		return fmt.Errorf("%s: %w: it is %s", name, err, kind)
	case len(raw) == 0 && want != files.EventLog:
		return fmt.Errorf("%s: %w: the file is empty", name, err)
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
