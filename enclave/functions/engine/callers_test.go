package engine

import "testing"

func (h *testHost) Caller() Caller { return h.who }

func TestCaller(t *testing.T) {
	t.Parallel()
	const read = `return [caller.name, caller.schedule]`
	for _, c := range []struct {
		who  Caller
		want string
	}{
		{Caller{}, `[null,null]`},
		{Caller{Name: "Ünal & Söhne"}, `["Ünal & Söhne",null]`},
		{Caller{Schedule: "every 1h0m0s"}, `[null,"every 1h0m0s"]`},
	} {
		h := newHost()
		h.who = c.who
		if got := evalBody(t, read, h); got != c.want {
			t.Errorf("%+v: %s, want %s", c.who, got, c.want)
		}
	}
	// A Host that does not report callers still works, and a bundle may declare its own variable named caller.
	if got := evalBody(t, read, struct{ Host }{newHost()}); got != `[null,null]` {
		t.Errorf("caller on a Host without Caller = %s, want [null,null]", got)
	}
	if got := evalBody(t, `var caller = 5; return caller`, newHost()); got != `5` {
		t.Errorf("a variable: %s; want 5", got)
	}
	res, err := loadProgram(t, `let caller = 7; export function f() { return caller }`).Call(t.Context(), "f", []byte("[]"), newHost())
	if err != nil || string(res.Value) != "7" {
		t.Errorf("a variable of the bundle: %s, %v; want 7", res.Value, err)
	}
}
