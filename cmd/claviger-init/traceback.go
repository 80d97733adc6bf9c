//go:build linux

package main

import (
	"bytes"
	"io"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// machineWord matches a hexadecimal number with the prefix 0x. It also matches a line of the Go runtime's memory dumps,
// from the address, which has no prefix, to the end of the line.
var machineWord = lazyregexp.New(`0x[0-9a-f]+|\b[0-9a-f]{8,16}: .*`)

// tracebackFilter masks the numbers in a crash report of the daemon. Go prints the registers and arguments of all threads,
// which can contain parts of keys, and the host reads the console. Log lines, function names and line numbers are kept.
type tracebackFilter struct {
	console io.Writer
	line    []byte
}

const maxConsoleLine = 16 << 10 // bytes; the rest is dropped

// Write never fails, because a broken console must not close the daemon's standard error.
func (f *tracebackFilter) Write(p []byte) (int, error) {
	for piece := range bytes.Lines(p) {
		text, ended := bytes.CutSuffix(piece, []byte("\n"))
		space := maxConsoleLine - len(f.line)
		f.line = append(f.line, text[:min(len(text), space)]...)
		if !ended {
			break
		}
		isLogLine := bytes.HasPrefix(f.line, []byte("time=")) || bytes.HasPrefix(f.line, []byte(`{"time":`))
		if !isLogLine {
			f.line = machineWord.ReplaceAll(f.line, []byte("0x_"))
		}
		_, _ = f.console.Write(append(f.line, '\n'))
		f.line = f.line[:0]
	}
	return len(p), nil
}
