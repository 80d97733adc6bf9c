package pack

import (
	"bytes"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func writeProject(t *testing.T, content string, names ...string) string {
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
	files, tests, err := Sources(writeProject(t, "\ufeffa\r\n", slices.Concat(bundled, tested, left)...))
	if err != nil || !slices.Equal(slices.Sorted(maps.Keys(files)), bundled) || !slices.Equal(slices.Sorted(maps.Keys(tests)), tested) {
		t.Fatalf("files %q, tests %q, %v", files, tests, err)
	}
	if string(files["main.py"]) != "a\n" || string(files["assets/a.csv"]) != "\ufeffa\r\n" {
		t.Errorf("only Python gets other line ends: %q", files)
	}
}

func TestNativeModulesOfPackagesGetStandIns(t *testing.T) {
	files, _, err := Sources(writeProject(t, "pure", "packages/a/_fast.cpython-313-x86_64-linux-gnu.so", "packages/a.libs/libz-1f.so.1",
		"packages/b/m.cp313-win_amd64.pyd", "packages/b/m.py", "packages/b/n.py", "packages/b/n.so"))
	want := map[string][]byte{"packages/a/_fast.py": []byte(nativeStandIn), "packages/b/m.py": []byte("pure"), "packages/b/n.py": []byte("pure")}
	if err != nil || !maps.EqualFunc(files, want, bytes.Equal) {
		t.Errorf("got %q, %v", files, err)
	}
}

func TestLargeFilesAreNamedAndNotRead(t *testing.T) {
	dir := writeProject(t, "x", "assets/model.bin", "main.py", "packages/p/a.py", "packages/p/b.py")
	for name, size := range map[string]int64{"assets/model.bin": 60e6, "packages/p/a.py": 1e6, "packages/p/b.py": 2e6} {
		if err := os.Truncate(filepath.Join(dir, name), size); err != nil {
			t.Fatal(err)
		}
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, _, err := Sources(dir)
	runtime.ReadMemStats(&after)
	if err == nil || !strings.Contains(err.Error(), "assets/model.bin 60000 KB, packages/p 3000 KB, main.py 1 KB") || after.TotalAlloc-before.TotalAlloc > maxReadBytes {
		t.Errorf("got %v, after %d bytes", err, after.TotalAlloc-before.TotalAlloc)
	}
}

func TestSourceIsTheSameHoweverItWasSaved(t *testing.T) {
	const latin1 = "# coding: latin-1\na = '\xe9'\n"
	for saved, want := range map[string]string{
		"\ufeffa\r\n":               "a\n",
		"\xff\xfea\x00\r\x00\n\x00": "a\n",
		latin1:                      latin1,
	} {
		root, err := os.OpenRoot(writeProject(t, saved, "main.py"))
		if err != nil {
			t.Fatal(err)
		}
		defer root.Close()
		if got, err := readSource(root, "main.py"); err != nil || string(got) != want {
			t.Errorf("read %q = %q, %v; want %q", saved, got, err, want)
		}
	}
}

func TestRefusals(t *testing.T) {
	refused := func(dir, want string) {
		t.Helper()
		if _, _, err := Sources(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	const native = "_core.cpython-313-x86_64-linux-gnu.so"
	refused(writeProject(t, "", native), native+" is a native extension")
	refused(writeProject(t, "a\x00", "main.py"), "UTF-16 without a byte-order mark")
	dir := writeProject(t, "", "owner.key")
	if os.Symlink("owner.key", filepath.Join(dir, "a.py")) == nil { // Windows needs a privilege for links
		refused(dir, "a.py is a link")
	}
	dir = writeProject(t, "", "data/a.csv")
	if os.Symlink("data", filepath.Join(dir, "assets")) == nil {
		refused(dir, "assets is a link")
	}
}
