package bundle

import (
	"bytes"
	_ "embed" // for callable.js
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/evanw/esbuild/pkg/api"

	"github.com/claviger/claviger/internal/lazyregexp"
)

// Once TypeScript is compiled, a private method is an ordinary method, and the runtime lets any caller call the methods of a
// default-exported object. So this file adds marks to the classes that have private members, and makes the bundle export a
// substitute object without those members.
//
// Because the bundle does this itself, it works on every version of the runtime, and callers who pin the code hash pin this
// behaviour too. Code without private members stays exactly as esbuild has built it.

// callableJS defines the JavaScript function callable, which builds the substitute object.
//
//go:embed callable.js
var callableJS string

// callableCopiesJS replaces callableJS in programs that may copy objects. A copy such as {...new A()} has the object's own properties
// but not its class, so it lacks the marks. It does have copiedMark, which points to the original. A function of the copy counts as
// private if the original has the same function under the same name, and the original's class marks that name as private.
var callableCopiesJS = strings.Replace(callableJS, "for (const o of chain) {", `for (const o of chain) {
	for (const s of Object.getOwnPropertySymbols(o)) {
		const from = own(o, name) && s.description === 'private' && o[s] !== o && o[s];
		if (!from || Object.getOwnPropertyDescriptor(from, name)?.value !== o[name]) continue;
		for (let c = from; c = Object.getPrototypeOf(c);) {
			if (own(c, 'private ' + name)) return true;
			if (own(c, 'public ' + name) || own(c, name)) break;
		}
	}`, 1)

// copiedMark is a field that refers to the object itself. It is added to each class with private members, if objects may be copied.
// Its key is a symbol, so it appears neither in JSON nor in Object.keys.
const copiedMark = `[Symbol("private")]=this;`

// markedSource is a source file with marks added, which the build reads instead of the file.
type markedSource struct{ original, withMarks string }

// accessModifier matches what may be the modifier private or protected.
var accessModifier = lazyregexp.New(`\b(private|protected)\b`)

// hidePrivateMembers builds the project again with its private members hidden. If firstBuild exposes no private members, it
// is returned unchanged.
func (r *resolver) hidePrivateMembers(options api.BuildOptions, firstBuild *Result) (*Result, error) {
	// A script has no exports, and assigns its object to the global cclexports instead.
	isScript := len(firstBuild.Exports) == 0 && bytes.Contains(firstBuild.Code, []byte("cclexports"))
	if !isScript && !slices.Contains(firstBuild.Exports, "default") {
		return firstBuild, nil
	}
	entry := options.EntryPoints[0]
	raw, err := os.ReadFile(filepath.Join(r.dir, entry))
	if err != nil {
		return firstBuild, err
	}
	isJSX := strings.HasSuffix(entry, "x") // .jsx or .tsx
	if !isScript && scanClasses(string(raw), isJSX).exportsLiteral() {
		return firstBuild, nil
	}

	var mayCopy bool
	r.marked, mayCopy, err = r.markSources(firstBuild.meta.Outputs[outfile].Inputs)
	if err != nil || len(r.marked) == 0 {
		return firstBuild, err
	}
	helper := callableJS
	if mayCopy {
		helper = callableCopiesJS
	}
	if isScript {
		wrapScriptExports(&options, helper)
	} else {
		isCommonJS := firstBuild.meta.Inputs[strings.TrimPrefix(entry, "./")].Format == "cjs"
		r.wrapDefaultExport(&options, helper, isCommonJS)
	}

	secondBuild, err := newResult(r, api.Build(options))
	if err != nil {
		return nil, err
	}
	secondBuild.Warnings = firstBuild.Warnings
	secondBuild.Map, err = r.restoreSources(secondBuild.Map)
	return secondBuild, err
}

// wrapScriptExports appends code that passes the global cclexports through the JavaScript function callable. The argument
// helper is the source of that function.
func wrapScriptExports(options *api.BuildOptions, helper string) {
	footer := api.Transform("{"+helper+"globalThis.cclexports = callable(globalThis.cclexports);}", api.TransformOptions{
		MinifyWhitespace:  options.MinifyWhitespace,
		MinifyIdentifiers: options.MinifyIdentifiers,
		MinifySyntax:      options.MinifySyntax,
	})
	options.Footer = map[string]string{"js": string(footer.Code)}
}

// wrapDefaultExport replaces the entry point with a module that passes the original default export through the JavaScript
// function callable. The argument helper is the source of that function.
func (r *resolver) wrapDefaultExport(options *api.BuildOptions, helper string, isCommonJS bool) {
	entry := options.EntryPoints[0]
	imports := fmt.Sprintf("import entry from %q;\nexport * from %q;\n", entry, entry)
	if isCommonJS {
		imports = fmt.Sprintf("const entry = require(%q);\n", entry)
	}
	// The runtime calls an exported function or class directly, so only an object needs a substitute.
	code := imports + helper + "export default typeof entry === 'object' ? callable(entry) : entry;\n"
	options.EntryPoints = nil
	options.Stdin = &api.StdinOptions{Contents: code, ResolveDir: r.dir, Sourcefile: "callable.js"}
}

// restoreSources replaces the marked sources in a source map with the original contents of their files.
func (r *resolver) restoreSources(raw []byte) ([]byte, error) {
	var m struct {
		Version  int      `json:"version"`
		Sources  []string `json:"sources"`
		Contents []string `json:"sourcesContent"`
		Mappings string   `json:"mappings"`
		Names    []string `json:"names"`
	}
	if err := json.Unmarshal(raw, &m); err != nil {
		return nil, fmt.Errorf("bundle: %w", err)
	}
	for i, name := range m.Sources[:min(len(m.Sources), len(m.Contents))] {
		if s, ok := r.marked[filepath.Join(r.dir, Folder, filepath.FromSlash(name))]; ok {
			m.Contents[i] = s.original
		}
	}
	return json.Marshal(m)
}

// markSources adds marks to the classes in the TypeScript files among inputs. It returns the files that have changed, by path,
// so marked is empty if no class has private members. mayCopy reports whether any of the TypeScript files may copy objects.
func (r *resolver) markSources(inputs map[string]metaInput) (marked map[string]markedSource, mayCopy bool, err error) {
	scanned := map[string]*scanner{}
	hidden := map[string]bool{} // the names that some class declares private or protected
	for name, in := range inputs {
		if in.Bytes == 0 || loaderOf(name) == api.LoaderDefault { // the file contributes no code, or is not TypeScript
			continue
		}
		path := filepath.Join(r.dir, filepath.FromSlash(name))
		raw, err := os.ReadFile(path)
		if err != nil {
			continue // a virtual module from Options.Modules
		}
		s := scanClasses(string(raw), loaderOf(name) == api.LoaderTSX)
		if s.lostTrack() && accessModifier.Match(raw) {
			return nil, false, sourceErrorf("%s: claviger cannot tell which members are private. Export functions instead of an object, or name private members #name", name)
		}
		for _, c := range s.classes {
			for _, m := range c.members {
				hidden[m.name] = hidden[m.name] || m.hidden
			}
		}
		scanned[path] = s
		mayCopy = mayCopy || mayCopyObject.Match(raw)
	}

	marked = map[string]markedSource{}
	for path, s := range scanned {
		if text := s.markedText(hidden, mayCopy); text != s.src {
			marked[path] = markedSource{s.src, text}
		}
	}
	return marked, mayCopy, nil
}

// loaderOf returns esbuild's loader for a TypeScript file, and LoaderDefault for any other file.
func loaderOf(name string) api.Loader {
	switch filepath.Ext(name) {
	case ".ts", ".mts", ".cts":
		return api.LoaderTS
	case ".tsx":
		return api.LoaderTSX
	}
	return api.LoaderDefault
}
