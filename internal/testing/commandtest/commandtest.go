// Package commandtest checks every command and flag of a binary. It finds them through shell completion, so it covers new ones too.
package commandtest

import (
	"bytes"
	"context"
	"io"
	"slices"
	"strings"
	"testing"
)

// Run is the entry of a binary, as cli.Main takes it.
type Run func(ctx context.Context, args, env []string, stdin io.Reader, stdout, stderr io.Writer) int

// Command is one command of a binary.
type Command struct {
	Path  []string // below the root: "fn", "deploy"
	Flags []string // with their dashes
}

// Commands lists the commands of a binary and their flags, as the binary itself completes them.
func Commands(t *testing.T, run Run) []Command {
	t.Helper()
	all := below(t, run, nil)
	flags := 0
	for _, c := range all {
		flags += len(c.Flags)
	}
	if flags < 3 {
		t.Fatalf("%d commands with %d flags: this test does not see them", len(all), flags)
	}
	return all
}

func below(t *testing.T, run Run, path []string) []Command {
	t.Helper()
	all := []Command{{Path: path, Flags: complete(t, run, path, "--")}}
	for _, name := range complete(t, run, path, "") {
		if name != "help" && name != "completion" && !strings.ContainsAny(name, "/.:") {
			all = append(all, below(t, run, append(slices.Clip(path), name))...)
		}
	}
	return all
}

// complete returns what the binary offers for a word, without the descriptions.
func complete(t *testing.T, run Run, path []string, word string) (offers []string) {
	t.Helper()
	var out bytes.Buffer
	args := slices.Concat([]string{"__complete"}, path, []string{word})
	if code := run(t.Context(), args, nil, strings.NewReader(""), &out, io.Discard); code != 0 {
		t.Fatalf("%q: exit code %d", args, code)
	}
	for line := range strings.Lines(out.String()) {
		if offer, _, described := strings.Cut(strings.TrimSuffix(line, "\n"), "\t"); described {
			offers = append(offers, offer)
		}
	}
	return offers
}

// RefusesEmptyFlags checks that every flag rejects an empty value, which a script passes if a variable is unset. It skips the flags
// in but, for which an empty value is valid.
func RefusesEmptyFlags(t *testing.T, run Run, but ...string) {
	t.Helper()
	for _, c := range Commands(t, run) {
		for i, flag := range c.Flags {
			if slices.Contains(but, flag) {
				continue
			}
			var errs bytes.Buffer
			args := append(slices.Clip(c.Path), flag+[]string{"=", "= "}[i%2])
			if code := run(t.Context(), args, nil, strings.NewReader(""), io.Discard, &errs); code != 2 || !strings.Contains(errs.String(), flag) {
				t.Errorf("%q: exit code %d, %s", args, code, &errs)
			}
		}
	}
}

// full is a writer that always fails, like a full disk or a closed pipe.
type full struct{}

func (full) Write([]byte) (int, error) { return 0, io.ErrShortWrite }

// FailsWithoutOutput checks that --help and --version of every command fail if standard output cannot be written.
func FailsWithoutOutput(t *testing.T, run Run) {
	t.Helper()
	for _, c := range Commands(t, run) {
		for _, args := range [][]string{append(slices.Clip(c.Path), "--help"), append(slices.Clip(c.Path), "--version", "--json")} {
			var errs bytes.Buffer
			if code := run(t.Context(), args, nil, strings.NewReader(""), full{}, &errs); code != 1 || !strings.Contains(errs.String(), "could not be written") {
				t.Errorf("%q: exit code %d, %s", args, code, &errs)
			}
		}
	}
}

// Output runs a command line in this process, with nothing on standard input.
func (run Run) Output(t *testing.T, env []string, args ...string) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = run(t.Context(), args, env, strings.NewReader(""), &out, &errs)
	return code, out.String(), errs.String()
}
