package journal

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
)

const (
	maxLine     = 1 << 20 // bytes; far more than the largest statement with its signatures
	maxFollowed = 32      // files
)

// followed remembers what this process has read of its journals, by path. A server consults its journal before each
// signature, and must not parse a year of entries each time.
var followed = struct {
	sync.Mutex
	files map[string]*followedFile
}{files: map[string]*followedFile{}}

// followedFile is the start of a journal, up to the end of a line.
type followedFile struct {
	info     fs.FileInfo
	offset   int64
	lines    int
	lastLine []byte
	entries  []Entry
	kept     int   // bytes of the lines of entries
	damage   error // the first unusable line
}

// Statements returns the intact entries about one cluster, except for the writes of secrets. It ignores missing files. If
// a journal is unreadable or damaged, it returns an error together with all entries that it could read.
func Statements(s *cli.Streams, paths []string, cluster api.ID) (all []Entry, incomplete error) {
	for _, path := range paths {
		entries, err := followFile(s, path)
		if !errors.Is(err, fs.ErrNotExist) {
			incomplete = cmp.Or(incomplete, err)
		}
		for _, e := range entries {
			if e.Cluster == cluster && e.Secret == "" {
				all = append(all, e)
			}
		}
	}
	return all, incomplete
}

// followFile reads only what was appended since the last call, unless the file was replaced or edited.
func followFile(s *cli.Streams, path string) ([]Entry, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() || isWideText(file) {
		entries, damage, err := Read(s, path)
		return entries, cmp.Or(append(damage, err)...)
	}

	followed.Lock()
	defer followed.Unlock()
	info, err = file.Stat() // this process may have appended meanwhile
	if err != nil {
		return nil, err
	}
	f := followed.files[path]
	if f == nil || !f.isStartOf(file, info) {
		if len(followed.files) >= maxFollowed {
			clear(followed.files)
		}
		f = &followedFile{}
		followed.files[path] = f
	}
	f.info = info
	return f.readAppended(path, io.NewSectionReader(file, f.offset, info.Size()-f.offset))
}

func (f *followedFile) isStartOf(file *os.File, info fs.FileInfo) bool {
	wasRewritten := info.Size() <= f.info.Size() && !info.ModTime().Equal(f.info.ModTime())
	if !os.SameFile(f.info, info) || wasRewritten || info.Size() < f.offset {
		return false
	}
	line := make([]byte, len(f.lastLine))
	_, err := file.ReadAt(line, f.offset-int64(len(line)))
	return err == nil && bytes.Equal(line, f.lastLine)
}

func (f *followedFile) readAppended(path string, appended *io.SectionReader) ([]Entry, error) {
	lines := bufio.NewReaderSize(appended, int(min(appended.Size()+1, maxLine)))
	for f.kept <= maxFile {
		line, err := lines.ReadSlice('\n') // a longer line arrives in pieces, which count as damage
		if errors.Is(err, io.EOF) {
			// Another command may be about to complete the last line, so the next call reads it again.
			whole := followedFile{lines: f.lines, entries: slices.Clip(f.entries), damage: f.damage}
			whole.addLine(path, line)
			return whole.entries, whole.damage
		}
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return f.entries, err
		}
		f.addLine(path, line)
	}
	return f.entries, fmt.Errorf("%s has more than %d MiB of statements", path, maxFile>>20)
}

func (f *followedFile) addLine(path string, line []byte) {
	f.offset += int64(len(line))
	f.lines++
	f.lastLine = append(f.lastLine[:0], line...)
	line = bytes.TrimSpace(bytes.TrimPrefix(line, []byte("\ufeff")))
	if len(line) == 0 || isSecretLine(line) {
		return
	}
	e, err := parseLine(line, fmt.Sprintf("%s, line %d", path, f.lines))
	if err != nil {
		f.damage = cmp.Or(f.damage, err)
		return
	}
	f.entries = append(f.entries, e)
	f.kept += len(line)
}

// isSecretLine recognises an intact write of a secret, in a fraction of the time that decoding it takes.
func isSecretLine(line []byte) bool {
	head, rest, _ := bytes.Cut(line, []byte(`","entry":`))
	entry := bytes.TrimSuffix(rest, []byte("}"))
	if !bytes.Contains(entry, []byte(`,"secret":"`)) {
		return false
	}
	return string(head) == fmt.Sprintf(`{"version":%d,"sha256":"%x`, formatVersion, sha256.Sum256(entry))
}

// isWideText reports whether an editor has saved the file as UTF-16 or UTF-32, which puts a zero byte near its start.
func isWideText(file *os.File) bool {
	first := make([]byte, 4)
	n, _ := file.ReadAt(first, 0)
	return bytes.Contains(first[:n], []byte{0})
}
