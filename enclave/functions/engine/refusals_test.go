package engine

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// TestLimitsNameThemselves: the error of each limit says what was too much, the limit, and the remedy.
func TestLimitsNameThemselves(t *testing.T) {
	t.Parallel()
	const code = `export const result = () => "x".repeat(100), memory = () => new Uint8Array(9 << 20), stack = () => stack() + 1, time = () => { for (;;); }`
	for _, c := range []struct {
		function, args string
		limits         Limits
		kind           error
		want           string
	}{
		{"result", "[]", Limits{Response: 50}, ErrTooLarge, "the result has 102 bytes, and the limit is 50 bytes; raise limits.result"},
		{"result", "[1,2]", Limits{Request: 4}, ErrTooLarge, "the arguments have 5 bytes, and the limit is 4 bytes; raise limits.arguments"},
		{"memory", "[]", Limits{Memory: 8 << 20}, ErrMemory, "of 8 MiB; raise limits.memory"},
		{"stack", "[]", Limits{}, ErrStack, "of 768 KiB"},
		{"time", "[]", Limits{Deadline: 20 * time.Millisecond}, ErrDeadline, "of 20ms; raise limits.time"},
	} {
		p, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(code), Limits: c.limits})
		if err != nil {
			t.Fatal(err)
		}
		_, err = p.Call(t.Context(), c.function, []byte(c.args), newHost())
		if limit, ok := errors.AsType[*limitError](err); !ok || !errors.Is(err, c.kind) || !strings.Contains(limit.Error(), c.want) {
			t.Errorf("%s: %v (%v), want %q", c.function, err, limit, c.want)
		}
	}
}

// TestRefusalsNameTheirCause: a script learns from an exception what to change.
func TestRefusalsNameTheirCause(t *testing.T) {
	t.Parallel()
	const helpers = `const s = crypto.subtle, u8 = (n) => new Uint8Array(n), aes = (name) => s.importKey("raw", u8(16), name, false, ["encrypt", "decrypt"]);
		const gcm = { name: "AES-GCM", iv: u8(12) }, cbc = { name: "AES-CBC", iv: u8(16) };`
	for body, want := range map[string]string{
		`return (await s.digest("SHA-256", u8(9 << 20))).byteLength`:                                                                           "32",
		`const k = await aes("AES-GCM"); return (await s.decrypt(gcm, k, await s.encrypt(gcm, k, u8(8 << 20)))).byteLength`:                    "8388608",
		`const k = await aes("AES-CBC"); return (await s.decrypt(cbc, k, await s.encrypt(cbc, k, u8(8 << 20)))).byteLength`:                    "8388608",
		`await s.encrypt(gcm, await aes("AES-GCM"), u8(9 << 20))`:                                                                              "the plaintext has 9437184 bytes, and the limit is 8 MiB; encrypt it in pieces",
		`await s.encrypt(cbc, await aes("AES-CBC"), u8(9 << 20))`:                                                                              "the data has 9437184 bytes, and the limit is 8 MiB",
		`await s.decrypt(gcm, await aes("AES-GCM"), u8(20))`:                                                                                   "the key, iv or additionalData is wrong",
		`await s.decrypt(cbc, await aes("AES-CBC"), u8(20))`:                                                                                   "multiple of 16 bytes, but this one has 20",
		`await s.decrypt(cbc, await aes("AES-CBC"), u8(16))`:                                                                                   "the padding is wrong",
		`await s.encrypt({ name: "AES-CBC" }, await aes("AES-CBC"), u8(1))`:                                                                    "AES-CBC takes iv",
		`await s.encrypt({ name: "AES-CTR", counter: u8(16), length: 1.5 }, await aes("AES-CTR"), u8(1))`:                                      "must be integers",
		`await s.importKey("raw", u8(31), "Ed25519", true, ["verify"])`:                                                                        "must have 32 bytes, not 31",
		`await s.importKey("raw", u8(16), "AES-GCM", true, ["sign"])`:                                                                          "cannot be used to sign",
		`await s.importKey("spki", await s.exportKey("spki", (await s.generateKey("Ed25519", true, ["sign"])).publicKey), "X25519", true, [])`: "a key for Ed25519, not for X25519",
		`await kv.put("k", u8((1 << 20) + 1))`:                                                                                                 "the kv value has 1048577 bytes, and the limit is 1 MiB; split it",
		`await kv.get("k".repeat(1025))`:                                                                                                       "the kv key has 1025 bytes, and the limit is 1 KiB",
		`for (;;) await kv.get("k")`:                                                                                                           "may have 10 operations; split the work",
		`await kv.get("k".repeat(1025)).catch(() => 0); await kv.release("z".repeat(64))`:                                                      "TypeError: invalid argument", // no cause of an earlier refusal
	} {
		code := helpers + `export const f = () => (async () => {` + body + `})().catch(String)`
		p, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(code), Limits: Limits{HostCalls: 10}})
		if err != nil {
			t.Fatal(err)
		}
		if got := mustCall(t, p, "f", "[]", newHost()); !strings.Contains(got, want) {
			t.Errorf("%s: %s, want %q", body, got, want)
		}
	}
}
