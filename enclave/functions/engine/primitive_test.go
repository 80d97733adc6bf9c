package engine

import (
	"encoding/json"
	"testing"
	"time"
)

// Scripts cannot reach the host primitive, but it must validate its arguments anyway. This test calls it directly, bypassing the
// prelude. Each case is an operation number with arguments, and negative results are the refusal codes of hostcalls.go.
// The operations are 0 log, 1 random, 2 timer, 3 advance, 4 to 7 kv get, put, delete and list, 8 project key, 9 digest, 10 HMAC, 11 seal, 12
// open, 13 encode, 14 decode, 15 code key, 16 kv release, 17 part and 28 encoding.
func TestPrimitiveChecksItsArguments(t *testing.T) {
	t.Parallel()
	const cases = `(host) => {
		const u8 = (n) => new Uint8Array(n), text = (n) => "x".repeat(n);
		const gone = u8(4); gone.buffer.transfer();
		const show = (v) => v instanceof Uint8Array ? "bytes " + v.length : typeof v === "string" ? "text " + v.length : String(v);
		return JSON.stringify([
			[], ["x"], [-1], [17], [1.5], [{}],
			[0, 2, "x"], [0, 4, ""], [0, 0, ""], [0, 5, "x"], [0, -1, "x"], [0, 2], [0, "2", "x"], [0, 2, u8(1)], [0, 2, text(16384)], [0, 2, text(16385)],
			[0, 2, "x", ...Array(61).fill(0)], [0, 2, "x", ...Array(62).fill(0)],
			[1, 0], [1, 1], [1, 65536], [1, 65537], [1, "1"], [2], [3, -1], [3, 0], [3, "0"],
			[4, ""], [4, text(1024)], [4, text(1025)], [4, 5], [4],
			[5, "k", u8(1 << 20)], [5, "k", u8((1 << 20) + 1)], [5, "k", "text"], [5, "k"], [5, "k", new Uint16Array(1)], [5, "gone", gone], [4, "gone"],
			[6, ""], [6, "k"], [7, "", 0, ""], [7, "", 1, ""], [7, "", 1000, ""], [7, "", 1001, ""], [7, "", 1], [7, "", "1", ""], [7, "", 1, text(1024)], [7, "", 1, text(1025)],
			[8], [9, 256, u8(1)], [9, 384, u8(1)], [9, 512, u8(0)], [9, 255, u8(1)], [9, 256, "x"], [9, 256],
			[10, 256, u8(1024), u8(1)], [10, 256, u8(1025), u8(1)], [10, 2, u8(1), u8(1)], [10, 256, u8(1), "x"],
			[11, u8(16), u8(12), u8(0), u8(5)], [11, u8(32), u8(12), u8(3), u8(0)], [11, u8(15), u8(12), u8(0), u8(5)], [11, u8(33), u8(12), u8(0), u8(5)],
			[11, u8(16), u8(0), u8(0), u8(5)], [11, u8(16), u8(129), u8(0), u8(5)], [11, u8(16), u8(12), u8(0)], [12, u8(16), u8(12), u8(0), u8(20)], [12, u8(16), u8(12), u8(0), u8(0)],
			[13, "\u00e9"], [13, 5], [14, new Uint8Array([255]), 1], [14, new Uint8Array([255]), 0], [14, u8(3), 1], [14, "x", 0], [14, u8(1)], [14, u8(2), 0, "utf-16le"], [14, u8(2), 0, "none"], [14, u8(2), 0, 5], [28, "Latin1"], [28, "replacement"], [28], [28, "big5", new Uint8Array([65, 129])], [28, "big5", "x"],
			[15], [16, text(64), ""], [16, "ab".repeat(32), ""], [16, "AB".repeat(32), ""], [16, "ab".repeat(31), ""], [16, "ab".repeat(32)], [16, "ab".repeat(32), text(1025)],
		].map((args) => { try { return show(host(...args)) } catch (e) { return e.name } }));
	}`
	// Each line answers the same line of cases. -2 is refuseLarge, -5 refuseInvalid, -6 refuseDecrypt and -7 refuseUTF8.
	want := []string{
		"-5", "-5", "-5", "-5", "-5", "-5",
		"undefined", "undefined", "undefined", "-5", "-5", "-5", "-5", "-5", "undefined", "-5",
		"undefined", "-5",
		"-5", "bytes 1", "bytes 65536", "-5", "-5", "0", "-5", "undefined", "-5",
		"-5", "undefined", "-2", "-2", "-2",
		"undefined", "-2", "-2", "-2", "-2", "TypeError", "undefined",
		"-5", "undefined", "-5", "bytes 2", "bytes 2", "-5", "-5", "-5", "bytes 2", "-5",
		"bytes 32", "bytes 32", "bytes 48", "bytes 64", "-5", "-5", "-5",
		"bytes 32", "-5", "-5", "-5",
		"bytes 21", "bytes 16", "-5", "-5", "-5", "-5", "-5", "-6", "-6",
		"bytes 2", "-2", "-7", "text 1", "text 3", "-2", "-2", "text 1", "-5", "-5", "text 12", "-5", "-5", "1", "-2",
		"bytes 32", "-5", "undefined", "-5", "-5", "-5", "-5",
	}
	var got []string
	if err := json.Unmarshal(withPrimitive(t, newHost(), cases), &got); err != nil {
		t.Fatal(err)
	}
	if len(got) != len(want) {
		t.Fatalf("%d answers, want %d", len(got), len(want))
	}
	for i, g := range got {
		if g != want[i] {
			t.Errorf("case %d: %s, want %s", i, g, want[i])
		}
	}
	// While a bundle loads there is no host. Only logging, random numbers, timers, text codecs and pure computation work.
	off := withPrimitive(t, nil, `(host) => JSON.stringify([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12].map((op) => { const v = host(op, 2, "x"); return v?.length ?? v }).concat(host(13, "x").length, host(14, new Uint8Array(1), 0).length))`)
	if s := string(off); s != "[null,2,0,null,-1,-1,-1,-1,-1,-5,-5,-5,-5,1,1]" {
		t.Errorf("the operations returned %s while loading, want -1 exactly for operations 4 to 8", s)
	}
}

// Stack frames expose neither the prelude's functions nor the host primitive to a script, even when the primitive itself throws.
func TestFramesHideThePrimitive(t *testing.T) {
	t.Parallel()
	got := evalBody(t, `const seen = new Set(), gone = new Uint8Array(4);
		gone.buffer.transfer();
		Error.prepareStackTrace = (e, frames) => { for (const f of frames) seen.add([f.getFileName(), f.getFunctionName(), f.getFunction()?.name].join()); };
		try { new TextDecoder().decode(gone); } catch {}
		try { [1].map(function mine() { null.x; }); } catch {}
		return [...seen].sort()`, newHost())
	if want := `[",apply,apply",",host,",",map,map","bundle,f,f","bundle,mine,mine","prelude,call,","prelude,decode,","prelude,dispatch,"]`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// withPrimitive calls a function with the host primitive and returns its text.
func withPrimitive(t *testing.T, host Host, f string) []byte {
	t.Helper()
	e := engineFor(t)
	in, err := e.newInstance(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer in.close(t.Context())
	if err := in.restore(e.base); err != nil {
		t.Fatal(err)
	}
	st, ctx, cancel := newState(t.Context(), in, host, &e.limits, time.Minute)
	defer cancel()
	env := e.base.env
	check := func(v value, err error) value {
		t.Helper()
		if err != nil {
			t.Fatal(st.explainFailure(ctx, &env, err))
		}
		return v
	}
	name, err := in.copyIn(ctx, []byte("host"))
	if err != nil {
		t.Fatal(err)
	}
	primitive := check(in.call(ctx, fnNewCFunction2, uint64(env.context), uint64(e.callSlot), uint64(name), 6, 0, 0))
	answer := check(in.callValue(ctx, &env, check(in.eval(ctx, &env, []byte("("+f+")"), "test", evalGlobal)), primitive))
	text, err := in.copyString(ctx, &env, answer, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	return text
}
