package bundle

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"
)

const traced = `-- src/index.ts --
import { check } from './check';
interface Unused { a: string }

export async function f(x: unknown): Promise<void> {
	await null;
	check(x as string);
}
-- src/check.ts --
type A = string;
export function check(text: A) {
	if (text === '') throw new Error('empty');
}
`

// findPosition returns the place of a text in a bundle, as the runtime would name it.
func findPosition(t *testing.T, code []byte, text string) (line, column int) {
	t.Helper()
	before, _, found := bytes.Cut(code, []byte(text))
	if !found {
		t.Fatalf("the bundle does not contain %q:\n%s", text, code)
	}
	return 1 + bytes.Count(before, []byte("\n")), len(before) - bytes.LastIndexByte(before, '\n')
}

func TestTrace(t *testing.T) {
	t.Parallel()
	for _, minify := range []bool{false, true} {
		r := mustBuild(t, Options{Dir: writeTree(t, t.TempDir(), traced), Entry: "src/index.ts", Minify: minify})
		trace, err := ReadTrace(r.Map, Folder)
		if err != nil {
			t.Fatal(err)
		}
		line, column := findPosition(t, r.Code, "new Error")
		stack := stackOf("check", line, column) + "    at native\n" + stackOf("mybundle", 9999999, 1)
		got := trace.Stack(stack)
		if !strings.Contains(got, "at check (src/check.ts:3:25)\n    at native\n") || !strings.HasSuffix(got, "(bundle:9999999:1)\n") {
			t.Errorf("minify %t: %s became %s", minify, stack, got)
		}
		if at := trace.Place(stack); at != "src/check.ts:3:25" {
			t.Errorf("Place = %q, want src/check.ts:3:25", at)
		}
		text := strings.NewReplacer("L", strconv.Itoa(line), "C", strconv.Itoa(column)).Replace("rejected: no (line L, column C)")
		if got := trace.Text(text); got != "rejected: no (src/check.ts:3:25)" {
			t.Errorf("Text = %q, want the position src/check.ts:3:25", got)
		}
	}
}

// With a damaged source map, stack traces keep their positions in the bundle.
func TestDamagedMaps(t *testing.T) {
	t.Parallel()
	const stack = "    at f (bundle:1:1)"
	for _, raw := range []string{"", "{", "{}", `{"version":3,"mappings":"!!"}`, `{"version":3,"sections":[{"offset":{"line":0,"column":0}}]}`} {
		func() {
			defer func() {
				if r := recover(); r != nil {
					t.Errorf("the source map %s caused a panic: %v", raw, r)
				}
			}()
			trace, err := ReadTrace([]byte(raw), ".")
			if err == nil && trace.Stack(stack) != stack {
				t.Errorf("with the source map %s, the stack is %s, want it unchanged", raw, trace.Stack(stack))
			}
		}()
	}
	trace, err := ReadTrace([]byte(`{"version":3,"sources":[],"names":[],"mappings":"AAAA"}`), ".")
	if err != nil || trace.Stack(stack) != stack || trace.Place(stack) != "" {
		t.Errorf("a map without sources: error %v, stack %s; want the stack unchanged and no position", err, trace.Stack(stack))
	}
	var none *Trace
	if none.Stack(stack) != stack || none.Place("") != "" || none.Text("a") != "a" {
		t.Error("a nil Trace changed its input")
	}
}

func stackOf(name string, line, column int) string {
	return fmt.Sprintf("    at %s (bundle:%d:%d)\n", name, line, column)
}
