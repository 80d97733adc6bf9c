package bundle

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/txtar"
)

// writeTree writes the files of an archive to a folder and returns the folder.
func writeTree(t *testing.T, dir, archive string) string {
	t.Helper()
	files := txtar.Parse([]byte(archive)).Files
	if len(files) == 0 {
		t.Fatal("no files")
	}
	for _, f := range files {
		name := filepath.Join(dir, filepath.FromSlash(f.Name))
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, f.Data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func mustBuild(t *testing.T, o Options) *Result {
	t.Helper()
	r, err := Build(o)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

const project = `
-- package.json --
{"name": "p", "type": "module", "dependencies": {"left": "1"}}
-- tsconfig.json --
{
	// as 'tsc --init' writes it
	"compilerOptions": {"strict": true, "paths": {"@/*": ["./src/*"]}},
	"extends": ["./base", "@tsconfig/strictest/tsconfig.json"],
}
-- base.json --
{"compilerOptions": {"useDefineForClassFields": false}}
-- node_modules/@tsconfig/strictest/tsconfig.json --
{}
-- src/index.ts --
import { greet, type Name } from '@/greet';
import { left } from 'left';
import * as second from 'right';
import data from './data.json';

export async function hello(name: Name): Promise<string> {
	return greet(name) + left(data.mark) + second.right;
}
export const version = (): number => data.version;
-- src/greet.ts --
export interface Name { first: string }
enum Word { Hello = 'hello' }
/** Greets. */
export function greet(name: Name) { return Word.Hello + ' é ' + name.first; }
export function unused() { return 'never called'; }
-- src/data.json --
{"mark": "!", "version": 7}
-- node_modules/left/package.json --
{"name": "left", "main": "node.js", "exports": {"browser": "./browser.js", "default": "./node.js"}}
-- node_modules/left/browser.js --
exports.left = (s) => s + 'browser' + process.env.NODE_ENV;
-- node_modules/left/node.js --
exports.left = require('fs');
-- node_modules/right/package.json --
{"name": "right", "module": "m.mjs", "main": "c.js", "sideEffects": false}
-- node_modules/right/m.mjs --
/*! license */
export const right = 'module';
-- node_modules/right/c.js --
exports.right = 'commonjs';
`

// Callers pin the hash of a bundle, and data belongs to it. So a fault of the engine is corrected in the engine, and the
// bundler keeps writing what 0.14.0 wrote.
func TestSyntaxIsNotLowered(t *testing.T) {
	t.Parallel()
	dir := writeTree(t, t.TempDir(), `
-- index.js --
export async function first(rows) {
	for await (const row of rows) return { ...row };
}
`)
	const want = "// index.js\nasync function first(rows) {\n  for await (const row of rows) return { ...row };\n}\nexport {\n  first\n};\n"
	if got := mustBuild(t, Options{Dir: dir, Entry: "index.js"}).Code; string(got) != want {
		t.Errorf("bundle = %q, want %q", got, want)
	}
}

func TestBuild(t *testing.T) {
	t.Parallel()
	r := mustBuild(t, Options{Dir: writeTree(t, t.TempDir(), project), Entry: "src/index.ts"})
	if !slices.Equal(r.Exports, []string{"hello", "version"}) {
		t.Errorf("exports %q", r.Exports)
	}
	for word, want := range map[string]bool{
		"browser": true, "production": true, `"module"`: true, "hello": true, "commonjs": false, "never called": false,
		"import ": false, "license": false, "é": false, "interface": false,
	} {
		if bytes.Contains(r.Code, []byte(word)) != want {
			t.Errorf("%q in the code: want %t\n%s", word, want, r.Code)
		}
	}
	small := mustBuild(t, Options{Dir: writeTree(t, t.TempDir(), project), Entry: "src/index.ts", Minify: true})
	if len(small.Code) > len(r.Code)*3/4 || !slices.Equal(small.Exports, r.Exports) {
		t.Errorf("%d bytes, and %d when minified", len(r.Code), len(small.Code))
	}
}

// Callers compute the code's hash from its sources on their own machines. So the bundle must not depend on the project's location, on
// configuration files above it, or on line endings.
func TestSameSourcesSameBytes(t *testing.T) {
	t.Parallel()
	elsewhere := filepath.Join(t.TempDir(), "a folder with spaces", "and é", "deep")
	windows := strings.NewReplacer("\n", "\r\n").Replace(project[:strings.Index(project, "-- node_modules/left")])
	for _, minify := range []bool{false, true} {
		o := Options{Dir: writeTree(t, t.TempDir(), project), Entry: "src/index.ts", Minify: minify}
		want := mustBuild(t, o)
		for range 3 {
			if again := mustBuild(t, o); !bytes.Equal(want.Code, again.Code) || !bytes.Equal(want.Map, again.Map) {
				t.Fatal("a second build differs")
			}
		}
		// Above the project there are files that esbuild would take into account.
		writeTree(t, filepath.Dir(elsewhere), "-- package.json --\n{\"sideEffects\": false, \"type\": \"commonjs\"}\n"+
			"-- tsconfig.json --\n{\"compilerOptions\": {\"target\": \"es5\", \"useDefineForClassFields\": true}}\n")
		o.Dir, o.Entry = writeTree(t, elsewhere, project), "./src/index.ts"
		there := mustBuild(t, o)
		if !bytes.Equal(want.Code, there.Code) || !bytes.Equal(want.Map, there.Map) {
			t.Errorf("another folder, another code:\n%s\n%s", want.Code, there.Code)
		}
		if bytes.Contains(there.Map, []byte("spaces")) || bytes.Contains(want.Map, []byte(filepath.Base(t.TempDir()))) {
			t.Error("the map names a folder of this machine")
		}
		// Simulate a checkout on Windows, with CRLF line endings and a byte order mark in the JSON files.
		for _, f := range txtar.Parse([]byte(windows)).Files {
			mark := ""
			if strings.HasSuffix(f.Name, ".json") {
				mark = "\ufeff"
			}
			name := filepath.Join(elsewhere, filepath.FromSlash(strings.TrimSuffix(f.Name, "\r")))
			if err := os.WriteFile(name, append([]byte(mark), f.Data...), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if there = mustBuild(t, o); !bytes.Equal(want.Code, there.Code) {
			t.Errorf("other line ends, other code:\n%s\n%s", want.Code, there.Code)
		}
	}
}

// TestProblems: an error names file, line and column, marked with §, and says what to do.
func TestProblems(t *testing.T) {
	t.Parallel()
	const manifest = "-- package.json --\n{\"dependencies\": {\"known\": \"1\"}}\n"
	for name, tc := range map[string]struct{ files, says string }{
		"a syntax error":     {"-- index.ts --\nconst a = 1;\n\tconst é = 1 §x;", `Expected ";" but found "x"`},
		"a part of Node":     {"-- index.ts --\nimport fs from §'node:fs';\nfs();", "node:fs is part of Node, and functions do not run in Node: use the global kv"},
		"another way":        {"-- index.ts --\nimport { join } from §'fs/promises';\njoin();", "use the global kv"},
		"required":           {"-- index.ts --\nexport const a = require(§'path');", "use the npm package path-browserify"},
		"in a package":       {"-- index.ts --\nexport * from 'p';\n-- node_modules/p/index.js --\nexports.a = require(§\"net\");", "net, which the package p imports, is part of Node"},
		"a listed package":   {"-- index.ts --\nexport * from §'known/sub';", "the package known is not installed: run 'npm install'"},
		"an unknown package": {"-- index.ts --\nexport * from §'@a/b/c';", "the package @a/b is not installed: run 'npm install @a/b'"},
		"a missing file":     {"-- index.ts --\nexport * from §'./other';", "./other does not exist"},
		"a missing export":   {"-- index.ts --\nimport { §a } from './b';\nexport const c = a;\n-- b.ts --\nexport const b = 1;", `No matching export in "b.ts" for import "a"`},
		"a part that is not": {"-- index.ts --\nexport * from §'p/x';\n-- node_modules/p/package.json --\n{\"exports\": {\".\": \"./a.js\"}}\n-- node_modules/p/a.js --\n", "the package p has no browser export named p/x"},
		"a file above":       {"-- index.ts --\nexport * from §'../../outside';", "is outside of the project's folder"},
		"a tsconfig above":   {"-- index.ts --\n-- tsconfig.json --\n{\"extends\": \"../base\"}", "tsconfig.json extends"},
		"a preset":           {"-- index.ts --\n-- tsconfig.json --\n{\"extends\": \"@tsconfig/node20\"}", "which is not installed: run 'npm install'"},
		"no entry":           {"-- other.ts --\n", "index.ts does not exist"},
		"a style sheet":      {"-- index.ts --\nimport './a.css'; export const a = 1;\n-- a.css --\na {}\n", "a second file, bundle.css"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			parent := t.TempDir()
			writeTree(t, parent, "-- outside.ts --\nexport const a = 1;\n-- base.json --\n{}\n-- a/base.json --\n{}\n")
			file, line, column := "", 0, 0
			for _, f := range txtar.Parse([]byte(tc.files)).Files {
				if before, _, marked := strings.Cut(string(f.Data), "§"); marked {
					file, line = f.Name, 1+strings.Count(before, "\n")
					column = 1 + len([]rune(before[strings.LastIndex(before, "\n")+1:]))
				}
			}
			dir := writeTree(t, filepath.Join(parent, "a", "project"), manifest+strings.Replace(tc.files, "§", "", 1))
			_, err := Build(Options{Dir: dir, Entry: "index.ts"})
			e, ok := errors.AsType[*Error](err)
			if !ok || len(e.Messages) != 1 || !strings.Contains(e.Error(), tc.says) || e.Reason() != "build_failed" {
				t.Fatalf("%v, want %q", err, tc.says)
			}
			if m := e.Messages[0]; m.File != file || m.Line != line || m.Column != column {
				t.Errorf("%s:%d:%d, want %s:%d:%d\n%v", m.File, m.Line, m.Column, file, line, column, err)
			}
		})
	}
}

func TestAnErrorShowsItsLine(t *testing.T) {
	t.Parallel()
	dir := writeTree(t, t.TempDir(), "-- index.ts --\n\tconst é = 1 x;\n")
	_, err := Build(Options{Dir: dir, Entry: "index.ts"})
	if want := "index.ts:1:14: Expected \";\" but found \"x\"\n    \tconst é = 1 x;\n    \t            ^"; err == nil || err.Error() != want {
		t.Errorf("%v\nwant\n%s", err, want)
	}
	text := "-- index.ts --\n"
	for i := range 12 {
		text += fmt.Sprintf("import './missing%d';\n", i)
	}
	writeTree(t, dir, text)
	if _, err = Build(Options{Dir: dir, Entry: "index.ts"}); err == nil || !strings.HasSuffix(err.Error(), "\nand more") {
		t.Errorf("Build with 12 errors: %v, want a list that ends in 'and more'", err)
	}
}

// If a file above the project's folder would affect the bundle, the build fails and explains why.
func TestParentFoldersDoNotAffectTheBuild(t *testing.T) {
	t.Parallel()
	parent := writeTree(t, t.TempDir(), "-- node_modules/hoisted/index.js --\nexports.a = 1;\n-- x/index.js --\nexport * from 'hoisted';\n-- package.json --\n{}\n")
	dir := filepath.Join(parent, "x")
	if _, err := Build(Options{Dir: dir, Entry: "index.js"}); err == nil || !strings.Contains(err.Error(), "give the project a package.json of its own") {
		t.Errorf("Build without a package.json: %v, want advice to add one", err)
	}
	writeTree(t, parent, "-- package.json --\n{\"browser\": {\"hoisted\": false}}\n")
	writeTree(t, dir, "-- package.json --\n{}\n")
	if _, err := Build(Options{Dir: dir, Entry: "index.js"}); err == nil || !strings.Contains(err.Error(), `add "browser": {} to the project's package.json`) {
		t.Errorf("Build below a package with a browser field: %v, want advice to override it", err)
	}
	writeTree(t, dir, "-- package.json --\n{\"browser\": {}}\n")
	if _, err := Build(Options{Dir: dir, Entry: "index.js"}); err == nil || !strings.Contains(err.Error(), "install hoisted in the project with 'npm install hoisted'") {
		t.Errorf("Build with a hoisted package: %v, want advice to install it", err)
	}
	if _, err := Build(Options{Dir: dir, Entry: "../x/../node_modules/hoisted/index.js"}); err == nil || !strings.Contains(err.Error(), "outside") {
		t.Errorf("Build of an entry above the project: %v, want a refusal as outside", err)
	}
}

// A member of an npm, yarn or pnpm workspace may import the packages that are installed at its root, but no other file there.
func TestWorkspaces(t *testing.T) {
	t.Parallel()
	const files = `
-- node_modules/five/index.js --
export default 5;
-- tsconfig.base.json --
{}
-- secret.json --
{}
-- packages/shared/package.json --
{"name": "shared"}
-- packages/shared/index.ts --
export const shared = (): number => 6;
-- apps/fn/package.json --
{}
-- apps/fn/tsconfig.json --
{"extends": "../../tsconfig.base.json"}
-- apps/fn/index.ts --
import five from 'five';
import { shared } from 'shared';
export const f = () => five + shared();
-- apps/fn/above.ts --
export * from '../../secret.json';
`
	for name, tc := range map[string]struct {
		root    string // the files that declare the workspace
		outside bool   // the project is not a member, so its build must fail
	}{
		"npm":         {"-- package.json --\n{\"workspaces\": [\"packages/*\", \"./apps/fn\"]}\n", false},
		"yarn":        {"-- package.json --\n{\"workspaces\": {\"packages\": [\"**\"]}}\n", false},
		"pnpm":        {"-- package.json --\n{}\n-- pnpm-workspace.yaml --\npackages:\n  - 'packages/**'\n  - apps/*\n", false},
		"none":        {"-- package.json --\n{}\n", true},
		"of others":   {"-- package.json --\n{\"workspaces\": [\"packages/*\"]}\n", true},
		"taken out":   {"-- package.json --\n{\"workspaces\": [\"apps/*\", \"!apps/fn\"]}\n", true},
		"no patterns": {"-- package.json --\n{\"workspaces\": \"apps/fn\"}\n", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			root := writeTree(t, t.TempDir(), files+tc.root)
			if err := os.Symlink(filepath.Join("..", "packages", "shared"), filepath.Join(root, "node_modules", "shared")); err != nil {
				t.Skip(err)
			}
			dir := filepath.Join(root, "apps", "fn")
			_, err := Build(Options{Dir: dir, Entry: "index.ts"})
			if (err != nil) != tc.outside {
				t.Errorf("Build: %v, want an error: %t", err, tc.outside)
			}
			if err != nil && !strings.Contains(err.Error(), "outside of the project's folder") {
				t.Errorf("Build: %v, want no error other than about a file outside of the project", err)
			}
			if _, err := Build(Options{Dir: dir, Entry: "above.ts"}); err == nil || !strings.Contains(err.Error(), "outside of the project's folder") {
				t.Errorf("a file of the root: %v", err)
			}
		})
	}
}

// In a folder like /tmp, another user could declare a workspace that includes the project, and plant packages there. The build must
// refuse them.
func TestWorldWritableWorkspaceIsIgnored(t *testing.T) {
	t.Parallel()
	root := writeTree(t, t.TempDir(), `
-- package.json --
{"workspaces": ["*"]}
-- node_modules/five/index.js --
export default 5;
-- fn/package.json --
{}
-- fn/index.ts --
import five from 'five';
export const f = () => five;
`)
	build := func() error {
		_, err := Build(Options{Dir: filepath.Join(root, "fn"), Entry: "index.ts"})
		return err
	}
	if err := build(); err != nil {
		t.Error(err)
	}
	if err := os.Chmod(root, 0o777|os.ModeSticky); err != nil || runtime.GOOS == "windows" {
		t.Skip(err)
	}
	if err := build(); err == nil || !strings.Contains(err.Error(), "outside of the project's folder") {
		t.Errorf("Build in a world-writable workspace: %v, want a refusal as outside of the project", err)
	}
}

// A package must not read the deploying user's files through a symbolic link that leaves the workspace.
func TestLinksOutOfWorkspaces(t *testing.T) {
	t.Parallel()
	home := writeTree(t, t.TempDir(), "-- secret.json --\n{}\n-- index.js --\nexport default 1;\n")
	root := writeTree(t, t.TempDir(), `
-- package.json --
{"workspaces": ["**"]}
-- node_modules/five/index.js --
export default 5;
-- packages/lib/package.json --
{}
-- apps/fn/package.json --
{}
`)
	// Each link has its target below home, and the import path that leads through it.
	for link, entry := range map[string][2]string{
		"node_modules/five/s.json": {"secret.json", "five/s.json"}, "node_modules/linked": {"", "linked/index.js"},
		"packages/lib/s.json": {"secret.json", "../../packages/lib/s.json"}, "packages/linked": {"", "../../packages/linked/secret.json"},
		"apps/fn/s.json": {"secret.json", "./s.json"},
	} {
		if err := os.Symlink(filepath.Join(home, entry[0]), filepath.Join(root, filepath.FromSlash(link))); err != nil {
			t.Skip(err)
		}
		dir := filepath.Join(root, "apps", "fn")
		if err := os.WriteFile(filepath.Join(dir, "index.ts"), []byte("import s from '"+entry[1]+"'; export const f = () => s;"), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Build(Options{Dir: dir, Entry: "index.ts"}); err == nil || !strings.Contains(err.Error(), "outside of the project's folder") {
			t.Errorf("Build through the link %s: %v, want a refusal as outside of the project", link, err)
		}
	}
}

// Inspect recognises finished bundles, which are deployed unchanged.
func TestInspect(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]bool{
		"export const a = 1;": true, "var cclexports = (() => { const x = require('y'); return {}; })();": true,
		"export const a = () => import('x');": true, "this does not parse": true, "": true, "const s = `\nimport a from 'b';\n`;": true,
		"export const { a } = {};": true, "const s = 'export const [a] = b'; // export let [c]\nexport const d = 1;": true,
		"export const [a] = [];": false, "export let { b: [a] } = {};": false, "export var { ...a } = {};": false,
		"exports.handler = async () => 1;": false, "module.exports = { a() {} };": false, "module.exports = globalThis.cclexports = {};": true,
		"import a from 'b'; export { a };": false, "export * from './b';": false, "import './b';": false,
	} {
		if got, _ := Inspect("index.js", []byte(code)); got != want {
			t.Errorf("Inspect(%q) reports finished: %t, want %t", code, got, want)
		}
	}
	for _, name := range []string{"a.ts", "a.TS", "a.tsx", "a.mts", "a.jsx"} {
		if finished, _ := Inspect(name, []byte("export const a = 1;")); finished {
			t.Errorf("%s is finished", name)
		}
	}
	if _, got := Inspect("a.js", []byte("const b = 1; export async function c() {}; export { b as a };")); !slices.Equal(got, []string{"a", "c"}) {
		t.Errorf("exports %q", got)
	}
}

func TestLargest(t *testing.T) {
	t.Parallel()
	dir := writeTree(t, t.TempDir(), "-- index.js --\nexport * from 'big'; export * from '@s/small'; export const own = 1;\n"+
		"-- node_modules/big/index.js --\nexport * from './more'; export const a = '"+strings.Repeat("a", 5000)+"';\n"+
		"-- node_modules/big/more.js --\nexport const b = '"+strings.Repeat("b", 5000)+"';\n"+
		"-- node_modules/@s/small/index.js --\nexport const c = '"+strings.Repeat("c", 3000)+"';\n")
	r := mustBuild(t, Options{Dir: dir, Entry: "index.js"})
	if got := r.Largest(2); got != "big 11 KB, @s/small 4 KB" {
		t.Errorf("Largest(2) = %q, want big 11 KB, @s/small 4 KB", got)
	}
}

func TestModules(t *testing.T) {
	t.Parallel()
	dir := writeTree(t, t.TempDir(), "-- index.js --\nimport { x } from 'claviger:x'; export const a = x;\n")
	r := mustBuild(t, Options{Dir: dir, Entry: "index.js", Modules: map[string]string{"claviger:x": "export const x: string = 'given';"}})
	if !bytes.Contains(r.Code, []byte("given")) {
		t.Errorf("the bundle lacks the supplied module:\n%s", r.Code)
	}
	if _, err := Build(Options{Dir: dir, Entry: "index.js"}); err == nil {
		t.Error("found a module that was not supplied")
	}
}
