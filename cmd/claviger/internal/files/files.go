// Package files reads evidence and keys for commands, and writes their results. It writes files atomically, and does not
// follow symbolic links that another user may have planted.
package files

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// Output is a file that a command writes when it finishes. The command opens it first, so that a missing directory or a
// full disk is detected before the command does work that cannot be repeated. A nil Output discards what is written.
type Output struct {
	draft  *durable.Draft // set for a regular file
	name   string
	device *os.File // set for anything else, such as /dev/stdout
}

// reservedSpace is the number of bytes that Open reserves on the disk.
const reservedSpace = 64 << 10

// descriptorName matches the names of a process's open file descriptors.
var descriptorName = lazyregexp.New(`^(/dev/std(out|err)|/(dev|proc/self)/fd/[0-9]+)$`)

// Open prepares to write a file. It returns nil for the empty name. An existing file is unchanged until Write.
// It refuses a broken link, whose target may be on a volume that is not mounted.
func Open(name string) (*Output, error) {
	if target, err := os.Readlink(name); err == nil && !isForeignLink(name) {
		if _, err := os.Stat(name); err != nil {
			return nil, cli.Usagef("%s is a broken link to %s: specify that file, or create it empty first", name, target)
		}
	}
	return openOutput(name)
}

func openOutput(name string) (*Output, error) {
	if name == "" {
		return nil, nil
	}
	if name == "-" {
		return nil, cli.Usagef("a file cannot be called -; standard output is for the result of the command, and /dev/stdout for the file")
	}
	if descriptorName.MatchString(name) { // the shell has opened it, perhaps with >>, so it must not be replaced
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_APPEND, 0)
		return &Output{device: f}, err
	}
	if isForeignLink(name) {
		return nil, fmt.Errorf("%s is a link that another user has put into a shared directory: specify a file elsewhere", name)
	}
	if to, err := filepath.EvalSymlinks(name); err == nil {
		name = to
	}
	mode := os.FileMode(0o644)
	info, err := os.Stat(name)
	switch {
	case err != nil: // the file is new, or durable.Begin will report the problem
	case info.IsDir():
		return nil, cli.Usagef("%s is a directory; specify a file", name)
	case !info.Mode().IsRegular():
		f, err := os.OpenFile(name, os.O_WRONLY, 0)
		return &Output{device: f}, err
	default:
		mode = info.Mode().Perm()
	}
	draft, err := durable.Begin(name, mode)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, cli.Usagef("%s: the directory does not exist; make it, or mount what should be there", name)
	}
	if err != nil {
		return nil, fmt.Errorf("%s cannot be written: %w", name, err)
	}
	if _, err := draft.Write(make([]byte, reservedSpace)); err != nil {
		draft.Drop()
		return nil, fmt.Errorf("%s cannot be written: %w", name, err)
	}
	return &Output{draft: draft, name: name}, nil
}

// Drop discards the prepared file, unless it has been written.
func (o *Output) Drop() {
	switch {
	case o == nil:
	case o.draft != nil:
		o.draft.Drop()
	default:
		_ = o.device.Close()
	}
}

// Write replaces the file atomically, so that readers see either the old or the new contents. An existing file keeps its
// permissions, and a new one is readable by everybody.
func (o *Output) Write(raw []byte) error {
	if o == nil {
		return nil
	}
	defer o.Drop()
	if o.draft == nil {
		_, err := o.device.Write(raw)
		return err
	}
	_, writeErr := o.draft.WriteAt(raw, 0)
	truncateErr := o.draft.Truncate(int64(len(raw))) // drop the rest of the reserved space
	if err := errors.Join(writeErr, truncateErr); err != nil {
		return err
	}
	err := o.draft.Replace()
	if errors.Is(err, syscall.EBUSY) { // the file is a mount point
		return overwrite(o.name, raw)
	}
	return err
}

// overwrite writes a file in place. It is for a file that cannot be replaced because it is a mount point, as is common in
// containers. Readers may see partial contents.
func overwrite(name string, raw []byte) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(raw)
	return errors.Join(err, f.Truncate(int64(len(raw))), f.Sync(), f.Close())
}

// Replace calls Open and Write.
func Replace(name string, raw []byte) error {
	o, err := Open(name)
	if err != nil {
		return err
	}
	return o.Write(raw)
}

// realPath returns the absolute path of a file with all links resolved. The file need not exist.
func realPath(name string) (string, error) {
	name, err := filepath.Abs(name)
	if err != nil {
		return "", err
	}
	resolved, err := filepath.EvalSymlinks(name)
	if parent := filepath.Dir(name); errors.Is(err, fs.ErrNotExist) && parent != name { // resolve the closest ancestor that exists
		resolved, err = realPath(parent)
		resolved = filepath.Join(resolved, filepath.Base(name))
	}
	return resolved, err
}

// Outside resolves the links in a path, and reports whether the result is outside dir. A path that cannot be resolved counts
// as outside.
func Outside(dir, path string) (resolved string, outside bool) {
	resolvedDir, err := realPath(dir)
	if err != nil {
		return dir, true
	}
	resolved, err = realPath(path)
	if err != nil {
		return path, true
	}
	rel, err := filepath.Rel(resolvedDir, resolved)
	return resolved, err != nil || !filepath.IsLocal(rel)
}

// StaysBelow returns an error if a path resolves to a place outside dir. Use it when a command chooses a file name in a
// folder that somebody else may have prepared, such as a project or a disk with a statement. A link in that folder could
// otherwise make the command replace any of the user's files.
func StaysBelow(dir, path string) error {
	if resolved, outside := Outside(dir, path); outside {
		return fmt.Errorf("%s leads to %s, which is outside of %s: nothing was written there; if a link is in the way, delete it", path, resolved, dir)
	}
	return nil
}

// OpenBelow is like Open after StaysBelow, but replaces a broken link, which somebody else may have made.
func OpenBelow(dir, name string) (*Output, error) {
	if err := StaysBelow(dir, name); err != nil {
		return nil, err
	}
	return openOutput(name)
}

// ReplaceBelow calls OpenBelow and Write.
func ReplaceBelow(dir, name string, raw []byte) error {
	o, err := OpenBelow(dir, name)
	if err != nil {
		return err
	}
	return o.Write(raw)
}

// WriteNew writes a file that must not exist yet, readable by its owner only.
func WriteNew(name string, raw []byte) error { return durable.Create(name, raw, 0o600) }

// Keeps returns an error if writing the output file would destroy one of the precious files. Those are inputs that cannot be
// recreated, such as an operator's key, its journal, or a share of the recovery key.
func Keeps(out string, precious []string) error {
	to, err := os.Stat(out)
	if err != nil {
		return nil // out does not exist, so nothing can be lost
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

// ReadKey reads a secret key of 32 bytes in hex. If the file is malformed, the error's text is malformedFormat, formatted
// with the file's name. Errors never contain the key.
func ReadKey(s *cli.Streams, name, malformedFormat string) ([]byte, error) {
	text, err := s.ReadKeyText(name, maxKeyText)
	if err != nil {
		return nil, err
	}
	key, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil || len(key) != 32 {
		return nil, cli.Usagef(malformedFormat, name)
	}
	return key, nil
}
