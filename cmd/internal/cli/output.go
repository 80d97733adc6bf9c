package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"sync"
)

// result is where the results of a command go. It remembers the first failure: a result that nobody has got is none, whether the
// command looked or not.
type result struct {
	w   io.Writer
	err error
}

func (r *result) Write(b []byte) (int, error) {
	n, err := r.w.Write(b)
	if err != nil && r.err == nil {
		r.err = fmt.Errorf("the result could not be written to standard output: %w", err)
	}
	return n, err
}

// shared is standard error: a command may say there that it waits while it works.
type shared struct {
	mu sync.Mutex
	w  io.Writer
}

func (s *shared) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.w.Write(b)
}

// Print writes a result: v as one line of JSON under --json, else what human writes, without orders to the terminal: see Plain.
func (s *Streams) Print(v any, human func(w io.Writer)) error {
	if s.JSON {
		return s.PrintJSON(v)
	}
	human(plain{s.Out})
	return nil
}

// PrintJSON writes v as one line of JSON to standard output.
func (s *Streams) PrintJSON(v any) error { return writeJSON(s.Out, v) }

func writeJSON(w io.Writer, v any) error {
	var line bytes.Buffer
	enc := json.NewEncoder(&line)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return err
	}
	_, err := plain{w}.Write(line.Bytes())
	return err
}

// Count returns a number with its noun, which must have a regular plural: "1 share", "2 shares".
func Count[N int | uint64](n N, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
