package engine

import (
	"bytes"
	"context"
	"testing"
)

type versionedHost struct{ *testHost }

func (versionedHost) NewestKeyVersion() uint64 { return 3 }

func (versionedHost) ProjectKeyAt(_ context.Context, version uint64) ([]byte, error) {
	return bytes.Repeat([]byte{byte(version)}, 32), nil
}

func TestVersionsOfTheProjectKey(t *testing.T) {
	t.Parallel()
	got := evalBody(t, `const refused = [0, -1, 1.5, "2", 2 ** 32, undefined].map((v) => { try { crypto.getProjectKeyAt(v) } catch (e) { return e.name } });
		return [crypto.getProjectKeyAt(crypto.newestKeyVersion(), "raw")[31], crypto.getProjectKeyAt(6 / 3).slice(0, 4), [...new Set(refused)]]`,
		versionedHost{newHost()})
	if want := `[3,"AgIC",["TypeError"]]`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
