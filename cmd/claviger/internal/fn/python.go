package fn

import (
	"cmp"
	"context"
	"embed"
	"fmt"
	"io"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/fn/download"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/pack"
)

//go:embed python
var pythonTemplate embed.FS

// builtPython is the file to which 'fn build' writes the bundle of a Python project.
const builtPython = bundle.Folder + "/python.bundle"

// asPython selects the Python template for a new project. The project pins the installed interpreter, or one that is
// downloaded if none is installed.
func (p *newProject) asPython(ctx context.Context, s *cli.Streams) error {
	store := download.Open(s.Getenv, s.Notice)
	hash, err := store.Current()
	if err != nil {
		return err
	}
	archive, err := store.Get(ctx, hash)
	if err != nil {
		return err
	}
	interpreter, err := python.Unpack(archive, hash)
	if err != nil {
		return err
	}
	p.codeSetting = "entry: main.py                   # its functions can be called, except those that begin with _\n" +
		"python: \"" + hash.String() + "\" # the interpreter; it is part of the code hash"
	p.files = nil
	for _, name := range []string{"main.py", "test_main.py", "pyproject.toml"} {
		raw, err := pythonTemplate.ReadFile("python/" + name)
		if err != nil {
			return err
		}
		p.files = append(p.files, files.New{Name: name, Content: string(raw)})
	}
	for _, name := range slices.Sorted(maps.Keys(interpreter.Typings)) {
		p.files = append(p.files, files.New{Name: name, Content: string(interpreter.Typings[name]) + runnerTypings[name]})
	}
	return nil
}

// pythonCode holds the sources and tests of a Python project, and the store from which its interpreter comes.
type pythonCode struct {
	python.Bundle
	tests map[string][]byte
	store *download.Store
}

func (p *fnProject) isPython() bool { return strings.HasSuffix(p.Entry, ".py") }

// buildPython packs the sources of a Python project into a bundle. If the project pins an interpreter, buildPython
// needs only its hash, so callers can compute the code hash without downloading it.
func (f *fnFlags) buildPython(s *cli.Streams, p *fnProject) (_ *fnCode, err error) {
	file := filepath.Join(f.dir, projectFile)
	if !p.isPython() {
		return nil, cli.Usagef("%s: a project in Python names its main file as in entry: main.py, and only such a project has the key python", file)
	}
	if p.Minify || p.isWorker() {
		return nil, cli.Usagef("%s: minify, worker and env are for JavaScript: leave them out", file)
	}

	c := &pythonCode{store: download.Open(s.Getenv, s.Notice)}
	c.Entry = path.Clean(filepath.ToSlash(p.Entry))
	if p.Python == "" {
		c.Interpreter, err = c.store.Current()
		if err != nil {
			return nil, err
		}
	} else {
		c.Interpreter, err = python.ParseHash(p.Python)
		if err != nil {
			return nil, cli.Usagef("%s: python: %v, as 'sha256sum %s' prints them", file, err, python.File)
		}
	}

	c.Files, c.tests, err = pack.Sources(f.dir)
	if err != nil {
		return nil, err
	}
	if _, ok := c.Files[c.Entry]; !ok {
		return nil, cli.Usagef("%s: entry: %s is not a source file in the project's folder", file, p.Entry)
	}
	code := c.Encode()
	if limit := p.maxCodeSize(); int64(len(code)) > limit {
		return nil, fmt.Errorf("the code has %d bytes in %d files, but at most %d can be deployed. Largest parts: %s\n%s",
			len(code), len(c.Files), limit, pack.Largest(c.Files), p.codeSizeAdvice())
	}
	return &fnCode{code: code, name: p.Entry, python: c}, nil
}

// interpreterArchive returns the archive of the interpreter that the code pins, and downloads it if necessary. It
// returns nil if c is nil, that is, for code in another language.
func (c *pythonCode) interpreterArchive(ctx context.Context) ([]byte, error) {
	if c == nil {
		return nil, nil
	}
	archive, err := c.store.Get(ctx, c.Interpreter)
	if err == nil {
		return archive, nil
	}
	if installed, installedErr := python.Current(c.store.Folders); installedErr == nil {
		return nil, fmt.Errorf(
			"%s pins the Python interpreter %s, and this machine has another one. Change the code hash with 'python: %s', or get the pinned one: %w",
			projectFile, c.Interpreter, python.HashOf(installed), err)
	}
	return nil, err
}

// downloadForDev downloads the project's Python interpreter into the cache that the function host of 'claviger dev'
// reads. Call it before the deployment's timeout starts. It never fails: the deployment reports errors in the project,
// and may succeed without the download.
func (f *fnFlags) downloadForDev(ctx context.Context, s *cli.Streams) {
	p, err := f.loadProject()
	if err != nil || !p.isPython() || !f.cluster.IsDev() {
		return
	}
	code, err := f.buildPython(s, p)
	if err != nil {
		return
	}
	if _, err := code.python.interpreterArchive(ctx); err != nil {
		s.Notice(err.Error())
	}
}

// writePython writes the bundle to builtPython and returns the file's path. Users can inspect that file, or deploy it
// from Go.
func (c *fnCode) writePython(dir string) (string, error) {
	name := filepath.Join(dir, filepath.FromSlash(builtPython))
	if err := files.StaysBelow(dir, name); err != nil {
		return "", err
	}
	if err := durable.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return "", err
	}
	return name, files.Replace(name, c.code)
}

// pythonFrame matches a traceback frame in the project's own files, which have relative paths. It captures the file and
// the line.
var pythonFrame = lazyregexp.New(`(?m)^  File "([^"/][^"]*)", line ([0-9]+)`)

// pythonLocation returns "file:line" for the innermost frame of a Python traceback that is in the project. It returns
// "" if there is no such frame.
func pythonLocation(stack string) string {
	frames := pythonFrame.FindAllStringSubmatch(stack, -1)
	if frames == nil {
		return ""
	}
	innermost := frames[len(frames)-1]
	return innermost[1] + ":" + innermost[2] // the file and the line
}

// printTraceback prints a Python traceback, and adds the source line of each frame in the project. It indents every
// line, so that none can pass for a message from claviger.
func (c *pythonCode) printTraceback(w io.Writer, stack string) {
	if c == nil || pythonLocation(stack) == "" {
		return
	}
	for line := range strings.Lines(stack) {
		fmt.Fprintf(w, "  %s\n", cli.Plain(strings.TrimSuffix(line, "\n")))
		if at := pythonFrame.FindStringSubmatch(line); at != nil {
			if source := c.sourceLine(at[1], at[2]); source != "" {
				fmt.Fprintf(w, "      %.200s\n", cli.Plain(source))
			}
		}
	}
}

// sourceLine returns the trimmed line with the given number, counted from 1, of a source or test file. It returns "" if
// there is no such line.
func (c *pythonCode) sourceLine(file, number string) string {
	lines := strings.Split(cmp.Or(string(c.Files[file]), string(c.tests[file])), "\n")
	if n, _ := strconv.Atoi(number); n >= 1 && n <= len(lines) {
		return strings.TrimSpace(lines[n-1])
	}
	return ""
}
