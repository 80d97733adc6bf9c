package fn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/durable"
)

func fnBuildCommand(s *cli.Streams) *cobra.Command {
	var f fnFlags
	cmd := &cobra.Command{
		Use: "build", Short: "Build the project's code from TypeScript and npm packages",
		Long: `Bundles the project's entry file and all its imports into one JavaScript file, ` + builtBundle + `, with a source map.
The same sources give the same code hash on every machine. 'claviger fn deploy' runs this step automatically, and needs
no other tools.

A bundle without imports is deployed as it is. A Python project is packed into ` + builtPython + `.`,
		Example: "  claviger fn build --dir passwords",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return fnBuild(cmd.Context(), s, &f) },
	}
	cmd.Flags().StringVar(&f.dir, "dir", ".", "project `directory`")
	return cmd
}

func fnBuild(ctx context.Context, s *cli.Streams, f *fnFlags) error {
	p, err := f.project()
	if err != nil {
		return err
	}
	source, err := f.code(s, p)
	if err != nil {
		return err
	}
	out := struct {
		File     string           `json:"file"` // that is deployed
		CodeHash string           `json:"code_hash"`
		Bytes    int              `json:"bytes"`
		Exports  []string         `json:"exports,omitempty"`
		Warnings []bundle.Message `json:"warnings,omitempty"`
	}{source.name, client.HashCode(source.code).String(), len(source.code), source.callable(ctx), source.warnings()}
	if source.built != nil {
		out.File = filepath.Join(f.dir, filepath.FromSlash(builtBundle))
		if err := source.write(f.dir, builtBundle); err != nil {
			return err
		}
	}
	if source.python != nil {
		if out.File, err = source.writePython(f.dir); err != nil {
			return err
		}
	}
	return s.Print(out, func(w io.Writer) {
		table := cli.Rows{W: w}
		table.Add("code", "%s, %d bytes", out.File, out.Bytes)
		table.Add("code hash", "%s", out.CodeHash)
		if len(out.Exports) > 0 {
			table.Add("functions", "%s", strings.Join(out.Exports, ", "))
		}
	})
}

// Where the code is kept that was built: for whoever wants to read it, and for the places in errors. What is in force stays when
// the next code is built.
const (
	builtBundle    = bundle.Folder + "/bundle.js"
	deployedBundle = bundle.Folder + "/deployed.js"
)

// fnCode is what a project deploys.
type fnCode struct {
	code    []byte
	name    string         // of the finished bundle, or the entry
	exports []string       // that can be called; of some finished bundles only the runtime knows
	built   *bundle.Result // nil for a finished bundle
	python  *pythonCode    // nil for other languages
	worker  bool
}

// codeName matches names of source files. A project that somebody else has written could otherwise name any file of whoever deploys it.
var codeName = regexp.MustCompile(`(?i)\.([cm]?[jt]s|[jt]sx|wasm)$`)

// code returns the code of a project. A bundle without imports is the file as it stands, to the byte; everything else is built.
func (f *fnFlags) code(s *cli.Streams, p *fnProject) (*fnCode, error) {
	file := filepath.Join(f.dir, projectFile)
	if p.Entry != "" && p.Bundle != "" {
		return nil, cli.Usagef("%s: set either entry (sources to build) or bundle (prebuilt code), not both", file)
	}
	if p.isPython() || p.Python != "" {
		return f.buildPython(s, p)
	}
	if p.Entry != "" {
		return f.build(s, p, p.Entry)
	}
	if p.Bundle == "" {
		return nil, cli.Usagef("%s: specify the file with the project's code, as in entry: src/index.ts", file)
	}
	name := cli.Below(f.dir, p.Bundle)
	if real, yes := files.Outside(f.dir, name); yes && name != "-" && !codeName.MatchString(real) {
		return nil, cli.Usagef("%s: bundle: %s is outside of the project's folder and is not named like a code file such as app.js: copy it into the project to deploy it", file, real)
	}
	warn(s, f.staleBundle(p))
	if isModuleFile(name) {
		return p.moduleCode(s, name)
	}
	code, err := s.ReadFile(name, p.mostCode())
	if errors.Is(err, cli.ErrTooLarge) {
		return nil, fmt.Errorf("%w\n%s", err, p.roomForCode())
	}
	if err != nil {
		return nil, err
	}
	if finished, exports := bundle.Inspect(p.Bundle, code); finished && !p.isWorker() {
		return &fnCode{code: code, name: name, exports: exports}, nil
	}
	return f.build(s, p, p.Bundle)
}

func (f *fnFlags) build(s *cli.Streams, p *fnProject, entry string) (*fnCode, error) {
	worker, err := p.worker(f.local)
	if err != nil {
		return nil, err
	}
	r, err := bundle.Build(bundle.Options{Dir: f.dir, Entry: entry, Minify: p.Minify, Worker: worker})
	if wrong, ok := errors.AsType[*bundle.Error](err); ok {
		return nil, buildFailure{wrong}
	}
	if err != nil {
		return nil, err
	}
	if !s.JSON {
		for _, w := range r.Warnings {
			fmt.Fprintf(s.Err, "warning: %s\n", cli.Plain(w.String()))
		}
	}
	p.warnOfHono(s, r)
	if most := p.mostCode(); int64(len(r.Code)) > most {
		hint := ""
		if !p.Minify {
			hint = fmt.Sprintf("; 'minify: true' in %s makes it smaller", projectFile)
		}
		return nil, fmt.Errorf("the code has %d bytes, but at most %d can be deployed. Largest parts: %s%s\n%s", len(r.Code), most, r.Largest(5), hint, p.roomForCode())
	}
	if worker != nil {
		r.Exports = workerExports
	}
	return &fnCode{code: r.Code, name: entry, exports: r.Exports, built: r, worker: worker != nil}, nil
}

// mostCode is how many bytes of code the project may have.
func (p *fnProject) mostCode() int64 {
	l, _ := p.Limits.parse("") // deploying says what is wrong with them
	if p.isPython() && l.Bundle == 0 {
		return client.MostCode
	}
	return max(l.Bundle, client.MaxCode)
}

// roomForCode is the remedy for code that is larger than mostCode.
func (p *fnProject) roomForCode() string {
	if p.mostCode() >= client.MostCode {
		return "No setting of limits.bundle allows more. Keep large data in kv, or split the project"
	}
	return fmt.Sprintf("Allow up to %[1]d MiB with 'limits: {bundle: %[1]dMiB}' in %[2]s, or keep large data in kv", client.MostCode>>20, projectFile)
}

// buildFailure is what is wrong with the sources.
type buildFailure struct{ err *bundle.Error }

func (e buildFailure) Error() string { return e.err.Error() }

// Unwrap gives the error that has a name.
func (e buildFailure) Unwrap() error { return e.err }

// Detail implements cli.Detailed.
func (e buildFailure) Detail(f *cli.Failure) { f.Messages = e.err.Messages }

// callable returns what callers can call. The members of an object exported as default are among it, and only the engine knows them all.
// Code that it refuses has what the module exports.
func (c *fnCode) callable(ctx context.Context) []string {
	if len(c.exports) > 0 && !slices.Contains(c.exports, "default") && !slices.Equal(c.exports, workerExports) {
		return c.exports
	}
	limits := engine.Limits{Code: client.MostCode, Snapshot: 64 << 20, LoadDeadline: testTime}
	e, err := engine.New(ctx, engine.Config{Mode: engine.Compiler, Limits: limits, Code: engine.KeptCode()})
	if err != nil {
		return c.exports
	}
	defer e.Close(context.WithoutCancel(ctx))
	archive, missing := c.python.interpreter(ctx) // before the load, which has a deadline
	p, err := e.Load(ctx, engine.Bundle{Code: c.code, Interpreter: func() ([]byte, error) { return archive, missing }})
	if err != nil {
		return c.exports
	}
	return p.Exports()
}

func (c *fnCode) warnings() []bundle.Message {
	if c.built == nil {
		return nil
	}
	return c.built.Warnings
}

// trace finds places of code that was just built.
func (c *fnCode) trace() *bundle.Trace {
	if c.built == nil {
		return nil
	}
	t, _ := bundle.ReadTrace(c.built.Map, bundle.Folder) // without it, errors name places of the bundle
	return t
}

// write writes built code and its map below the project's folder. A map never stands beside the code of another build.
func (c *fnCode) write(dir, name string) error {
	name = filepath.Join(dir, filepath.FromSlash(name))
	if err := errors.Join(files.StaysBelow(dir, name), files.StaysBelow(dir, name+".map")); err != nil {
		return err
	}
	if err := durable.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	if err := durable.Remove(name); err != nil {
		return err
	}
	if err := files.Replace(name+".map", c.built.Map); err != nil {
		return err
	}
	return files.Replace(name, c.code)
}

// keep writes the code that is now in force. Deployed it is in any case; only errors would name other places.
func (c *fnCode) keep(s *cli.Streams, dir, name string) {
	if c.built == nil {
		return
	}
	if err := c.write(dir, name); err != nil && !s.JSON {
		fmt.Fprintf(s.Err, "the code is deployed, but errors will not show source locations: %s\n", cli.Plain(err.Error()))
	}
}

// maxMap bounds a source map, in bytes: it holds the sources.
const maxMap = 64 << 20

// trace finds the places of the code with this hash in its sources. That takes a bundle with exactly this code here, and a source
// map beside it, claviger's or that of another tool.
func (f *fnFlags) trace(s *cli.Streams, hash client.CodeHash) *bundle.Trace {
	names := []string{deployedBundle, builtBundle}
	if p, err := f.project(); err == nil && p.Bundle != "" && p.Bundle != "-" {
		names = append(names, p.Bundle)
	}
	for _, name := range names {
		at := cli.Below(f.dir, filepath.FromSlash(name))
		code, err := s.ReadFile(at, client.MostCode)
		if err != nil || client.HashCode(code) != hash {
			continue
		}
		raw, err := s.ReadFile(at+".map", maxMap)
		if err != nil {
			continue
		}
		if t, err := bundle.ReadTrace(raw, filepath.ToSlash(filepath.Dir(name))); err == nil {
			return t
		}
	}
	return nil
}
