//go:build unix

package durable

import (
	"os"
	"path/filepath"
	"testing"
)

func TestFollowLinks(t *testing.T) {
	t.Parallel()
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	if err := os.MkdirAll(filepath.Join(dir, "releases", "1"), 0o700); err != nil {
		t.Fatal(err)
	}
	for link, target := range map[string]string{
		"current":          "releases/1",
		"releases/1/state": "../state",
		"chain":            filepath.Join(dir, "current", "state"),
		"unmounted":        "volume/state",
		"loop":             "loop",
	} {
		if err := os.Symlink(target, filepath.Join(dir, link)); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{"new": "new", "current/state": "releases/state", "chain": "releases/state"} {
		got, err := FollowLinks(filepath.Join(dir, name))
		if want := filepath.Join(dir, want); got != want || err != nil {
			t.Errorf("FollowLinks(%s) = %q, %v; want %q", name, got, err, want)
		}
	}
	for _, name := range []string{"unmounted", "loop"} {
		if got, err := FollowLinks(filepath.Join(dir, name)); err == nil {
			t.Errorf("FollowLinks(%s) = %q, want an error", name, got)
		}
	}
}
