package cli

import "os"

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
