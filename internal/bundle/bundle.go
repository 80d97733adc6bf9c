package bundle

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/evanw/esbuild/pkg/api"
)

// Options say what to build.
type Options struct {
	Dir    string  // the project's folder
	Entry  string  // file in it whose exports can be called
	Minify bool    // short names and no spaces: less to send, and less to read in it
	Worker *Worker // nil for ordinary functions

	// Modules are sources that imports find by their names, such as "claviger:test".
	Modules map[string]string
}

// Result is a finished bundle.
type Result struct {
	Code    []byte
	Exports []string // sorted
	// Map is the source map of Code, with the sources in it. It is for whoever may read them.
	Map      []byte
	Warnings []Message

	meta metafile
}

// metafile is what esbuild says of a build.
type metafile struct {
	Inputs map[string]struct {
		Format string `json:"format"` // esm or cjs
	} `json:"inputs"`
	Outputs map[string]struct {
		Exports []string         `json:"exports"`
		Inputs  map[string]input `json:"inputs"`
	} `json:"outputs"`
}

// input is the share that a source has in a bundle.
type input struct {
	Bytes int `json:"bytesInOutput"`
}

// Folder is where bundles belong, below the project. Names of sources in a map are relative to it.
const Folder = "build"

const outfile = Folder + "/bundle.js"

// Build makes a bundle. What is wrong with the sources is an *Error.
func Build(o Options) (*Result, error) {
	// The names in a result are relative to this folder, as it is really called.
	dir, err := filepath.Abs(o.Dir)
	if err != nil {
		return nil, err
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return nil, err
	}
	entry := filepath.Clean(filepath.FromSlash(o.Entry))
	if !filepath.IsLocal(entry) {
		return nil, problem("%s is outside of the project's folder, which must contain all sources", o.Entry)
	}
	if at, err := os.Stat(filepath.Join(dir, entry)); err != nil || at.IsDir() {
		return nil, problem("%s does not exist, or is not a file", filepath.Join(o.Dir, entry))
	}
	space := findWorkspace(dir)
	tsconfig, err := findConfig(dir, space)
	if err != nil {
		return nil, err
	}
	if err := ownPackage(dir); err != nil {
		return nil, err
	}
	r := &resolver{dir: dir, space: space, modules: o.Modules, missing: map[string]bool{}}
	options := settings(dir, "./"+filepath.ToSlash(entry), o.Minify)
	options.Tsconfig, options.Plugins = tsconfig, []api.Plugin{{Name: "claviger", Setup: r.setup}}
	if tsconfig == "" {
		options.TsconfigRaw = "{}" // or esbuild looks in the folders above
	}
	if o.Worker != nil {
		if err := o.Worker.wrap(r, &options); err != nil {
			return nil, err
		}
	}
	built := api.Build(options)
	if len(built.Errors) > 0 && o.Worker != nil {
		r.modules[envModule] += laterExports
		built = api.Build(options)
	}
	if len(built.Errors) > 0 { // once more, to say what to do about each
		r.notes = true
		built = api.Build(options)
	}
	out, err := finish(r, built)
	if err != nil || o.Worker != nil {
		return out, err
	}
	return r.withoutPrivate(options, out)
}

// settings are those of the runtime: an engine for ECMAScript with the globals of a browser and no Node.
func settings(dir, entry string, minify bool) api.BuildOptions {
	return api.BuildOptions{
		AbsWorkingDir: dir, EntryPoints: []string{entry}, Outfile: filepath.Join(dir, outfile), Bundle: true, Metafile: true,
		Format: api.FormatESModule, Platform: api.PlatformBrowser, Target: api.ES2024, Charset: api.CharsetASCII,
		Sourcemap: api.SourceMapExternal, LegalComments: api.LegalCommentsNone, LogLimit: maxMessages + 1,
		MinifyWhitespace: minify, MinifyIdentifiers: minify, MinifySyntax: minify,
		// The same with and without Minify, unlike esbuild's default.
		Define: map[string]string{"process.env.NODE_ENV": `"production"`, "global": "globalThis"},
	}
}

func finish(r *resolver, built api.BuildResult) (*Result, error) {
	if len(built.Errors) > 0 {
		return nil, r.explain(built.Errors)
	}
	var meta metafile
	if err := json.Unmarshal([]byte(built.Metafile), &meta); err != nil {
		return nil, fmt.Errorf("bundle: %w", err)
	}
	out := &Result{Exports: meta.Outputs[outfile].Exports, meta: meta}
	for _, m := range built.Warnings {
		out.Warnings = append(out.Warnings, message(m))
	}
	for _, f := range built.OutputFiles {
		switch path.Ext(f.Path) {
		case ".js":
			out.Code = f.Contents
		case ".map":
			out.Map = f.Contents
		default:
			return nil, problem("the build produced a second file, %s: put everything that a function needs into its code, or into kv", filepath.Base(f.Path))
		}
	}
	if out.Code == nil || out.Map == nil {
		return nil, errors.New("bundle: esbuild produced no code")
	}
	return out, nil
}

// Inspect looks at a file that may be a bundle already, and returns the functions that it exports as a module. One with import
// statements is not finished: the runtime refuses them. Nor is one that exports by patterns which the runtime does not look into, or in
// the way of Node, to module.exports. A file that does not parse is left to the runtime, which says why.
func Inspect(name string, code []byte) (finished bool, exports []string) {
	switch strings.ToLower(filepath.Ext(name)) {
	case ".ts", ".mts", ".cts", ".tsx", ".jsx":
		return false, nil
	}
	imports, node, exports := look(code)
	node = node && !bytes.Contains(code, []byte("cclexports"))
	return !imports && !node && !exportsLists(code, exports), exports
}

// look returns whether a module has import statements, whether it is one for Node, and its exports.
func look(code []byte) (imports, node bool, exports []string) {
	looked := api.Build(api.BuildOptions{
		Stdin: &api.StdinOptions{Contents: string(code), Loader: api.LoaderJS}, Bundle: true, TsconfigRaw: "{}", Metafile: true,
		Format: api.FormatESModule, Plugins: []api.Plugin{{Name: "imports", Setup: func(b api.PluginBuild) {
			b.OnResolve(api.OnResolveOptions{Filter: ".*"}, func(a api.OnResolveArgs) (api.OnResolveResult, error) {
				if a.Kind == api.ResolveJSImportStatement {
					imports = true // esbuild asks for one import after the other
				}
				return api.OnResolveResult{Path: a.Path, External: true}, nil
			})
		}}},
	})
	var meta metafile
	if json.Unmarshal([]byte(looked.Metafile), &meta) == nil {
		for _, out := range meta.Outputs {
			exports = out.Exports
		}
		for _, in := range meta.Inputs {
			node = in.Format == "cjs"
		}
	}
	return imports, node, exports
}

// listPattern finds what may be export const [a, b] = …, alone or inside of another pattern, or with the rest of an object.
var listPattern = regexp.MustCompile(`\bexport\s+(?:const|let|var)\s*(?:\[|\{[^=;]*(?:\[|\.\.\.))`)

// exportsLists reports whether a module has such an export: the runtime's engine does not export its names. In a text or a comment it
// is none, and the exports stay the same without it.
func exportsLists(code []byte, exports []string) bool {
	for _, at := range listPattern.FindAllIndex(code, 100) {
		without := slices.Concat(code[:at[0]], []byte("      "), code[at[0]+len("export"):])
		if _, _, left := look(without); len(left) < len(exports) {
			return true
		}
	}
	return false
}
