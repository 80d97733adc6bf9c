package fn

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/lazyregexp"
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
	p, err := f.loadProject()
	if err != nil {
		return err
	}
	source, err := f.loadCode(s, p)
	if err != nil {
		return err
	}
	out := struct {
		File     string           `json:"file"` // the file that would be deployed
		CodeHash string           `json:"code_hash"`
		Bytes    int              `json:"bytes"`
		Exports  []string         `json:"exports,omitempty"`
		Warnings []bundle.Message `json:"warnings,omitempty"`
	}{
		File:     source.name,
		CodeHash: client.HashCode(source.code).String(),
		Bytes:    len(source.code),
		Exports:  source.callableFunctions(ctx),
		Warnings: source.buildWarnings(),
	}
	if source.built != nil {
		out.File = filepath.Join(f.dir, filepath.FromSlash(builtBundle))
		if err := source.writeBundle(f.dir, builtBundle); err != nil {
			return err
		}
	}
	if source.python != nil {
		out.File, err = source.writePython(f.dir)
		if err != nil {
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

// Built code is saved in these files, so that people can read it and errors can be mapped to source locations. The
// deployed bundle has its own file, so that a later build does not overwrite it.
const (
	builtBundle    = bundle.Folder + "/bundle.js"
	deployedBundle = bundle.Folder + "/deployed.js"
)

// fnCode is the code that a project deploys.
type fnCode struct {
	code    []byte
	name    string         // the file name of the prebuilt bundle, or of the entry file
	exports []string       // the callable functions; empty for a prebuilt bundle whose exports only the runtime can determine
	built   *bundle.Result // the result of the bundler; nil if it has not run
	python  *pythonCode    // nil unless the project is in Python
	worker  bool           // the code handles HTTP requests
}

// codeFileName matches the names of code files. A bundle outside the project's folder must have such a name. Otherwise
// a project from an untrusted author could name any file on the machine that deploys it.
var codeFileName = lazyregexp.New(`(?i)\.([cm]?[jt]s|[jt]sx|wasm)$`)

// loadCode returns the code of a project. A bundle without imports is returned byte for byte as it is in its file. All
// other JavaScript and TypeScript is built first.
func (f *fnFlags) loadCode(s *cli.Streams, p *fnProject) (*fnCode, error) {
	file := filepath.Join(f.dir, projectFile)
	if p.Entry != "" && p.Bundle != "" {
		return nil, cli.Usagef("%s: set either entry (sources to build) or bundle (prebuilt code), not both", file)
	}
	if p.isPython() || p.Python != "" {
		return f.buildPython(s, p)
	}
	if p.Entry != "" {
		return f.buildBundle(s, p, p.Entry)
	}
	if p.Bundle == "" {
		return nil, cli.Usagef("%s: specify the file with the project's code, as in entry: src/index.ts", file)
	}

	name := cli.Below(f.dir, p.Bundle)
	resolved, outside := files.Outside(f.dir, name)
	// The name "-" stands for standard input, so there is no file name to check.
	if outside && name != "-" && !codeFileName.MatchString(resolved) {
		return nil, cli.Usagef(
			"%s: bundle: %s is outside of the project's folder and is not named like a code file such as app.js: copy it into the project to deploy it",
			file, resolved)
	}
	warn(s, f.staleBundleWarning(p))
	if isModuleFile(name) {
		return p.moduleCode(s, name)
	}

	code, err := s.ReadFile(name, p.maxCodeSize())
	if errors.Is(err, cli.ErrTooLarge) {
		return nil, fmt.Errorf("%w\n%s", err, p.codeSizeAdvice())
	}
	if err != nil {
		return nil, err
	}
	// A finished bundle is one that the runtime can load as it is. A worker is built in any case.
	if finished, exports := bundle.Inspect(p.Bundle, code); finished && !p.isWorker() {
		return &fnCode{code: code, name: name, exports: exports}, nil
	}
	return f.buildBundle(s, p, p.Bundle)
}

// buildBundle bundles the entry file with its imports, and prints the bundler's warnings.
func (f *fnFlags) buildBundle(s *cli.Streams, p *fnProject, entry string) (*fnCode, error) {
	worker, err := p.workerOptions(f.local)
	if err != nil {
		return nil, err
	}
	r, err := bundle.Build(bundle.Options{Dir: f.dir, Entry: entry, Minify: p.Minify, Worker: worker})
	if sourceErr, ok := errors.AsType[*bundle.Error](err); ok {
		return nil, buildFailure{sourceErr}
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

	if limit := p.maxCodeSize(); int64(len(r.Code)) > limit {
		hint := ""
		if !p.Minify {
			hint = fmt.Sprintf("; 'minify: true' in %s makes it smaller", projectFile)
		}
		return nil, fmt.Errorf("the code has %d bytes, but at most %d can be deployed. Largest parts: %s%s\n%s",
			len(r.Code), limit, r.Largest(5), hint, p.codeSizeAdvice())
	}
	if worker != nil {
		r.Exports = workerExports
	}
	return &fnCode{code: r.Code, name: entry, exports: r.Exports, built: r, worker: worker != nil}, nil
}

// maxCodeSize returns the maximum size of the project's code in bytes. That is client.MaxCode by default, and
// limits.bundle can raise it. A Python project defaults to client.MostCode, the highest limit that a project can
// request.
func (p *fnProject) maxCodeSize() int64 {
	l, _ := p.Limits.Parse("") // invalid limits are reported when the project is deployed
	if p.isPython() && l.Bundle == 0 {
		return client.MostCode
	}
	return max(l.Bundle, client.MaxCode)
}

// codeSizeAdvice returns the remedy for code that is larger than maxCodeSize.
func (p *fnProject) codeSizeAdvice() string {
	if p.maxCodeSize() >= client.MostCode {
		return "No setting of limits.bundle allows more. Keep large data in kv, or split the project"
	}
	const maxMiB = client.MostCode >> 20
	return fmt.Sprintf("Allow up to %d MiB with 'limits: {bundle: %dMiB}' in %s, or keep large data in kv", maxMiB, maxMiB, projectFile)
}

// buildFailure reports errors in the project's sources.
type buildFailure struct{ err *bundle.Error }

func (e buildFailure) Error() string { return e.err.Error() }

// Unwrap returns the bundler's error.
func (e buildFailure) Unwrap() error { return e.err }

// Detail implements cli.Detailed.
func (e buildFailure) Detail(f *cli.Failure) { f.Messages = e.err.Messages }

// callableFunctions returns the names of the functions that callers can call. They include the methods of a default
// export, which only the engine can list, so the code is loaded into an engine where necessary. If that fails,
// callableFunctions falls back to the module's exports.
func (c *fnCode) callableFunctions(ctx context.Context) []string {
	exportsAreComplete := len(c.exports) > 0 && !slices.Contains(c.exports, "default") && !slices.Equal(c.exports, workerExports)
	if exportsAreComplete {
		return c.exports
	}

	limits := engine.Limits{Code: client.MostCode, Snapshot: 64 << 20, LoadDeadline: testTimeout}
	e, err := engine.New(ctx, engine.Config{Mode: engine.Compiler, Limits: limits, Code: engine.KeptCode()})
	if err != nil {
		return c.exports
	}
	defer e.Close(context.WithoutCancel(ctx))

	// Fetch the Python interpreter first, so that a download does not count against the deadline of Load.
	archive, archiveErr := c.python.interpreterArchive(ctx) // returns nil, nil if c.python is nil
	p, err := e.Load(ctx, engine.Bundle{Code: c.code, Interpreter: func() ([]byte, error) { return archive, archiveErr }})
	if err != nil {
		return c.exports
	}
	return p.Exports()
}

func (c *fnCode) buildWarnings() []bundle.Message {
	if c.built == nil {
		return nil
	}
	return c.built.Warnings
}

// sourceMap returns the source map of code that was just built, or nil if there is none.
func (c *fnCode) sourceMap() *bundle.Trace {
	if c.built == nil {
		return nil
	}
	t, _ := bundle.ReadTrace(c.built.Map, bundle.Folder) // without a map, errors show locations in the bundle
	return t
}

// writeBundle writes the built code and its source map below the project's folder. It removes the old code first and
// writes the new code last, so that a map never lies beside the code of another build.
func (c *fnCode) writeBundle(dir, name string) error {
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

// saveDeployedBundle saves built code after its deployment. A failure is only a warning: the code is deployed anyway,
// and only the source locations in errors are affected.
func (c *fnCode) saveDeployedBundle(s *cli.Streams, dir, name string) {
	if c.built == nil {
		return
	}
	if err := c.writeBundle(dir, name); err != nil && !s.JSON {
		fmt.Fprintf(s.Err, "the code is deployed, but errors will not show source locations: %s\n", cli.Plain(err.Error()))
	}
}

// maxSourceMap is the maximum size of a source map in bytes. It is large because a map contains the sources.
const maxSourceMap = 64 << 20

// findSourceMap returns the source map for the code with the given hash, or nil if there is none. It looks in the
// project for a bundle with exactly that hash and a map beside it. The map may come from claviger or from another tool.
func (f *fnFlags) findSourceMap(s *cli.Streams, hash client.CodeHash) *bundle.Trace {
	names := []string{deployedBundle, builtBundle}
	if p, err := f.loadProject(); err == nil && p.Bundle != "" && p.Bundle != "-" {
		names = append(names, p.Bundle)
	}
	for _, name := range names {
		path := cli.Below(f.dir, filepath.FromSlash(name))
		code, err := s.ReadFile(path, client.MostCode)
		if err != nil || client.HashCode(code) != hash {
			continue
		}
		raw, err := s.ReadFile(path+".map", maxSourceMap)
		if err != nil {
			continue
		}
		if t, err := bundle.ReadTrace(raw, filepath.ToSlash(filepath.Dir(name))); err == nil {
			return t
		}
	}
	return nil
}
