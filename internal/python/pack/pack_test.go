package pack

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func project(t *testing.T, content string, names ...string) string {
	t.Helper()
	dir, files := t.TempDir(), fstest.MapFS{}
	for _, name := range names {
		files[name] = &fstest.MapFile{Data: []byte(content)}
	}
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestSources(t *testing.T) {
	bundled := []string{"assets/a.csv", "lib/build/b.py", "main.py", "packages/p-1.dist-info/METADATA", "packages/p/data.json", "packages/p/test_x.py"}
	tested := []string{"more/a_test.py", "test_main.py"}
	left := []string{
		"owner.key", ".env", "records.csv", "assets/.secret", "build/x.py", "typings/claviger/kv.py", "env/pyvenv.cfg", "env/lib/a.so", ".venv/a.py",
		"packages/p/__pycache__/a.pyc", "packages/bin/tool", "packages/p-1.dist-info/RECORD",
	}
	files, tests, err := Sources(project(t, "\ufeffa\r\n", slices.Concat(bundled, tested, left)...))
	if err != nil || !slices.Equal(slices.Sorted(maps.Keys(files)), bundled) || !slices.Equal(slices.Sorted(maps.Keys(tests)), tested) {
		t.Fatalf("files %q, tests %q, %v", files, tests, err)
	}
	if string(files["main.py"]) != "a\n" || string(files["assets/a.csv"]) != "\ufeffa\r\n" {
		t.Errorf("only Python gets other line ends: %q", files)
	}
}

func TestRefusals(t *testing.T) {
	refused := func(dir, want string) {
		t.Helper()
		if _, _, err := Sources(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	const native = "packages/numpy/_core.cpython-313-x86_64-linux-gnu.so"
	refused(project(t, "", native), native+" is a native extension")
	refused(project(t, "\xff\xfea\x00", "main.py"), "UTF-16")
	dir := project(t, "", "owner.key")
	if os.Symlink("owner.key", filepath.Join(dir, "a.py")) == nil { // Windows needs a privilege for links
		refused(dir, "a.py is a link")
	}
	dir = project(t, "", "data/a.csv")
	if os.Symlink("data", filepath.Join(dir, "assets")) == nil {
		refused(dir, "assets is a link")
	}
}
