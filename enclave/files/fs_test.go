package files_test

import (
	"testing"
	"testing/fstest"
)

func TestFS(t *testing.T) {
	t.Parallel()
	f := newFS(t)
	mustSucceed(t,
		f.MkdirAll("a/b/c", 0o755),
		f.Mkdir("empty", 0o700),
		f.WriteFile("a/hello.txt", []byte("hello"), 0o644),
		f.WriteFile("a/b/none", nil, 0o600),
		f.WriteFile("a/b/c/long", make([]byte, 3*4096+17), 0o600))
	want := []string{"a/b/c", "empty", "a/hello.txt", "a/b/none", "a/b/c/long"}
	mustSucceed(t, fstest.TestFS(f, want...)) // all in memory
	mustSucceed(t, f.Sync())
	mustSucceed(t, fstest.TestFS(f, want...)) // all in the map
	mustSucceed(t, f.WriteFile("a/b/more", []byte("more"), 0o600), f.Remove("a/b/none"))
	mustSucceed(t, fstest.TestFS(f, "a/b/more", "a/hello.txt"))
}
