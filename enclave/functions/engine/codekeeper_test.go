package engine

import (
	"bytes"
	"context"
	"strings"
	"testing"
)

func (h *testHost) CodeKey(context.Context) ([]byte, error) {
	return bytes.Repeat([]byte{9}, 32), h.fail
}

func (h *testHost) KVRelease(ctx context.Context, code, prefix string) error {
	return h.KVPut(ctx, "released "+prefix, []byte(code))
}

func TestCodeKeeper(t *testing.T) {
	t.Parallel()
	next := strings.Repeat("AB", 32)
	const body = `const no = async (f) => { try { return await f() } catch (e) { return e.name + ": " + e.message } };`
	got := evalBody(t, body+`await kv.release("`+next+`", "u/"); return [crypto.getCodeKey(), crypto.getCodeKey("raw").length, await kv.get("released u/"),
		await no(() => kv.release("ab")), await no(() => kv.release())]`, newHost())
	want := `["CQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQk=",32,"` + strings.ToLower(next) + `","TypeError: invalid argument","TypeError: kv.release takes a code hash and a prefix"]`
	if got != want {
		t.Errorf("%s, want %s", got, want)
	}
	// On a Host that does not support code keys, both operations fail.
	got = evalBody(t, body+`return [await no(() => crypto.getCodeKey()), await no(() => kv.release("`+next+`"))]`, struct{ Host }{newHost()})
	if want := `["OperationError: the host could not do it","OperationError: the host could not do it"]`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
