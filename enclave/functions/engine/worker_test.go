package engine

import "testing"

// TestOnlyWorkersFollowWorkerd runs each case in an ordinary function and in a worker.
func TestOnlyWorkersFollowWorkerd(t *testing.T) {
	t.Parallel()
	const cases = `export const f = () => Promise.all([
		() => [typeof scheduler, typeof IdentityTransformStream, typeof crypto.DigestStream, typeof crypto.subtle.timingSafeEqual, typeof new Headers().getAll].join(),
		() => new Headers({ a: '€' }).get('a'),
		() => new Request('http://a/^', { method: 'patch' }).method + new URL('http://a/^').pathname,
		() => new Response('', { status: 204 }).status,
		async () => (await crypto.subtle.digest('MD5', new Uint8Array(0))).byteLength,
		// These are the same for both.
		async () => { const a = new Response('a'), b = a.clone(); (await a.bytes())[0] = 98; return b.text(); },
		async () => { const r = new Response('a'); await r.text(); return r.body.getReader().read(); },
		async () => [...await new Response('?a=1', { headers: { 'content-type': 'application/x-www-form-urlencoded' } }).formData()].join(),
		() => new TextDecoder('utf-16le').decode(Uint8Array.of(0, 0xdc, 0, 0xdc)).length,
	].map((f) => Promise.resolve().then(f).catch((e) => e.name)));`
	const common = `"a","TypeError","?a,1",2]`
	for code, want := range map[string]string{
		cases:                                  `["undefined,undefined,undefined,undefined,undefined","TypeError","patch/^","TypeError","NotSupportedError",` + common,
		"ClavigerWorker.bind([], []);" + cases: `["object,function,function,function,function","€","PATCH/%5E",204,16,` + common,
	} {
		if got := mustCall(t, loadProgram(t, code), "f", "[]", newHost()); got != want {
			t.Errorf("%s\nwant %s", got, want)
		}
	}
}
