package bundle

import (
	"bytes"
	_ "embed" // the JavaScript that leaves out private members
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/evanw/esbuild/pkg/api"
)

// Once TypeScript's types are gone, a private method is one like all others, and the runtime lets everybody call the methods of an object
// that is exported as default. So classes with such members get marks, and in place of the object another one is exported, without them.
// This holds on runtimes of any age, and callers who pin the code pin it too. Code without such members stays as esbuild makes it.

//go:embed callable.js
var callable string

// callableCopies is callable for programs that may copy objects. The copy {...new A()} has what the object has itself, and nothing of its
// class, but copiedMark leads to the object. A function of the copy is private if the object has the same one under that name, and its class
// says so.
var callableCopies = strings.Replace(callable, "for (const o of chain) {", `for (const o of chain) {
	for (const s of Object.getOwnPropertySymbols(o)) {
		const from = own(o, name) && s.description === 'private' && o[s] !== o && o[s];
		if (!from || Object.getOwnPropertyDescriptor(from, name)?.value !== o[name]) continue;
		for (let c = from; c = Object.getPrototypeOf(c);) {
			if (own(c, 'private ' + name)) return true;
			if (own(c, 'public ' + name) || own(c, name)) break;
		}
	}`, 1)

// copiedMark is a field of each class with private members: a symbol, which shows neither in JSON nor among the keys.
const copiedMark = `[Symbol("private")]=this;`

// marked is a source that is read in place of a file.
type marked struct{ src, text string }

// access finds what may be a modifier.
var access = regexp.MustCompile(`\b(private|protected)\b`)

// withoutPrivate returns a build like the one before, if that lets people call what TypeScript says is private.
func (r *resolver) withoutPrivate(options api.BuildOptions, before *Result) (*Result, error) {
	script := len(before.Exports) == 0 && bytes.Contains(before.Code, []byte("cclexports"))
	if !script && !slices.Contains(before.Exports, "default") {
		return before, nil
	}
	entry := options.EntryPoints[0]
	raw, err := os.ReadFile(filepath.Join(r.dir, entry))
	if err != nil || (!script && scan(string(raw), strings.HasSuffix(entry, "x")).exportsLiteral()) {
		return before, err
	}
	copied := false
	if r.marked, copied, err = r.mark(before.meta.Outputs[outfile].Inputs); err != nil || len(r.marked) == 0 {
		return before, err
	}
	callable := callable
	if copied {
		callable = callableCopies
	}
	if script {
		footer := api.Transform("{"+callable+"globalThis.cclexports = callable(globalThis.cclexports);}", api.TransformOptions{
			MinifyWhitespace: options.MinifyWhitespace, MinifyIdentifiers: options.MinifyIdentifiers, MinifySyntax: options.MinifySyntax,
		})
		options.Footer = map[string]string{"js": string(footer.Code)}
	} else {
		from := fmt.Sprintf("import entry from %q;\nexport * from %[1]q;\n", entry)
		if before.meta.Inputs[strings.TrimPrefix(entry, "./")].Format == "cjs" {
			from = fmt.Sprintf("const entry = require(%q);\n", entry)
		}
		// A function or a class is called itself.
		code := from + callable + "export default typeof entry === 'object' ? callable(entry) : entry;\n"
		options.EntryPoints, options.Stdin = nil, &api.StdinOptions{Contents: code, ResolveDir: r.dir, Sourcefile: "callable.js"}
	}
	after, err := finish(r, api.Build(options))
	if err != nil {
		return nil, err
	}
	after.Warnings = before.Warnings
	after.Map, err = r.unmark(after.Map)
	return after, err
}

// unmark puts the sources into a source map as they are in their files.
func (r *resolver) unmark(raw []byte) ([]byte, error) {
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
			m.Contents[i] = s.src
		}
	}
	return json.Marshal(m)
}

// mark returns the sources in TypeScript among some, by their paths, with marks in their classes, or nothing if no class has private members,
// and whether they may copy objects.
func (r *resolver) mark(inputs map[string]input) (list map[string]marked, copied bool, err error) {
	scanned, hidden := map[string]*scanner{}, map[string]bool{}
	for name, in := range inputs {
		if in.Bytes == 0 || loaderOf(name) == api.LoaderDefault {
			continue
		}
		path := filepath.Join(r.dir, filepath.FromSlash(name))
		raw, err := os.ReadFile(path)
		if err != nil {
			continue // a module of Options
		}
		s := scan(string(raw), loaderOf(name) == api.LoaderTSX)
		if len(s.places) > 1 && access.Match(raw) {
			return nil, false, problem("%s: claviger cannot tell which members are private. Export functions instead of an object, or name private members #name", name)
		}
		for _, c := range s.classes {
			for _, m := range c.members {
				hidden[m.name] = hidden[m.name] || m.hidden
			}
		}
		scanned[path] = s
		copied = copied || copies.Match(raw)
	}
	list = map[string]marked{}
	for path, s := range scanned {
		if text := s.marked(hidden, copied); text != s.src {
			list[path] = marked{s.src, text}
		}
	}
	return list, copied, nil
}

// loaderOf returns how a source in TypeScript is read, and LoaderDefault for others.
func loaderOf(name string) api.Loader {
	switch filepath.Ext(name) {
	case ".ts", ".mts", ".cts":
		return api.LoaderTS
	case ".tsx":
		return api.LoaderTSX
	}
	return api.LoaderDefault
}
