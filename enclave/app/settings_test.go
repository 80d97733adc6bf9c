package app

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// Environment files can leave quotes and carriage returns in values, and the app removes them. An existing data directory whose name has the
// carriage return stays in use. An unexpanded ~ or variable is refused.
func TestSettingsFromEnvFilesAreCleaned(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for text, want := range map[string]string{
		"": "", "data": "data", "data\r": "data", `"data"`: "data", "'my data'\r": "my data", `"`: `"`, `a"b"`: `a"b"`, `"a'`: `"a'`,
	} {
		c := Config{Getenv: func(string) string { return text }}
		c.applyDefaults()
		if got := c.Getenv("CLAVIGER_LISTEN"); got != want {
			t.Errorf("%q: %q, want %q", text, got, want)
		}
	}
	old := filepath.Join(dir, "data\r")
	if err := os.Mkdir(old, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{old: old, filepath.Join(dir, "new\r"): filepath.Join(dir, "new")} {
		c := Config{Getenv: func(string) string { return name }}
		c.applyDefaults()
		if got, err := c.makeDataDir(); got != want || err != nil {
			t.Errorf("makeDataDir for %q = %q, %v; want %q", name, got, err, want)
		}
	}
	for _, name := range []string{"~/data", "${HOME}/data"} {
		c := Config{Getenv: func(string) string { return name }}
		c.applyDefaults()
		if got, err := c.makeDataDir(); !errors.Is(err, ErrConfig) {
			t.Errorf("makeDataDir for %s = %q, %v; want ErrConfig", name, got, err)
		}
	}
}
