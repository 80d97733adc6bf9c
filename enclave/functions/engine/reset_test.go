package engine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"

	"github.com/tetratelabs/wazero/api"
)

// flattenSnapshot returns the first size bytes of a snapshot's memory. It shares no code with the reset.
func flattenSnapshot(s *snapshot, size int) []byte {
	all := make([]byte, size)
	for _, r := range s.runs {
		copy(all[r.at:], r.data)
	}
	return all
}

func TestSnapshotCopiesAnyRange(t *testing.T) {
	t.Parallel()
	s := &snapshot{runs: []memoryRun{{2, []byte{1, 2, 3}}, {5, []byte{4}}, {9, []byte{5, 6}}}}
	want := flattenSnapshot(s, 14)
	for at := range len(want) {
		for end := at; end <= len(want); end++ {
			part := bytes.Repeat([]byte{0xff}, end-at)
			s.CopyTo(part, uint32(at))
			if !bytes.Equal(part, want[at:end]) {
				t.Errorf("%d to %d: %v, want %v", at, end, part, want[at:end])
			}
		}
	}
}

// randomStatement returns JavaScript that writes to memory. Most statements write to one place in the array of the snapshot,
// where no other write's mark can hide a missing one.
func randomStatement(random *rand.Rand, arraySize int) string {
	const longest = 3000
	at, from, n := random.IntN(arraySize-longest), random.IntN(arraySize-longest), 1+random.IntN(longest)
	// The array's address is a multiple of 8. So one of these 32 stores crosses a border of 256 bytes, and the next block has no store.
	straddle := func(setter, value string) string {
		return fmt.Sprintf("for (let i = 0; i < 32; i++) view.%s(%d + i * 1032, %s)", setter, at%(arraySize-33*1032)|7, value)
	}
	statements := []string{
		fmt.Sprintf("array[%d] = 7", at),
		fmt.Sprintf("view.setUint16(%d, 0x0707)", at),
		fmt.Sprintf("view.setUint32(%d, 0x07070707)", at),
		fmt.Sprintf("view.setFloat64(%d, Math.PI)", at),
		straddle("setUint16", "0x0707"), straddle("setUint32", "0x07070707"), straddle("setBigUint64", "0x0707070707070707n"),
		fmt.Sprintf("array.fill(7, %d, %d)", at, at+n),
		fmt.Sprintf("array.fill(9, %d, %d); array.copyWithin(%d, %[1]d, %[2]d)", from, from+n, at),
		fmt.Sprintf("array.set(await kv.get('bytes', 'bytes'), %d)", at),
		fmt.Sprintf("crypto.getRandomValues(array.subarray(%d, %d))", at, at+n),
		fmt.Sprintf("await kv.put('text', argument.repeat(%d)); await kv.get('text')", 1+n/100),
		fmt.Sprintf("kept.push(new Uint8Array(%d).fill(7))", 200*n), // grows the memory
		fmt.Sprintf("kept.push(JSON.parse(JSON.stringify(Array.from({ length: %d }, (_, i) => ({ i, argument: i / 7 })))))", n/30),
		fmt.Sprintf("(function down(n) { return n && 1 + down(n - 1) })(%d)", n/3),
		"kept.length = 0; console.log(Date.now(), /(?<a>x+)y/.exec(argument))",
		"throw new Error(argument)",
	}
	return statements[random.IntN(len(statements))]
}

// The translated engine marks each block of memory that it writes, and resets only those. An unmarked write would leak to the next caller.
// So after each randomly generated function and a reset, the memory must equal the snapshot.
func TestResetLeavesNothingOfGeneratedPrograms(t *testing.T) {
	t.Parallel()
	for seed, c := range []struct{ arraySize, functions int }{{1 << 18, 60}, {1 << 20, 60}, {20 << 20, 12}} { // marks repeat after 16 MiB
		random := rand.New(rand.NewPCG(1, uint64(seed)))
		source := fmt.Sprintf("const array = new Uint8Array(%d).fill(1, 0, 1 << 17), view = new DataView(array.buffer), kept = []\n", c.arraySize)
		bodies := make([]string, c.functions)
		for i := range bodies {
			for range 1 + random.IntN(4) {
				bodies[i] += randomStatement(random, c.arraySize) + "; "
			}
			source += fmt.Sprintf("export async function f%d(argument) { %s }\n", i, bodies[i])
		}
		p, host := loadProgram(t, source), newHost()
		host.kv["bytes"] = bytes.Repeat([]byte{7}, 2000)
		in, err := p.startInstance(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		defer in.close(t.Context())
		want := flattenSnapshot(p.snap, p.limits.Memory)
		for i, body := range bodies {
			st, ctx, cancel := newState(t.Context(), in, host, &p.limits, p.limits.Deadline)
			_, err := p.code.run(ctx, p, st, fmt.Sprint("f", i), fmt.Appendf(nil, "[%q]", strings.Repeat("x", 1+random.IntN(3000))))
			cancel()
			if (err != nil) != strings.Contains(body, "throw") {
				t.Fatalf("run %s: %v, want an error exactly if it throws", body, err)
			}
			// The comparison must not set marks, which would hide missing ones in the next call.
			memory := unmarkedMemory(in)
			if bytes.Equal(memory, want[:len(memory)]) {
				t.Fatalf("%s: the call wrote nothing", body)
			}
			if err := in.restore(p.snap); err != nil {
				t.Fatal(err)
			}
			if !bytes.Equal(memory, want[:len(memory)]) {
				t.Fatalf("%s: the memory differs from the snapshot after the reset", body)
			}
		}
	}
}

// unmarkedMemory returns the memory of wazero, in which a translated instance lives.
func unmarkedMemory(in *instance) []byte {
	memory := in.mod.Memory()
	if field := reflect.ValueOf(in.mod).Elem().FieldByName("Module"); in.engine.Translated() {
		memory = field.Interface().(api.Module).Memory()
	}
	all, _ := memory.Read(0, memory.Size())
	return all
}
