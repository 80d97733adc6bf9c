package engine

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"
)

type secretHost struct {
	Host
	secrets map[string]string
}

func (h secretHost) SecretNames() []string { return slices.Sorted(maps.Keys(h.secrets)) }

func (h secretHost) Secret(name string) ([]byte, bool) {
	v, found := h.secrets[name]
	return []byte(v), found
}

func TestEnv(t *testing.T) {
	t.Parallel()
	host := secretHost{newHost(), map[string]string{"A": "\ufeffa\x00é\n", "BIN": "\xff\x00", "EMPTY": "", "__proto__": "p"}}
	for code, want := range map[string]string{
		`return [env.A === '\ufeffa\0é\n', [...env.BIN], env.EMPTY, env.__proto__, env.NONE === undefined]`: `[true,[255,0],"","p",true]`,
		`return [Object.keys(env), 'A' in env, 'B' in env, { ...env }.EMPTY]`:                               `[["A","BIN","EMPTY","__proto__"],true,false,""]`,
		`env.A = 'mine'; return env`: `{"A":"mine","BIN":"[secret]","EMPTY":"[secret]","__proto__":"[secret]"}`,
		`let n = 0; for (let i = 0; i < 20000; i++) n += env.BIN.length + (env.NONE ?? 0); return n`: `40000`,
	} {
		if got := evalBody(t, code, host); got != want {
			t.Errorf("%s: %s; want %s", code, got, want)
		}
	}
	if got := evalBody(t, `return [env.A === undefined, env]`, newHost()); got != `[true,{}]` {
		t.Errorf("a host without secrets: %s; want [true,{}]", got)
	}
}

func TestSecretsStayInTheirCall(t *testing.T) {
	t.Parallel()
	p := loadProgram(t, `let kept; export function f() { console.log(env); return kept ??= env.KEY ?? null }`)
	for _, value := range []string{"hunter2", "hunter3"} {
		r, err := p.Call(t.Context(), "f", []byte("[]"), secretHost{newHost(), map[string]string{"KEY": value}})
		if err != nil || string(r.Value) != `"`+value+`"` || r.Logs[0].Text != `{"KEY":"[secret]"}` {
			t.Errorf("f() = %s, logs %v, error %v; want %s, and a redacted log", r.Value, r.Logs, err, value)
		}
	}
	if r, err := p.Call(t.Context(), "f", []byte("[]"), newHost()); err != nil || string(r.Value) != "null" {
		t.Errorf("a later call: %s, %v; want null", r.Value, err)
	}
	if image, err := p.Image(); err != nil || bytes.Contains(image, []byte("hunter")) {
		t.Errorf("the image has a secret, or %v", err)
	}
	_, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(`const key = env.KEY; export const f = () => key`)})
	if err == nil || !strings.Contains(err.Error(), "inside a function") {
		t.Errorf("a bundle reads a secret while it loads: %v; want the advice to read it inside a function", err)
	}
}

func TestEarlierBundlesKeepTheNameEnv(t *testing.T) {
	t.Parallel()
	p, err := engineFor(t).Load(t.Context(), Bundle{Code: []byte(`var env; cclexports = { f: () => env ??= 'mine' }`), WithoutEnv: true})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(t.Context())
	if r, err := p.Call(t.Context(), "f", []byte("[]"), newHost()); err != nil || string(r.Value) != `"mine"` {
		t.Errorf("f() = %s, %v; want the bundle's own variable env", r.Value, err)
	}
}
