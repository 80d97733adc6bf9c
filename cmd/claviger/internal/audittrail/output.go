package audittrail

import (
	"errors"
	"fmt"
	"os"

	"github.com/claviger/claviger/cmd/internal/cli"
)

var errOutputRotated = errors.New("the output file was deleted or renamed, as by a log rotation, so further lines could be lost.\n" +
	"Start the command again with the new file: with the same --cursor, it repeats the last lines. See docs/how-to/audit.md#rotate-the-file")

// outputFile notices a log rotation of the regular file that receives the lines.
type outputFile struct {
	file *os.File
	path string // at the start
	size int64  // at the last check
}

// watchOutput returns nil if the output is not a regular file.
func watchOutput(file *os.File) *outputFile {
	info, err := file.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return nil
	}
	return &outputFile{file: file, path: currentPath(file), size: info.Size()}
}

// currentPath returns the name that an open file has now. It returns "" on other systems than Linux.
func currentPath(file *os.File) string {
	path, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", file.Fd()))
	return path
}

// checkNotRotated fails if the lines that were just written may be lost. A new name is enough for that: a compressor may have
// read the file to its end, and be about to delete it.
func (o *outputFile) checkNotRotated(s *cli.Streams) error {
	info, err := o.file.Stat()
	if err != nil {
		return err
	}
	if isDeleted(info) || currentPath(o.file) != o.path {
		return errOutputRotated
	}
	if info.Size() < o.size {
		s.Notice("warning: the output file was truncated. A rotation with copytruncate can lose lines; see docs/how-to/audit.md#rotate-the-file")
	}
	o.size = info.Size()
	return nil
}

// mayEndWithinLine reports whether a full disk or a crash may have left a part of a line at the end of the output. The cursor
// repeats that line, but a collector could not parse it if it were appended to the part.
func mayEndWithinLine(output *os.File) bool {
	info, err := output.Stat()
	if err != nil || !info.Mode().IsRegular() || info.Size() == 0 {
		return false
	}
	file, err := os.Open(output.Name()) // the output is open only for writing
	if err != nil {
		return true
	}
	defer file.Close()
	var last [1]byte
	_, err = file.ReadAt(last[:], info.Size()-1)
	return err != nil || last[0] != '\n'
}
