package engine

import (
	"slices"
	"strings"
	"testing"

	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
)

// Extism's plug-in kits rely on the host to free the blocks that they pass to these imports.
func TestHostFreesTheBlocksThatExtismFrees(t *testing.T) {
	// The block is global 1. Function 0 is alloc, 1 is free, and 2 is the import in question.
	const newBlock, block, name = "\x42\x80\x20\x10\x00\x24\x01", "\x23\x01", "\x42\x01\x10\x00" // of 4096 bytes, and of 1
	times5000 := func(code string) string {
		return "\x03\x40" + newBlock + code + "\x23\x00\x41\x01\x6a\x24\x00\x23\x00\x41\x88\x27\x49\x0d\x00\x0b"
	}
	for _, tc := range []struct {
		f    w.Function
		code string
	}{
		{extismImport("var_set", w.I64+w.I64, ""), name + block + "\x10\x02"},
		{extismImport("var_get", w.I64, w.I64), block + "\x10\x02\x1a"},
		{extismImport("log_debug", w.I64, ""), block + "\x10\x02"},
	} {
		run := func(code string) error {
			m := exportsF(times5000(code), extismImport("alloc", w.I64, w.I64), extismImport("free", w.I64, ""), tc.f)
			m.Globals = append(m.Globals, w.I64+"\x01\x42\x00\x0b")
			_, err := loadProgram(t, string(m.Bytes())).Call(t.Context(), "f", []byte("[]"), newHost())
			return err
		}
		// The kit for Go frees some of these itself, so a second free must stay harmless.
		if err := run(tc.code + block + "\x10\x01"); err != nil {
			t.Fatalf("the control, which frees the block of %s itself: %v", tc.f.Name, err)
		}
		if err := run(tc.code); err != nil {
			t.Errorf("5000 times %s with 4 KiB: %v", tc.f.Name, err)
		}
	}
}

// The Go kit frees its request a second time, after the host has allocated the response. That must not free the response.
func TestSecondFreeHitsNoOtherBlock(t *testing.T) {
	var b blocks
	first := b.add([]byte("first"))
	b.free(first)
	second := b.add([]byte("second"))
	b.free(first)
	if string(b.bytesFrom(second)) != "second" || b.size != len("second")+blockCost {
		t.Errorf("%q is left, and %d bytes are counted; want exactly the second block", b.bytesFrom(second), b.size)
	}
}

// This covers the Extism imports that no plug-in development kit (PDK) calls. The input is "abcd", and use maps each import's name to the
// instruction that calls it.
func TestExtismImportsThatNoPDKUses(t *testing.T) {
	t.Parallel()
	var imports []w.Function
	use := map[string]string{}
	for i, name := range strings.Fields("input_offset input_length input_set output_set output_offset output_length error_set error_get reset memory_bytes") {
		types := strings.NewReplacer("I", w.I64)
		imports = append(imports, extismImport(name, types.Replace(extismImports[name].params), types.Replace(extismImports[name].results)))
		use[name] = "\x10" + w.U(i)
	}
	const zero, one, two, subtract, trapUnlessZero = "\x42\x00", "\x42\x01", "\x42\x02", "\x7d", "\x50\x45\x04\x40\x00\x0b"
	echo := use["input_offset"] + use["input_length"] + use["output_set"]
	for _, tc := range []struct{ code, want string }{
		{use["input_offset"] + two + use["input_set"] + echo, `"ab"`},
		{echo + use["output_offset"] + use["output_length"] + one + subtract + use["output_set"], `"abc"`},
		{use["error_get"] + trapUnlessZero + use["input_offset"] + use["error_set"] + use["error_get"] + one + use["output_set"] + zero + use["error_set"], `"a"`},
		{echo + use["input_offset"] + use["error_set"] + use["reset"] + use["memory_bytes"] + trapUnlessZero, "null"},
	} {
		if got := mustCall(t, loadProgram(t, string(exportsF(tc.code, imports...).Bytes())), "f", `["abcd"]`, newHost()); got != tc.want {
			t.Errorf("%s, want %s", got, tc.want)
		}
	}
}

func TestNamesOfExports(t *testing.T) {
	t.Parallel()
	library := loadProgram(t, string(w.Module{Functions: []w.Function{{Name: "_initialize"}, {Name: "_start"}, {Name: "count-vowels"}, {Name: "a b"},
		{Name: "x-y", Code: "\x00"}, {Name: "x_y"}}}.Bytes()))
	if !slices.Equal(library.Exports(), []string{"count_vowels", "x_y"}) || len(library.logs) != 1 || !strings.Contains(library.logs[0].Text, `"a b" cannot be called`) {
		t.Errorf("a library has %v, and logs %v; want count_vowels and x_y, and one warning about the invalid name", library.Exports(), library.logs)
	}
	mustCall(t, library, "count_vowels", "[]", newHost())
	mustCall(t, library, "x_y", "[]", newHost()) // x-y would trap
}

// A WASI command can run its _start repeatedly, and exit status 0 counts as success. If another export traps, the error advises building the
// module as a library.
func TestCommands(t *testing.T) {
	t.Parallel()
	const exit, unreachable = "\x41\x00\x10\x00", "\x00"
	p := loadProgram(t, string(w.Module{
		Imports:   []w.Function{{Module: "wasi_snapshot_preview1", Name: "proc_exit", Params: w.I32}},
		Functions: []w.Function{{Name: "_start", Code: exit + unreachable}, {Name: "f", Code: unreachable}},
	}.Bytes()))
	for range 2 {
		mustCall(t, p, "_start", "[]", newHost())
	}
	if _, err := p.Call(t.Context(), "f", []byte("[]"), newHost()); err == nil || !strings.Contains(err.Error(), "-buildmode=c-shared") {
		t.Errorf("an export of a command: %v; want the advice to build with -buildmode=c-shared", err)
	}
}
