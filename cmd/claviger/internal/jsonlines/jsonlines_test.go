package jsonlines

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/textfile"
)

// readLines returns the lines that a Judge receives for the input, and their errors.
func readLines(t *testing.T, input string) (lines []string, lineErrs error) {
	t.Helper()
	s := &cli.Streams{In: strings.NewReader(input), Out: new(strings.Builder)}
	err := Answer(t.Context(), s, "-", func(l Line) func() (any, bool) {
		lines = append(lines, string(l.Raw))
		lineErrs = errors.Join(lineErrs, l.Err)
		return func() (any, bool) { return nil, false }
	})
	if err != nil {
		t.Fatalf("answer %q: %v", input, err)
	}
	return lines, lineErrs
}

func TestLinesAreTheSameHoweverTheyWereSaved(t *testing.T) {
	want := []string{"{}", "[]"}
	for name, input := range map[string]string{
		"UTF-8":             "{}\n[]",
		"UTF-8 with a mark": "\ufeff{}\r\n[]\r\n",
		"UTF-16LE":          "\xff\xfe{\x00}\x00\r\x00\n\x00[\x00]\x00\r\x00\n\x00",
		"UTF-16BE":          "\xfe\xff\x00{\x00}\x00\n\x00[\x00]",
	} {
		if got, err := readLines(t, input); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: lines = %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestUTF16WithoutAMarkIsNoText(t *testing.T) {
	if _, err := readLines(t, "{\x00}\x00"); !errors.Is(err, textfile.ErrText) {
		t.Errorf("the line's error = %v, want ErrText", err)
	}
}
