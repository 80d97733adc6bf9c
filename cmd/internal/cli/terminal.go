package cli

import "os"

// OutIsTerminal reports whether standard output may be a terminal, and is no file or pipe.
func (s *Streams) OutIsTerminal() bool {
	w := s.Out
	if r, ok := w.(*result); ok {
		w = r.w
	}
	file, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.Mode()&os.ModeCharDevice != 0
}
