package loopback

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

func TestTokenFileMayBeEmptyButNotAPipeOrInUse(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(os.WriteFile("token", nil, 0o600), syscall.Mkfifo("pipe", 0o600)); err != nil {
		t.Fatal(err)
	}
	first, err := Listen("api", "unix:first", "token")
	if err != nil {
		t.Fatalf("listen with an empty token file: %v", err)
	}
	defer first.Close()
	for _, file := range []string{"token", "pipe"} {
		if l, err := Listen("api", "unix:second", file); err == nil {
			t.Errorf("a second server has taken the file %s (Close: %v)", file, l.Close())
		}
	}
	if first.storedToken() != first.Guard.Token {
		t.Error("the first server's token is gone")
	}
}
