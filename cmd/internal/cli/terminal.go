package cli

import (
	"os"

	"golang.org/x/term"
)

// InIsTerminal reports whether standard input is a terminal, at which a person can answer a question.
func (s *Streams) InIsTerminal() bool { return isTerminal(s.In) }

// ErrIsTerminal reports whether standard error is a terminal.
func (s *Streams) ErrIsTerminal() bool {
	if locked, ok := s.Err.(*lockedWriter); ok {
		return isTerminal(locked.w)
	}
	return isTerminal(s.Err)
}

func isTerminal(stream any) bool {
	file, ok := stream.(*os.File)
	return ok && term.IsTerminal(int(file.Fd()))
}

// OutIsTerminal reports whether standard output is a character device, such as a terminal, and not a file or a pipe.
func (s *Streams) OutIsTerminal() bool {
	w := s.Out
	if r, ok := w.(*resultWriter); ok {
		w = r.w
	}
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}
