// Package files is how commands read evidence and keys, and write their results: as a whole or not at all, and never through a link of somebody
// else.
package files

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
)

// Output is a file that a command writes at its end. Opening it early shows what would be in the way: a folder that is missing, a disk
// that is full. What the command does in between may not be done twice. A nil output is a file that nobody wants.
type Output struct {
	draft  *durable.Draft // of a regular file
	name   string
	device *os.File // what is no regular file, such as /dev/stdout
}

// outputSpace is taken on the disk before it is needed, in bytes.
const outputSpace = 64 << 10

// descriptor matches the names of files that a process has open.
var descriptor = regexp.MustCompile(`^(/dev/std(out|err)|/(dev|proc/self)/fd/[0-9]+)$`)

// Open prepares a file with a name; the empty name is none. The file that is there stays until write.
func Open(name string) (*Output, error) {
	if name == "" {
		return nil, nil
	}
	if name == "-" {
		return nil, cli.Usagef("a file cannot be called -; standard output is for the result of the command, and /dev/stdout for the file")
	}
	if descriptor.MatchString(name) { // the shell has opened it, perhaps with >>, so it must not be replaced
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_APPEND, 0)
		return &Output{device: f}, err
	}
	if foreignLink(name) {
		return nil, fmt.Errorf("%s is a link that another user has put into a shared directory: specify a file elsewhere", name)
	}
	if to, err := filepath.EvalSymlinks(name); err == nil {
		name = to
	}
	mode := os.FileMode(0o644)
	switch at, err := os.Stat(name); {
	case err != nil: // it will be new, or Begin says why not
	case at.IsDir():
		return nil, cli.Usagef("%s is a directory; specify a file", name)
	case !at.Mode().IsRegular():
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		return &Output{device: f}, err
	default:
		mode = at.Mode().Perm()
	}
	draft, err := durable.Begin(name, mode)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s: the directory does not exist; make it, or mount what should be there", name)
	}
	if err != nil {
		return nil, fmt.Errorf("%s cannot be written: %w", name, err)
	}
	if _, err := draft.Write(make([]byte, outputSpace)); err != nil {
		draft.Drop()
		return nil, fmt.Errorf("%s cannot be written: %w", name, err)
	}
	return &Output{draft: draft, name: name}, nil
}

// Drop removes what was prepared, unless it has been written.
func (o *Output) Drop() {
	switch {
	case o == nil:
	case o.draft != nil:
		o.draft.Drop()
	default:
		_ = o.device.Close()
	}
}

// Write writes the file as a whole, readable by everybody unless it was not before: readers see the old one or the new one.
func (o *Output) Write(raw []byte) error {
	if o == nil {
		return nil
	}
	defer o.Drop()
	if o.draft == nil {
		_, err := o.device.Write(raw)
		return err
	}
	_, err := o.draft.WriteAt(raw, 0)
	if err = errors.Join(err, o.draft.Truncate(int64(len(raw)))); err != nil {
		return err
	}
	if err = o.draft.Replace(); errors.Is(err, syscall.EBUSY) {
		return overwrite(o.name, raw)
	}
	return err
}

// overwrite writes a file that is a mount point, as single files are in containers. Readers may see a part of it.
func overwrite(name string, raw []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(raw)
	return errors.Join(err, f.Truncate(int64(len(raw))), f.Sync(), f.Close())
}

// Replace is Open and write.
func Replace(name string, raw []byte) error {
	o, err := Open(name)
	if err != nil {
		return err
	}
	return o.Write(raw)
}

// realPath returns where a file is, or would be if it is new, without links.
func realPath(name string) (string, error) {
	name, err := filepath.Abs(name)
	if err != nil {
		return "", err
	}
	real, err := filepath.EvalSymlinks(name)
	if above := filepath.Dir(name); errors.Is(err, fs.ErrNotExist) && above != name {
		real, err = realPath(above)
		real = filepath.Join(real, filepath.Base(name))
	}
	return real, err
}

// Outside returns where a file really is, if that is not below a folder.
func Outside(dir, name string) (real string, yes bool) {
	below, err := realPath(dir)
	if err != nil {
		return dir, true
	}
	if real, err = realPath(name); err != nil {
		return name, true
	}
	rel, err := filepath.Rel(below, real)
	return real, err != nil || !filepath.IsLocal(rel)
}

// StaysBelow refuses a file that a command names by itself, in a folder that others may have made: a project, or a disk with a
// statement. A link in it would otherwise choose which file of ours is replaced.
func StaysBelow(dir, name string) error {
	if real, yes := Outside(dir, name); yes {
		return fmt.Errorf("%s leads to %s, which is outside of %s: nothing was written there; if a link is in the way, delete it", name, real, dir)
	}
	return nil
}

// OpenBelow is Open for a file that StaysBelow.
func OpenBelow(dir, name string) (*Output, error) {
	if err := StaysBelow(dir, name); err != nil {
		return nil, err
	}
	return Open(name)
}

// ReplaceBelow is OpenBelow and write.
func ReplaceBelow(dir, name string, raw []byte) error {
	o, err := OpenBelow(dir, name)
	if err != nil {
		return err
	}
	return o.Write(raw)
}

// WriteNew writes a file that must not exist yet, readable by its owner only.
func WriteNew(name string, raw []byte) error { return durable.Create(name, raw, 0o600) }

// Keeps refuses to write to one of the files that a command reads and that cannot be made again: an operator's key, what is
// remembered beside it, a share of a recovery key. Replace would leave nothing of it.
func Keeps(out string, precious []string) error {
	to, err := os.Stat(out)
	if err != nil {
		return nil // nothing is there to be lost
	}
	for _, name := range precious {
		if from, err := os.Stat(name); err == nil && os.SameFile(from, to) {
			return cli.Usagef("--out %s would overwrite an input file that cannot be recreated: choose another name", out)
		}
	}
	return nil
}

// maxKeyText bounds a file with a secret key, in bytes.
const maxKeyText = 4 << 10

// ReadKey reads a secret key of 32 bytes, which other commands have written in hex. The refusal has a place for the name of the file. Errors
// do not repeat the key.
func ReadKey(s *cli.Streams, name, refusal string) ([]byte, error) {
	text, err := s.ReadText(name, maxKeyText)
	if err != nil {
		return nil, err
	}
	key, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(key) != 32 {
		return nil, cli.Usagef(refusal, name)
	}
	return key, nil
}
