package main

import (
	"strings"
	"testing"
)

func markStatement(statement string) (string, error) {
	marked, err := markWrites([]byte("package code\nfunc (m *Module) fn1() {\n" + statement + "\n}"))
	return string(marked), err
}

// The generator rewrites each write to memory so that it also marks the written block. A reset restores only marked blocks.
func TestEachWriteGetsItsMark(t *testing.T) {
	t.Parallel()
	const store, bulk = "{ markAt := a + 1; m.Written[uint16(markAt>>BlockBits)] = 1; ", "{ markAt, markSize := a, n; m.Written.Add(uint64(markAt), uint64(markSize)); "
	for statement, want := range map[string]string{
		"mem[a + 1] = byte(mem[b])":                  store + "mem[markAt] = byte(mem[b]) }",
		"m.memory[a + 1] = v":                        store + "m.memory[markAt] = v }",
		"store16(mem, a + 1, v)":                     store + "store16(mem, markAt, v) }",
		"store32(m.memory, a + 1, v)":                store + "store32(m.memory, markAt, v) }",
		"store64(mem, a + 1, load64(mem, b))":        store + "store64(mem, markAt, load64(mem, b)) }",
		"memory_copy(mem, a, b, n)":                  bulk + "memory_copy(mem, markAt, b, markSize) }",
		"memory_fill(mem, a, v, n)":                  bulk + "memory_fill(mem, markAt, v, markSize) }",
		"memory_init(m.memory, data, a, 0, n)":       bulk + "memory_init(m.memory, data, markAt, 0, markSize) }",
		"mem := m.memory; v = load32(mem, len(mem))": "mem := m.memory; v = load32(mem, len(mem))",
	} {
		if got, err := markStatement(statement); err != nil || !strings.HasSuffix(got, "{\n"+want+"\n}") {
			t.Errorf("mark %s: error %v\n%s\nwant %s", statement, err, got, want)
		}
	}
}

// Another version of wasm2go, or another module, may write to memory in a new way. Such a write would have no mark and survive the reset, so
// the generator must refuse every use of memory that it does not know.
func TestUnknownUseOfMemoryIsRefused(t *testing.T) {
	t.Parallel()
	for _, statement := range []string{
		"mem[a]++", "mem[a] |= 1", "mem[a], mem[b] = 1, 2", "p := &mem[a]", "f(&mem[a])", "alias := mem", "mem = mem[a:]", "mem := other",
		"copy(mem[a:], b)", "clear(m.memory)", "store128(mem, a, v)", "memory_zero(mem, a, n)", "store32(mem[a:], 0, v)", "store32(other, a, v)",
		"defer store32(mem, a, v)", "f := store32[uint32]", "memory_grow(&m.memory, 1, 2)", "p := m.Xmemory()", "p := m.wasmMemory",
		"p := unsafe.Pointer(m)", "m.Written[a] = 0", "store32(mem, a, markAt)", "store32(mem, a, f(mem))",
	} {
		if _, err := markStatement(statement); err == nil || !strings.Contains(err.Error(), "unknown way") {
			t.Errorf("mark %s: %v, want a refusal of the unknown use of memory", statement, err)
		}
	}
}
