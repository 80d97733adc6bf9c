package engine

import (
	"bytes"
	"errors"
	"testing"
)

// The reset wipes the part of the stack that a call has used. Deeper parts are wiped before the stack grows into them.
func TestStackIsWiped(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export function deep(n) { return n === 0 ? 0 : 1 + deep(n - 1) } export const endless = () => 1 + endless()`)
	in, err := p.startInstance(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer in.close(t.Context()) // kept out of the pool, which may close an instance at any time
	call := func(depth string) {
		t.Helper()
		st, ctx, cancel := newState(t.Context(), in, newHost(), &p.limits, p.limits.Deadline)
		defer cancel()
		if _, err := st.callFunction(ctx, p.snap.env, p.compiledBundle, "deep", []byte(depth)); err != nil {
			t.Fatal(err)
		}
		if err := in.restore(p.snap); err != nil {
			t.Fatal(err)
		}
	}
	bottom, top := p.snap.stackLow, p.snap.stackLow+stackSize-redZone
	stack := func() []byte {
		t.Helper()
		view, ok := in.mem.Read(bottom-redZone, top-bottom)
		if !ok {
			t.Fatal("no stack")
		}
		return view
	}
	clean := bytes.Clone(stack())
	shallow := in.stackLow.Get()
	for _, depth := range []string{"[3]", "[1500]", "[3]"} {
		call(depth)
		if !bytes.Equal(stack(), clean) || in.stackLow.Get() != shallow {
			t.Errorf("after a call of depth %s something is left on the stack", depth)
		}
	}
	// Simulate a call that has corrupted the engine, and writes below the stack limit.
	for i := range int(shallow) - redZone - int(bottom) {
		stack()[i] = 0xAA
	}
	if err := in.restore(p.snap); err != nil {
		t.Fatal(err)
	}
	for in.growStack() {
		low := uint32(in.stackLow.Get())
		if used := stack()[low-bottom:]; !bytes.Equal(used, clean[low-bottom:]) {
			t.Fatalf("the stack from %d on has what an earlier call wrote there", low)
		}
	}
	if low := uint32(in.stackLow.Get()); low != bottom {
		t.Errorf("the stack ends at %d, want %d", low, bottom)
	}
	if _, err := p.Call(t.Context(), "endless", []byte("[]"), newHost()); !errors.Is(err, ErrStack) {
		t.Errorf("endless recursion: %v, want ErrStack", err)
	}
}
