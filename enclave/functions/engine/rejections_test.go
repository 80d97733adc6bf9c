package engine

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

// The call's log reports unhandled promise rejections, and no handled ones.
func TestUnhandledRejectionsAreLogged(t *testing.T) {
	t.Parallel()
	const rejected = "unhandled promise rejection: "
	for name, tc := range map[string]struct {
		body string
		want []string // log lines
	}{
		"refused put":        {`kv.put("balance", 7); return 1`, []string{rejected + "TypeError: kv.put takes a string, an ArrayBuffer or a view of one (line 2, column 4)"}},
		"later":              {`(async () => { await kv.get("a"); throw new RangeError("late") })(); return 1`, []string{rejected + "RangeError: late (line 2, column 45)"}},
		"no error":           {`Promise.reject("just text"); return 1`, []string{rejected + "just text"}},
		"then without catch": {`kv.get("a").then(() => { throw new Error("no") }); return 1`, []string{rejected + "Error: no (line 2, column 36)"}},
		"in a callback":      {`queueMicrotask(() => { throw new Error("job") }); await null; await null; return 1`, nil},
		"after the return":   {`Promise.resolve().then(() => {}).then(() => {}).then(() => {}).then(() => queueMicrotask(() => { throw new Error("job") })); return 1`, []string{"thrown after the function had returned: Error: job (line 2, column 108)"}},
		"awaited":            {`try { await kv.put("balance", 7) } catch { return 1 }`, nil},
		"caught":             {`kv.put("balance", 7).catch(() => {}); return 1`, nil},
		"caught late":        {`const p = kv.put("balance", 7); await kv.get("a"); await p.catch(() => {}); return 1`, nil},
		"all":                {`await Promise.allSettled([1, 2, 3].map((n) => kv.put("a", n))); return 1`, nil},
		"race":               {`await Promise.race([1, new Promise((_, no) => setTimeout(no, 5))]); return 1`, nil},
		"many caught":        {`for (let i = 0; i < 5000; i++) Promise.reject(i).catch(() => {}); return 1`, nil},
		"many at once":       {`const a = []; for (let i = 0; i < 300; i++) a.push(Promise.reject(i)); for (const p of a) p.catch(() => {}); return 1`, nil},
		"hostile reason":     {`Promise.reject({ get message() { Promise.reject(1); throw 1 }, toJSON() { console.log("x"); Promise.reject(2); throw 2 } }); return 1`, []string{"x", rejected + "[value that cannot be shown]"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			res, err := loadProgram(t, "export async function f() {\n"+tc.body+"\n}").Call(t.Context(), "f", []byte("[]"), newHost())
			if name == "in a callback" { // it ran before the function was done
				if e, ok := errors.AsType[*ScriptError](err); !ok || e.Message != "job" {
					t.Errorf("the call returned %v, want the callback's exception", err)
				}
				return
			}
			var got []string
			for _, l := range res.Logs {
				got = append(got, l.Text)
			}
			if err != nil || string(res.Value) != "1" || !slices.Equal(got, tc.want) {
				t.Errorf("%s, %v\ngot  %q\nwant %q", res.Value, err, got, tc.want)
			}
		})
	}
}

// The first rejections are logged and the rest are counted, even if the log is already full.
func TestManyRejections(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export function f(n, fail) { for (let i = 0; i < 300; i++) console.log(i); for (let i = 0; i < n; i++) Promise.reject(i); if (fail) throw new Error("f") }`)
	for _, args := range []string{"[1000]", "[1000, true]"} {
		res, err := p.Call(t.Context(), "f", []byte(args), newHost())
		// The log has 256 lines of the script, a count of dropped lines, maxReported rejections, and a count of the others.
		if (err != nil) != (args != "[1000]") || len(res.Logs) != 256+1+maxReported+1 {
			t.Fatalf("%s: %d lines, %v; want %d lines, and an error only if the script throws", args, len(res.Logs), err, 256+1+maxReported+1)
		}
		if l := res.Logs[256].Text; l != "44 more lines were dropped" {
			t.Errorf("%s: logged %q, want a count of 44 dropped lines", args, l)
		}
		if l := res.Logs[len(res.Logs)-1].Text; l != "992 more unhandled rejections" {
			t.Errorf("%s: logged %q, want a count of 992 further rejections", args, l)
		}
	}
}

// Promise jobs that are not awaited still run as part of the call, but timers do not. Endless jobs are stopped, with a log line.
func TestUnawaitedPromisesAndTimers(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `export default {
		save() { (async () => { for (const k of ["a", "b", "c"]) { await kv.get(k); await kv.put(k, k) } })(); return "saved" },
		endless() { (async () => { for (;;) await null })(); return "done" },
		timer() { setTimeout(() => kv.put("late", "x"), 1); return "done" } }`)
	h := newHost()
	if got := mustCall(t, p, "save", "[]", h); got != `"saved"` || len(h.kv) != 3 {
		t.Errorf("save() = %s and stored %d keys, want saved and 3", got, len(h.kv))
	}
	res, err := p.Call(t.Context(), "endless", []byte("[]"), h)
	if err != nil || string(res.Value) != `"done"` || len(res.Logs) != 1 || !strings.Contains(res.Logs[0].Text, "await it") {
		t.Errorf("endless() = %s, logs %v, error %v; want done, and one line that advises await", res.Value, res.Logs, err)
	}
	if got := mustCall(t, p, "timer", "[]", h); got != `"done"` || len(h.kv) != 3 {
		t.Errorf("a timer ran after the function had returned: %s, %d keys", got, len(h.kv))
	}
}
