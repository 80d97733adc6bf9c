package durable

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"
)

func TestWritingRemovesAbandonedDrafts(t *testing.T) {
	dir, old := t.TempDir()+"/", time.Now().Add(-2*Abandoned)
	abandoned, busy, other := dir+".tmp-"+strings.Repeat("A", 26), dir+".tmp-"+strings.Repeat("B", 26), dir+".tmp-thesis.txt"
	err := errors.Join(os.WriteFile(abandoned, nil, 0o600), os.WriteFile(busy, nil, 0o600), os.WriteFile(other, nil, 0o600),
		os.Chtimes(abandoned, old, old), os.Chtimes(other, old, old), Create(dir+"new", nil, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{abandoned: false, busy: true, other: true} {
		if _, err := os.Stat(name); (err == nil) != want {
			t.Errorf("%s: stays is %v, want %v", name, err == nil, want)
		}
	}
}

func TestDashIsRefusedAsAName(t *testing.T) {
	t.Chdir(t.TempDir())
	for i, err := range []error{Create("-", nil, 0o600), Replace("-", nil, 0o600), MkdirAll("-", 0o700), MkdirAll("-/below", 0o700)} {
		if !errors.Is(err, ErrDash) {
			t.Errorf("call %d: %v; want ErrDash", i, err)
		}
	}
}
