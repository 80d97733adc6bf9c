package engine

import (
	"errors"
	"strings"
	"testing"
)

// Every kind of error reports its line and column. The expected position is marked with § in the code.
func TestErrorsReportLineAndColumn(t *testing.T) {
	t.Parallel()
	for name, code := range map[string]string{
		"types":                 "export const a = () => 1;\nexport const b = (§x: string) => 1;",
		"a missing value":       "export function f() {\n  let x = §;\n}",
		"a missing comma":       "export const o = {\n  a: 1\n  §b: 2 };",
		"a regular expression":  "export function f() {\n  return /a/.test('é') || /(§/;\n}",
		"another one":           "const re = /[b-a]§/;",
		"at the very end":       "export const re = /(§/",
		"a throw":               "export function f() {}\n\nthrow new §Error('no');",
		"an unknown name":       "export function f() {}\n  §missing.x;",
		"kv while it loads":     "export function f() {}\nawait kv.§get('x')",
		"returned":              "export function f(a) {\n  const b = 1;\n  return §a.b.c;\n}",
		"assigned":              "export function f(a) {\n  const b = 1;\n  const c = §a.b.c;\n}",
		"the second of two":     "export function f(a) {\n  var b = 1,\n    c = §a.b.c;\n}",
		"tested":                "export function f(a) {\n  const b = String(1);\n  if (\n    §a.b.c) return 1;\n}",
		"taken apart":           "export function f(a) {\n  const b = String(1);\n  const §{ x } = a;\n}",
		"a loop":                "export function f(a) {\n  const b = String(1);\n  for (const x of §a) ;\n}",
		"a call in many lines":  "export function f(a) {\n  return §missing(\n    1,\n    2);\n}",
		"inside an async":       "export async function f() {\n  await null;\n  await g();\n}\nasync function g() {\n  await null;\n  throw new §RangeError('deep');\n}",
		"a refused put":         "export async function f() {\n  await kv.§put('a', 7);\n}",
		"recursion without end": "export function f() {\n  return §f();\n}",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			before, after, _ := strings.Cut(code, "§")
			line, column := 1+strings.Count(before, "\n"), len([]rune(before[strings.LastIndex(before, "\n")+1:]))+1
			p, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(before + after)})
			if err == nil {
				_, err = p.Call(t.Context(), "f", []byte("[]"), newHost())
			}
			e, ok := errors.AsType[*ScriptError](err)
			if !ok {
				t.Fatalf("run the faulty code: %v, want a ScriptError", err)
			}
			l, c, ok := Place(e.Stack)
			if !ok || l != line || c != column {
				t.Errorf("%v\nplace %d:%d, want %d:%d\n%s", err, l, c, line, column, e.Stack)
			}
			if strings.Contains(e.Stack, "prelude") {
				t.Errorf("the stack shows frames of the prelude:\n%s", e.Stack)
			}
		})
	}
}

func TestStackWithoutBundleFramesHasNoPosition(t *testing.T) {
	t.Parallel()
	for _, stack := range []string{"", "at f", "at f (index.js:1:2)", "bundle:", "bundle:1", "bundle:1:x", "bundle:99999999:1", "mybundle:1:2"} {
		if line, column, ok := Place(stack); ok || line != 0 || column != 0 {
			t.Errorf("Place(%q) = %d:%d, want no position", stack, line, column)
		}
	}
	// The engine does not search the code for the position of a SyntaxError that the script throws without a stack.
	_, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(`const e = new SyntaxError("mine"); e.stack = ""; throw e; export const x = 1`)})
	if e, ok := errors.AsType[*ScriptError](err); !ok || e.Stack != "" || e.Message != "mine" {
		t.Errorf("Load: %+v, want the thrown error with an empty stack", err)
	}
}

// The error of a failed load includes what the bundle logged before it failed.
func TestLogsOfAFailedLoad(t *testing.T) {
	t.Parallel()
	_, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(`console.log("before"); throw new Error("no"); export const x = 1`)})
	if e, ok := errors.AsType[*ScriptError](err); !ok || len(e.Logs()) != 1 || e.Logs()[0].Text != "before" {
		t.Errorf("Load: %+v, want a ScriptError with the one logged line", err)
	}
}
