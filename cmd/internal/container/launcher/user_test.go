//go:build linux

package launcher

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestResolveUser(t *testing.T) {
	root := t.TempDir()
	must(t, os.Mkdir(root+"/etc", 0o755))
	must(t, os.WriteFile(root+"/users", []byte("# comment\nroot:x:0:0::/root:\nbroken:x:\napp:x:70:71::/data:/bin/sh"), 0o644))
	must(t, os.Symlink("/../users", root+"/etc/passwd")) // must be resolved inside the image
	must(t, os.WriteFile(root+"/etc/group", []byte("app:x:71:\nextra:x:80:other,app\r\n"), 0o644))
	for text, want := range map[string]string{
		"":           "{0 0 [0]} /root",
		"app":        "{70 71 [71 80]} /data",
		"70":         "{70 71 [71 80]} /data",
		"app:extra":  "{70 80 [80]} /data",
		"app:5":      "{70 5 [5]} /data",
		"65532":      "{65532 0 [0]} /",
		"broken":     "the image has no user",
		"4294967296": "the image has no user",
		"app:wheel":  "the image has no group",
	} {
		user, home, err := resolveUser(root, text)
		if got := fmt.Sprintln(user, home, err); !strings.Contains(got, want) {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}
