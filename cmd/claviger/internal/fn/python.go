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
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/download"
	"github.com/claviger/claviger/internal/python/pack"
)

//go:embed python
var pythonTemplate embed.FS

// builtPython is where 'fn build' writes a bundle of Python.
const builtPython = bundle.Folder + "/python.bundle"

// inPython makes a new project one in Python. It pins the interpreter that is installed, or downloads one.
func (p *newProject) inPython(ctx context.Context, s *cli.Streams) error {
	store := download.Open(s.Getenv, s.Notice)
	hash, err := store.Current()
	if err != nil {
		return err
	}
	archive, err := store.Get(ctx, hash)
	if err != nil {
		return err
	}
	in, err := python.Unpack(archive, hash)
	if err != nil {
		return err
	}
	p.code = "entry: main.py                   # its functions can be called, except those that begin with _\n" +
		"python: \"" + hash.String() + "\" # the interpreter; it is part of the code hash"
	p.files = nil
	for _, name := range []string{"main.py", "test_main.py", "pyproject.toml"} {
		raw, err := pythonTemplate.ReadFile("python/" + name)
		if err != nil {
			return err
		}
		p.files = append(p.files, files.New{Name: name, Content: string(raw)})
	}
	for _, name := range slices.Sorted(maps.Keys(in.Typings)) {
		p.files = append(p.files, files.New{Name: name, Content: string(in.Typings[name])})
	}
	return nil
}

// pythonCode is a project in Python.
type pythonCode struct {
	python.Bundle
	tests map[string][]byte
	store *download.Store
}

func (p *fnProject) isPython() bool { return strings.HasSuffix(p.Entry, ".py") }

// buildPython needs no interpreter if the project pins one. So callers can compute the code hash without it.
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
		if c.Interpreter, err = c.store.Current(); err != nil {
			return nil, err
		}
	} else if c.Interpreter, err = python.ParseHash(p.Python); err != nil {
		return nil, cli.Usagef("%s: python: %v, as 'sha256sum %s' prints them", file, err, python.File)
	}
	if c.Files, c.tests, err = pack.Sources(f.dir); err != nil {
		return nil, err
	}
	if _, ok := c.Files[c.Entry]; !ok {
		return nil, cli.Usagef("%s: entry: %s is not a source file in the project's folder", file, p.Entry)
	}
	code := c.Encode()
	if most := p.mostCode(); int64(len(code)) > most {
		return nil, fmt.Errorf("the code has %d bytes in %d files, but at most %d can be deployed. Largest parts: %s\n%s",
			len(code), len(c.Files), most, pack.Largest(c.Files), p.roomForCode())
	}
	return &fnCode{code: code, name: p.Entry, python: c}, nil
}

// interpreter returns the archive that the code names. Other code has none.
func (c *pythonCode) interpreter(ctx context.Context) ([]byte, error) {
	if c == nil {
		return nil, nil
	}
	archive, err := c.store.Get(ctx, c.Interpreter)
	if err == nil {
		return archive, nil
	}
	if other, noOther := python.Current(c.store.Folders); noOther == nil {
		return nil, fmt.Errorf("%s pins the Python interpreter %s, and this machine has another one. Change the code hash with 'python: %s', or get the pinned one: %w",
			projectFile, c.Interpreter, python.HashOf(other), err)
	}
	return nil, err
}

// downloadForDev fills the cache in which the function host of 'claviger dev' looks. Call it before the timeout of a deployment begins.
// The deployment reports the faults of the project, and may need no download.
func (f *fnFlags) downloadForDev(ctx context.Context, s *cli.Streams) {
	p, err := f.project()
	if err != nil || !p.isPython() || !f.cluster.IsDev() {
		return
	}
	if code, err := f.buildPython(s, p); err == nil {
		if _, err := code.python.interpreter(ctx); err != nil {
			s.Notice(err.Error())
		}
	}
}

// writePython writes the bundle for people who want to read it, or deploy it from Go.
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

var pythonFrame = regexp.MustCompile(`(?m)^  File "([^"/][^"]*)", line ([0-9]+)`)

// pythonPlace returns the innermost place of a traceback that lies in the project, or "" for any other stack.
func pythonPlace(stack string) string {
	frames := pythonFrame.FindAllStringSubmatch(stack, -1)
	if frames == nil {
		return ""
	}
	return frames[len(frames)-1][1] + ":" + frames[len(frames)-1][2]
}

// printTraceback prints a stack of Python, and adds the lines of the source. All is indented, so that nothing passes for a message of this
// program.
func (c *pythonCode) printTraceback(w io.Writer, stack string) {
	if c == nil || pythonPlace(stack) == "" {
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

func (c *pythonCode) sourceLine(file, number string) string {
	lines := strings.Split(cmp.Or(string(c.Files[file]), string(c.tests[file])), "\n")
	if n, _ := strconv.Atoi(number); n >= 1 && n <= len(lines) {
		return strings.TrimSpace(lines[n-1])
	}
	return ""
}
