package cli

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/internal/redact"
)

// An error must show a disk's holder, even if an argument has named one that begins with the same text.
func TestDiskHolderIsNoPassword(t *testing.T) {
	t.Parallel()
	const holder = "disk:disk/data@909c00e9-4aa8-4842-8fc6-21ac6bf22b8e"
	args := []string{"--holder", holder, "--holder=" + holder + "/d63d4fa5", "--url", "disk:hunter2@host", holder + "/d63d4fa5+integrity", holder + "/was-copied"}
	got := redact.Error(errors.New(holder+"/c6083ced, "+holder+"/d63d4fa5+integrity, disk:hunter2@host"), possibleURLs(args)...)
	if want := holder + "/c6083ced, " + holder + "/d63d4fa5+integrity, xxxxx@host"; got.Error() != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRefusedRequestIsNoPassword(t *testing.T) {
	t.Parallel()
	if urls := possibleURLs([]string{"asked:disk/data@12345678"}); len(urls) > 0 {
		t.Errorf("%q is taken for a URL", urls)
	}
}
