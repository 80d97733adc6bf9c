package bundle_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/internal/bundle"
)

// TypeScript's private and protected members must not be callable as functions. The test builds and loads each source, and want lists the
// names that it must export.
func TestPrivateMembers(t *testing.T) {
	t.Parallel()
	e, err := engine.New(t.Context(), engine.Config{Mode: engine.Compiler, Concurrency: 1, Code: engine.KeptCode()})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close(t.Context())
	const base = `class Base { protected open() { return 1 } private secret() { return 2 } pub() { return this.open() + this.secret() } }` + "\n"
	for name, c := range map[string]struct {
		file, source, want string
	}{
		"an instance":                {"a.ts", base + `export default new Base()`, "pub"},
		"an inherited member":        {"a.ts", base + `class D extends Base { own() {} }; const d = new D(); export { d as default }`, "own pub"},
		"made public":                {"a.ts", base + `class D extends Base { override open() { return 3 } }; export default new D()`, "open pub"},
		"public elsewhere":           {"a.ts", base + `class Other { open() {} secret() {} }; new Base(); export default new Other()`, "open secret"},
		"with named functions":       {"a.ts", base + `export default new Base(); export const open = () => 1`, "open pub"},
		"a field":                    {"a.ts", `class F { private a = () => 1; protected b = () => 2` + "\n" + `c = () => 3 }; export default new F()`, "c"},
		"a field made public":        {"a.ts", `class F { protected a = () => 1; protected b = () => 2; c() {} }; class D extends F { a = () => 3; public override b = () => 4 }; export default new D()`, "a b c"},
		"constructor parameters":     {"a.ts", `class P { constructor(private readonly a: () => void, protected b = () => {}, public c = () => {}) {} d() {} }; export default new P(() => {})`, "c d"},
		"accessors":                  {"a.ts", `class G { private get a() { throw new Error('read') } get b() { return () => 1 } }; export default new G()`, "b"},
		"static members":             {"a.ts", `class S { private static a() {} static b() {} }; globalThis.cclexports = S`, "b"},
		"a global":                   {"a.ts", base + `globalThis.cclexports = new Base()`, "pub"},
		"module.exports":             {"a.cts", base + `module.exports = new Base()`, "pub"},
		"overloads and decorators":   {"a.ts", `const log = (...x: any[]): any => typeof x[0] === 'function' ? x[0] : log; class O { private a(x: string): void; private a(x: number): void; private a(x: any) {} @log private b() {} @log() protected async *c() {} d() {} }; export default new O()`, "d"},
		"an abstract class":          {"a.ts", `abstract class A { protected abstract a(): void; protected abstract b(): void; c() {} }; class D extends A { a() {} protected b() {} }; export default new D()`, "a c"},
		"an anonymous class":         {"a.ts", `export default new class<T extends { a: 1 }> extends (class { private b() {} }) implements Record<string, {}> { private 'a'() {} private ['d']() {} c() {} }`, "c"},
		"names that JavaScript has":  {"a.ts", `class N { #a() {} private = () => 1; protected() {} static private() {} x = { private: 1 }.private }; export default new N()`, "private protected"},
		"what only looks so":         {"a.ts", "class T { a = `${(() => { class I { private b() {} } })()} private b() {}`; b() { return 4 / 2 + ' private c() {}' } /* private b() {} */ c() { return /[/'\"]private b/ } }; export default new T()", "b c"},
		"JSX":                        {"a.tsx", `const h = (...x: any[]) => x, id = <T,>(x: T) => x; class X { private a() { return <p title='"'>don't { '}' } <b/></p> } c() { return this.a() } private b() {} } /* @jsx h */; export default new X()`, "c"},
		"JavaScript":                 {"a.js", `class J { /** @private */ a() {} b() {} }; export default new J()`, "a b"},
		"a copy":                     {"a.ts", `class F { private a = () => 1; protected 'b c' = () => 2; private ['d'] = () => 3; e = () => 4; private f() {} }; export default { ...new F() }`, "e"},
		"a copy of bound methods":    {"a.ts", `class F { constructor() { this.a = this.a.bind(this); this.b = this.b.bind(this) } private a() {} b() {} }; export default { ...new F() }`, "b"},
		"a copy of what comes later": {"a.ts", `class F { private a = () => 1; private b?: () => void; c; constructor() { this.a = () => 2; this.b = this.c = () => 3 } }; export default Object.freeze({ ...new F() })`, "c"},
		"copies of two objects":      {"a.ts", `class F { private a = () => 1 }; class G { private b = () => 1; c = () => 2 }; export default { ...new F(), ...new G() }`, "c"},
		"a copy with a field's name": {"a.ts", `class F { private a = () => 1; private b = () => 1; c = () => 2 }; export default { ...new F(), a: () => 3 }`, "a c"},
		"a copy made public":         {"a.ts", `class F { protected a = () => 1; protected b = () => 2 }; class D extends F { a = () => 3 }; const api = Object.assign({}, new D()); export default api`, "a"},
		"a copy of parameters":       {"a.ts", `class P { constructor(private readonly a: () => void, public c = () => {}) {} }; globalThis.cclexports = { ...new P(() => {}) }`, "c"},
		"a copy of a copy":           {"a.ts", `class F { private a = () => 1; c = () => 2 }; const once = { ...new F() }; export default { ...once, d() { return JSON.stringify(once) + Object.keys(once) } }`, "c d"},
		"a literal":                  {"a.ts", base + `export default { open() { return new Base() } }`, "open"},
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, c.file), []byte(c.source), 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := bundle.Build(bundle.Options{Dir: dir, Entry: c.file, Minify: c.want == "pub"})
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		p, err := e.Load(t.Context(), engine.Bundle{Code: r.Code})
		if err != nil {
			t.Errorf("%s: %v\n%s", name, err, r.Code)
			continue
		}
		if got := p.Exports(); !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("%s: %q can be called, want %s\n%s", name, got, c.want, r.Code)
		}
		if strings.Contains(string(r.Map), `private a\"`) || strings.Contains(string(r.Map), `private open\"`) {
			t.Errorf("%s: the source map has sources with marks", name)
		}
		p.Close(t.Context())
	}
}

// If a project exports no private members, the bundler adds no code to hide them, so the project's hash stays the same.
func TestCodeStaysWithoutPrivateMembers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for name, source := range map[string]string{
		"plain.ts":   "class V { a() {} }\nexport default new V();\n",
		"named.ts":   "class V { private a() {} }\nexport const a = () => new V();\n",
		"literal.ts": "class V { private a() {} }\nexport default { a: () => new V() };\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(source), 0o600); err != nil {
			t.Fatal(err)
		}
		r, err := bundle.Build(bundle.Options{Dir: dir, Entry: name})
		if err != nil {
			t.Fatal(err)
		}
		if code := string(r.Code); strings.Contains(code, "callable") || strings.Contains(code, "private") {
			t.Errorf("%s: the bundle has code for hiding private members, want none:\n%s", name, code)
		}
	}
}
