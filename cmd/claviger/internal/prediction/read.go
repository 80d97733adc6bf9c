package prediction

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/measure"
)

// readFile reads an input that is parsed in memory.
func readFile(s *cli.Streams, name, what string, limit int64) ([]byte, error) {
	if err := refuseDisk(s, name, what); err != nil {
		return nil, err
	}
	return s.ReadFile(name, limit)
}

// refuseDisk returns an error if a file begins like a disk or an enclave image. Such a file often lies next to the intended
// one, and is too large to read whole. Pipes are not checked, because they can be read only once.
func refuseDisk(s *cli.Streams, name, what string) error {
	info, err := os.Stat(name)
	if err != nil {
		return nil // the caller reports this when it opens the file
	}
	if !info.Mode().IsRegular() && info.Mode().Type() != os.ModeDevice {
		return nil
	}
	start, err := s.ReadStart(name, measure.DiskStart)
	if err != nil {
		return err
	}
	if kind := files.KindOf(start); kind.IsDisk() || kind == files.EIF {
		return cli.Usagef("%s is not a valid %s: it is %s", name, what, kind)
	}
	return nil
}

// imageFile is an open kernel or unified kernel image. It is read on demand, and not loaded into memory.
type imageFile struct {
	content *io.SectionReader
	start   []byte // the first bytes, to recognise a file of another kind
	close   func()
}

// openImage opens an image for random access. Input from a pipe is first copied to a temporary file, unless it is small.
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
		// start already holds the whole file.
		content := io.NewSectionReader(bytes.NewReader(start), 0, int64(len(start)))
		return &imageFile{content: content, start: start, close: func() {}}, nil
	}
	if size > 0 {
		// The size is known, so this is a regular file, which can be opened again.
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		return &imageFile{content: io.NewSectionReader(f, 0, size), start: start, close: func() { f.Close() }}, nil
	}
	return spoolImage(name, start, in)
}

// spoolImage copies an image from a pipe to a temporary file: first the bytes that were already read, and then the rest.
func spoolImage(name string, start []byte, rest io.Reader) (*imageFile, error) {
	f, err := os.CreateTemp("", "claviger-image-")
	if err != nil {
		return nil, fmt.Errorf("an image from a pipe needs a temporary file; set TMPDIR, or name a file: %w", err)
	}
	// Remove the file at once if possible. Windows cannot remove an open file.
	removed := os.Remove(f.Name()) == nil
	done := func() {
		f.Close()
		if !removed {
			os.Remove(f.Name())
		}
	}

	size, err := io.Copy(f, io.MultiReader(bytes.NewReader(start), rest))
	if err != nil {
		done()
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return &imageFile{content: io.NewSectionReader(f, 0, size), start: start, close: done}, nil
}

// describeParseError adds the file name to a parser's error. If the file is recognisably not of the wanted kind, the error
// says what it is.
func describeParseError(name string, raw []byte, want files.Kind, err error) error {
	kind := files.KindOf(raw)
	switch {
	case want == files.EventLog && kind != "" && kind != want:
		// Drop the log parser's own diagnosis, which would be misleading.
		return fmt.Errorf("%s: %w: it is %s", name, measure.ErrLogFormat, kind)
	case kind != "" && kind != want:
		return fmt.Errorf("%s: %w: it is %s", name, err, kind)
	case len(raw) == 0 && want != files.EventLog:
		return fmt.Errorf("%s: %w: the file is empty", name, err)
	}
	return fmt.Errorf("%s: %w", name, err)
}

// openInitrd returns the initrd as a stream, or nil if there is none. A stream suffices, because the initrd is only hashed.
func (f *Flags) openInitrd(s *cli.Streams) (_ io.Reader, done func(), err error) {
	if f.initrd == "" {
		return nil, func() {}, nil
	}
	in, _, err := s.Open(f.initrd, measure.MaxImage)
	if err != nil {
		return nil, nil, err
	}
	return in, func() { in.Close() }, nil
}

// diskError adds the name of the --disk file to an error about the disk. Other errors are returned unchanged.
func (f *Flags) diskError(disk []byte, err error) error {
	if errors.Is(err, measure.ErrDisk) {
		return describeParseError("--disk "+f.disk, disk, files.RawDisk, err)
	}
	return err
}
