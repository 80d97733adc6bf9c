package cli

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/internal/buildinfo"
)

// runTool runs a small command tree.
func runTool(t *testing.T, out io.Writer, args ...string) (code int, errs string) {
	t.Helper()
	var e bytes.Buffer
	s := &Streams{In: strings.NewReader(""), Out: out, Err: &e}
	var name string
	var list []string
	call := &cobra.Command{
		Use: "call FUNCTION [JSON...]", Args: cobra.MinimumNArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			return s.Print(args, func(w io.Writer) { fmt.Fprintln(w, name, list, args) })
		},
	}
	call.Flags().StringVar(&name, "name", "", "a name")
	call.Flags().String("nonce", "", "a check")
	call.Flags().StringSliceVar(&list, "list", nil, "names")
	show := &cobra.Command{Use: "show FILE", Args: cobra.ExactArgs(1), RunE: func(*cobra.Command, []string) error { return nil }}
	root := &cobra.Command{Use: "tool", Args: NoCommand, RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	root.AddCommand(call, Group("group", "more", show))
	code = Run(context.Background(), root, s, args)
	return code, e.String()
}

// A usage error quotes the wrong input, and suggests a similar command or flag.
func TestMistypedCommandLines(t *testing.T) {
	t.Parallel()
	for line, says := range map[string]string{
		"cal f":                      `unknown command "cal"; 'tool --help' lists the commands; did you mean call?`,
		"group shwo f":               "did you mean show?",
		"group frobnicate":           `unknown command "frobnicate"`,
		"call":                       "FUNCTION is missing, as in 'tool call FUNCTION [JSON...]'",
		"group show":                 "FILE is missing",
		"group show a b":             `unexpected argument "b"`,
		"call f --nmae x":            "unknown flag: --nmae; did you mean --name?",
		"call f --colour":            "unknown flag: --colour",
		"call f --name _":            `invalid argument "" for "--name" flag: it is empty`,
		"call f --list a --list _":   `for "--list" flag: it is empty`,
		"call f --list a,,b":         "it is empty",
		"call f --nonce a --nonce b": "given twice",
		"call f --nonce _":           "it is empty",
		"call f --name a --name b":   "",
		"call _":                     "FUNCTION: it is empty",
		"call f a _":                 "", // the command itself says what is wrong with a value
		"group show _":               "FILE: it is empty",
	} {
		args := strings.Fields(line)
		for i := range args {
			args[i] = strings.ReplaceAll(args[i], "_", "")
		}
		var out bytes.Buffer
		code, errs := runTool(t, &out, args...)
		if want := map[bool]int{true: ExitUsage}[says != ""]; code != want || !strings.Contains(errs, says) {
			t.Errorf("%s: exit code %d, %s; want %d and %q", line, code, errs, want, says)
		}
		if says == "" {
			continue
		}
		// With --json the same error is printed as JSON, even if the flag follows the mistake.
		var f Failure
		if _, errs = runTool(t, &out, append(args, "--json")...); json.Unmarshal([]byte(errs), &f) != nil || f.Exit != ExitUsage || !strings.Contains(f.Error, says) {
			t.Errorf("%s --json: %s; want a usage error in JSON with %q", line, errs, says)
		}
	}
}

type limitedWriter struct{ capacity int }

var errFull = errors.New("no space left on device")

func (b *limitedWriter) Write(p []byte) (int, error) {
	n := min(len(p), b.capacity)
	b.capacity -= n
	if n < len(p) {
		return n, errFull
	}
	return n, nil
}

// A command fails if it cannot write its whole output.
func TestResultThatCannotBeWritten(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"call", "f"}, {"call", "f", "--json"}, {"--help"}, {"--version"}, {"group"}, {"completion", "bash"}} {
		for _, room := range []int{0, 3} {
			if code, errs := runTool(t, &limitedWriter{room}, args...); code != ExitFailed || !strings.Contains(errs, errFull.Error()) {
				t.Errorf("%q with space for %d bytes: exit code %d, %s; want ExitFailed and the write error", args, room, code, errs)
			}
		}
		if code, errs := runTool(t, io.Discard, args...); code != ExitDone || errs != "" {
			t.Errorf("%q: exit code %d, %s; want success", args, code, errs)
		}
	}
}

func TestEveryCommandHasVersionFlag(t *testing.T) {
	t.Parallel()
	for _, path := range [][]string{nil, {"call"}, {"group", "show"}} {
		var out bytes.Buffer
		if code, _ := runTool(t, &out, append(path, "--version")...); code != 0 || !strings.HasPrefix(out.String(), "tool "+buildinfo.Release+" (") || !strings.Contains(out.String(), "go1") {
			t.Errorf("%q: exit code %d, %s; want success and the version", path, code, &out)
		}
		out.Reset()
		if code, errOutput := runTool(t, &out, append(path, "--version", "1")...); code != ExitUsage || out.Len() > 0 {
			t.Errorf("%q beside an argument: exit code %d, %s%s; want a usage error without output", path, code, &out, errOutput)
		}
		var b Build
		code, _ := runTool(t, &out, append(path, "--version", "--json")...)
		if code != 0 {
			t.Fatalf("%q --version --json: exit code %d, want 0", path, code)
		}
		if json.Unmarshal(out.Bytes(), &b) != nil {
			t.Fatalf("%q --version --json printed %s, want JSON", path, &out)
		}
		if b.Go == "" {
			t.Errorf("%q: the Go version is missing in %s", path, &out)
		}
		if b.Release != buildinfo.Release {
			t.Errorf("%q: release = %q, want %q", path, b.Release, buildinfo.Release)
		}
		if b.Version == "" {
			t.Errorf("%q: the module version is missing in %s", path, &out)
		}
	}
}

// --version prints the hash of the running binary, or the reason why it cannot be read.
func TestVersionNamesTheBinary(t *testing.T) {
	t.Parallel()
	name, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	content, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	want := fmt.Sprintf("%x", sha256.Sum256(content))
	var out bytes.Buffer
	if code, _ := runTool(t, &out, "--version"); code != 0 || !strings.Contains(out.String(), "\nsha256 "+want+"\n") {
		t.Errorf("exit code %d, %s\nwant %s", code, &out, want)
	}
	if got := ReadBuild(); got.SHA256 != want || got.NoSHA256 != "" {
		t.Errorf("ReadBuild = %+v, want the hash %s", got, want)
	}
	for what, open := range map[string]func() (io.ReadCloser, error){
		"no file": func() (io.ReadCloser, error) { return nil, errFull },
		"half a file": func() (io.ReadCloser, error) {
			return io.NopCloser(io.MultiReader(strings.NewReader("x"), iotest.ErrReader(errFull))), nil
		},
	} {
		if sum, err := hashOf(open); sum != "" || !errors.Is(err, errFull) {
			t.Errorf("%s: hashOf = %q, %v; want no hash and the read error", what, sum, err)
		}
	}
	out.Reset()
	(Build{Release: "1.2.3", Version: "v0.0.0-1", Go: "go1", Platform: "p", NoSHA256: "no file"}).Write(&out, "tool")
	if out.String() != "tool 1.2.3 (go1, p)\nmodule v0.0.0-1\nsha256 unknown: no file\n" {
		t.Errorf("printed %s, want the versions and the reason for the missing hash", &out)
	}
}

// Hashing the binary takes as long as some whole commands, so only --version does it.
func TestOnlyVersionReadsTheBinary(t *testing.T) {
	original := ownHash // the test replaces it, and so is not parallel
	defer func() { ownHash = original }()
	for line, want := range map[string]bool{
		"": false, "call f": false, "--help": false, "help call": false, "--version --help": false, "--version=false": false,
		"--version": true, "call -v": true,
	} {
		read := false
		ownHash = func() (string, error) {
			read = true
			return "00", nil
		}
		if code, errOutput := runTool(t, io.Discard, strings.Fields(line)...); code != 0 || read != want {
			t.Errorf("%q: exit code %d, has read the binary: %t, %s; want 0 and %t", line, code, read, errOutput, want)
		}
	}
}

func TestAFileHasStandardOutputToItself(t *testing.T) {
	t.Parallel()
	var out bytes.Buffer
	if code, errs := runTool(t, &out, "call", "f", "--name", "/dev/stdout"); code != 0 || out.Len() > 0 || !strings.Contains(errs, "[f]") {
		t.Errorf("exit code %d, output %q, errors %q; want success, with the result only on standard error", code, &out, errs)
	}
}
