package engine

import (
	"errors"
	"testing"
)

const compressionHelpers = `const read = async (s) => new Uint8Array(await new Response(s).arrayBuffer());
	const through = async (data, s) => { const w = s.writable.getWriter(), done = read(s.readable); await Promise.all([w.write(data), w.close(), done].map(p => p.catch(e => { throw e }))); return done };
	const zip = (data, f = "gzip") => through(data, new CompressionStream(f)), unzip = (data, f = "gzip") => through(data, new DecompressionStream(f));
	const no = (p) => p.then((v) => "read " + v.length, (e) => e.name + ": " + e.message);`

func TestDamagedCompression(t *testing.T) {
	t.Parallel()
	const damaged = `"TypeError: the compressed data is damaged, cut short, or followed by something else"`
	for name, tc := range map[string]struct{ body, want string }{
		"cut short":      {`return no(unzip((await zip(new Uint8Array(5000))).slice(0, -1)))`, damaged},
		"nothing":        {`return no(unzip(new Uint8Array(0)))`, damaged},
		"damaged":        {`return no(unzip(new Uint8Array(20).fill(255)))`, damaged},
		"another check":  {`const z = await zip(new Uint8Array(5000)); z[z.length - 6] ^= 1; return no(unzip(z))`, damaged},
		"followed":       {`const z = await zip(new Uint8Array(50)); return no(unzip(new Uint8Array([...z, 0])))`, damaged},
		"another format": {`return no(unzip(await zip(new Uint8Array(50), "deflate")))`, damaged},
		"text":           {`const s = new CompressionStream("gzip"); read(s.readable).catch(() => {}); return no(s.writable.getWriter().write("x"))`, `"TypeError: want an ArrayBuffer or a view of one"`},
		"many at once": {`const all = []; for (let i = 0; i < 9; i++) { const s = new CompressionStream("gzip"); read(s.readable).catch(() => {}); all.push(no(s.writable.getWriter().write(new Uint8Array(1)).then(() => "x"))) } return (await Promise.all(all)).map(s => s.slice(0, 12)).join()`,
			`"read 1,read 1,read 1,read 1,read 1,read 1,read 1,read 1,QuotaExceede"`},
		"one after another": {`for (let i = 0; i < 30; i++) if ((await unzip(await zip(new Uint8Array(i)))).length !== i) return i; return "all"`, `"all"`},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if got := evalBody(t, compressionHelpers+tc.body, newHost()); got != tc.want {
				t.Errorf("%s, want %s", got, tc.want)
			}
		})
	}
}

// Repeated decompression of a small input with a huge output ends at one of the call's limits.
func TestCompressionBomb(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, "export async function f() {"+compressionHelpers+`
		let bomb = await zip(new Uint8Array(4e6)); const parts = [], s = new DecompressionStream("gzip"), r = s.readable.getReader(), w = s.writable.getWriter();
		w.write(bomb).catch(() => {}); w.close().catch(() => {});
		for (;;) { const { done, value } = await r.read(); if (done) break; parts.push(value) }
		if (parts.length < 3) return parts.length;
		const all = []; for (;;) all.push(await unzip(bomb));
	}`)
	_, err := p.Call(t.Context(), "f", []byte("[]"), newHost())
	if err == nil {
		t.Fatal("the script returned early, want the output to arrive in at least 3 parts")
	}
	if !errors.Is(err, ErrMemory) && !errors.Is(err, ErrDeadline) && !isScriptError(err) {
		t.Errorf("decompress without end: %v, want ErrMemory, ErrDeadline or a ScriptError", err)
	}
}
