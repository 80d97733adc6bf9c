package tiles

import (
	"os"
	"path/filepath"
	"testing"
)

// TestFilesHaveALimit: a file may be as long as its limit, and is refused if it is longer.
func TestFilesHaveALimit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "f"), make([]byte, 100), 0o600); err != nil {
		t.Fatal(err)
	}
	p, err := At(dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	for limit, good := range map[int64]bool{99: false, 100: true, 101: true} {
		raw, err := p.readFile(t.Context(), "f", limit)
		if (err == nil) != good {
			t.Errorf("read 100 bytes with a limit of %d: got %v, want success: %t", limit, err, good)
		}
		if good && len(raw) != 100 {
			t.Errorf("with a limit of %d: got %d bytes, want 100", limit, len(raw))
		}
	}
}
