package bundle

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/evanw/esbuild/pkg/api"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// Options configures Build.
type Options struct {
	Dir    string  // the project's folder
	Entry  string  // the file in Dir whose exports can be called
	Minify bool    // shorten names and remove whitespace; the bundle is smaller, but harder to read
	Worker *Worker // nil for ordinary functions

	// Modules holds the source of virtual modules, by the name under which they are imported, such as "claviger:test".
	Modules map[string]string
}

// Result is a finished bundle.
type Result struct {
	Code    []byte
	Exports []string // sorted
	// Map is the source map of Code. It contains the sources, so share it only with those who may read them.
	Map      []byte
	Warnings []Message

	meta metafile
}

// metafile is the part of esbuild's build metadata that this package uses.
type metafile struct {
	Inputs map[string]struct {
		Format string `json:"format"` // esm or cjs
	} `json:"inputs"`
	Outputs map[string]struct {
		Exports []string             `json:"exports"`
		Inputs  map[string]metaInput `json:"inputs"`
	} `json:"outputs"`
}

// metaInput describes how much one source file contributes to a bundle.
type metaInput struct {
	Bytes int `json:"bytesInOutput"`
}

// Folder is the folder for bundles, relative to the project. The source names in a source map are relative to it.
const Folder = "build"

const outfile = Folder + "/bundle.js"

// Build builds a bundle. Problems with the sources are reported as an *Error.
func Build(o Options) (*Result, error) {
	// The paths in esbuild's results are relative to the project's real path, so resolve symbolic links.
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return nil, err
	}
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return nil, err
	}
	entry := filepath.Clean(filepath.FromSlash(o.Entry))
	if !filepath.IsLocal(entry) {
		return nil, sourceErrorf("%s is outside of the project's folder, which must contain all sources", o.Entry)
	}
	if info, err := os.Stat(filepath.Join(dir, entry)); err != nil || info.IsDir() {
		return nil, sourceErrorf("%s does not exist, or is not a file", filepath.Join(o.Dir, entry))
	}
	space := findWorkspace(dir)
	tsconfig, err := findTSConfig(dir, space)
	if err != nil {
		return nil, err
	}
	if err := checkAncestorPackages(dir); err != nil {
		return nil, err
	}

	r := &resolver{dir: dir, workspace: space, modules: o.Modules, missing: map[string]bool{}}
	options := baseOptions(dir, "./"+filepath.ToSlash(entry), o.Minify)
	options.Tsconfig = tsconfig
	options.Plugins = []api.Plugin{{Name: "claviger", Setup: r.setup}}
	if tsconfig == "" {
		options.TsconfigRaw = "{}" // otherwise esbuild searches the parent folders
	}
	if o.Worker != nil {
		if err := o.Worker.wrapEntry(r, &options); err != nil {
			return nil, err
		}
	}

	built := api.Build(options)
	if len(built.Errors) > 0 && o.Worker != nil {
		r.modules[envModule] += laterExports // try again with the optional exports
		built = api.Build(options)
	}
	if len(built.Errors) > 0 {
		// Build again and record the missing imports, so that the errors can say what to do about each.
		r.recordMissing = true
		built = api.Build(options)
	}
	out, err := newResult(r, built)
	if err != nil || o.Worker != nil {
		return out, err
	}
	return r.hidePrivateMembers(options, out)
}

// baseOptions returns esbuild's options for the function runtime, which is an ECMAScript engine with a browser's globals and
// without Node.js.
func baseOptions(dir, entry string, minify bool) api.BuildOptions {
	return api.BuildOptions{
		AbsWorkingDir:     dir,
		EntryPoints:       []string{entry},
		Outfile:           filepath.Join(dir, outfile),
		Bundle:            true,
		Metafile:          true,
		Format:            api.FormatESModule,
		Platform:          api.PlatformBrowser,
		Target:            api.ES2024,
		Charset:           api.CharsetASCII,
		Sourcemap:         api.SourceMapExternal,
		LegalComments:     api.LegalCommentsNone,
		LogLimit:          maxMessages + 1, // one more than is shown, to detect that there are more
		MinifyWhitespace:  minify,
		MinifyIdentifiers: minify,
		MinifySyntax:      minify,
		// By default, esbuild makes NODE_ENV depend on minification. Here it is always the same.
		Define: map[string]string{"process.env.NODE_ENV": `"production"`, "global": "globalThis"},
	}
}

// newResult converts esbuild's result, or returns its errors.
func newResult(r *resolver, built api.BuildResult) (*Result, error) {
	if len(built.Errors) > 0 {
		return nil, r.buildError(built.Errors)
	}
	var meta metafile
	if err := json.Unmarshal([]byte(built.Metafile), &meta); err != nil {
		return nil, fmt.Errorf("bundle: %w", err)
	}
	out := &Result{Exports: meta.Outputs[outfile].Exports, meta: meta}
	for _, m := range built.Warnings {
		out.Warnings = append(out.Warnings, convertMessage(m))
	}
	for _, f := range built.OutputFiles {
		switch path.Ext(f.Path) {
		case ".js":
			out.Code = f.Contents
		case ".map":
			out.Map = f.Contents
		default:
			return nil, sourceErrorf("the build produced a second file, %s: put everything that a function needs into its code, or into kv", filepath.Base(f.Path))
		}
	}
	if out.Code == nil || out.Map == nil {
		return nil, errors.New("bundle: esbuild produced no code")
	}
	return out, nil
}

// Inspect reports whether a file is already a finished bundle, and returns the names that it exports as a module.
//
// A file is not finished in any of these cases:
//   - It is TypeScript or JSX.
//   - It has import statements, which the runtime refuses.
//   - It exports through a destructuring pattern that the runtime does not support.
//   - It exports through CommonJS's module.exports.
//
// A file that does not parse counts as finished, so that the runtime reports the syntax error.
func Inspect(name string, code []byte) (finished bool, exports []string) {
	switch strings.ToLower(filepath.Ext(name)) {
	case ".ts", ".mts", ".cts", ".tsx", ".jsx":
		return false, nil
	}
	hasImports, commonJS, exports := analyzeModule(code)
	// The runtime also accepts a script that assigns its functions to the global cclexports.
	needsConversion := commonJS && !bytes.Contains(code, []byte("cclexports"))
	return !hasImports && !needsConversion && !hasDestructuringExport(code, exports), exports
}

// analyzeModule reports whether code has import statements and whether it is a CommonJS module, and returns its exports.
func analyzeModule(code []byte) (hasImports, commonJS bool, exports []string) {
	onResolve := func(a api.OnResolveArgs) (api.OnResolveResult, error) {
		if a.Kind == api.ResolveJSImportStatement {
			hasImports = true // needs no lock, because esbuild resolves the imports of one file sequentially
		}
		return api.OnResolveResult{Path: a.Path, External: true}, nil
	}
	setup := func(b api.PluginBuild) { b.OnResolve(api.OnResolveOptions{Filter: ".*"}, onResolve) }
	built := api.Build(api.BuildOptions{
		Stdin:       &api.StdinOptions{Contents: string(code), Loader: api.LoaderJS},
		Bundle:      true,
		TsconfigRaw: "{}",
		Metafile:    true,
		Format:      api.FormatESModule,
		Plugins:     []api.Plugin{{Name: "imports", Setup: setup}},
	})

	var meta metafile
	if json.Unmarshal([]byte(built.Metafile), &meta) == nil {
		// There is one input and one output.
		for _, out := range meta.Outputs {
			exports = out.Exports
		}
		for _, in := range meta.Inputs {
			commonJS = in.Format == "cjs"
		}
	}
	return hasImports, commonJS, exports
}

// destructuringExport matches what may be an export with an array pattern, as in export const [a, b] = …. The array pattern may also
// be nested in an object pattern. It also matches an object pattern with a rest element.
var destructuringExport = lazyregexp.New(`\bexport\s+(?:const|let|var)\s*(?:\[|\{[^=;]*(?:\[|\.\.\.))`)

// hasDestructuringExport reports whether a module has an export that destructuringExport matches. The runtime's engine does not
// export the names in such a pattern.
//
// A match may also lie in a string or a comment. So hasDestructuringExport blanks out the keyword of each match, and checks whether
// the module then has fewer exports.
func hasDestructuringExport(code []byte, exports []string) bool {
	const maxMatches = 100
	for _, at := range destructuringExport.FindAllIndex(code, maxMatches) {
		start := at[0]
		without := slices.Concat(code[:start], []byte("      "), code[start+len("export"):])
		if _, _, remaining := analyzeModule(without); len(remaining) < len(exports) {
			return true
		}
	}
	return false
}
