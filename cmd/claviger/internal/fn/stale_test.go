package fn

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

// The command warns if a source file is newer than the bundle that is built from it. Tests, dependencies and build outputs do not
// count.
func TestStaleBundle(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		bundle, changed string
		stale           bool
	}{
		{"plugin.wasm", "main.go", true}, {"plugin.wasm", "src/lib.rs", true}, {"plugin.wasm", "Cargo.toml", true}, {"dist/bundle.js", "src/index.ts", true},
		{"plugin.wasm", "main_test.go", false}, {"plugin.wasm", "visit.test.js", false}, {"plugin.wasm", "target/out.rs", false},
		{"dist/bundle.js", "index.test.js", false}, {"dist/bundle.js", "node_modules/a/index.js", false}, {"index.js", "other.js", false},
	} {
		f := &fnFlags{dir: t.TempDir()}
		for i, name := range []string{c.bundle, c.changed} {
			name, at := filepath.Join(f.dir, name), time.Unix(1e9+int64(i)*60, 0)
			if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
				t.Fatal(err)
			}
			clitest.Write(t, name, "")
			if err := os.Chtimes(name, at, at); err != nil {
				t.Fatal(err)
			}
		}
		if output := f.staleBundleWarning(&fnProject{Bundle: c.bundle}); strings.Contains(output, filepath.FromSlash(c.changed)) != c.stale {
			t.Errorf("%s is newer than %s: warning = %q, want it to name that file: %t", c.changed, c.bundle, output, c.stale)
		}
	}
}
