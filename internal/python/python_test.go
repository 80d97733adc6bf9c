package python

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

var sample = Bundle{Interpreter: Hash{1}, Entry: "main.py", Files: map[string][]byte{"main.py": []byte("x = '<é>'\n"), "assets/a": {0, 0xff}, "p/__init__.py": nil}}

// Deployed projects keep these bytes, and callers pin their hash.
func TestBundleKeepsItsForm(t *testing.T) {
	const want = `throw new Error("This function host is too old for Python. Ask its operator to update it.");
claviger_python_v1 = {
 "interpreter": "0100000000000000000000000000000000000000000000000000000000000000",
 "entry": "main.py",
 "files": [
  {
   "path": "assets/a",
   "binary": "AP8="
  },
  {
   "path": "main.py",
   "text": "x = '<é>'\n"
  },
  {
   "path": "p/__init__.py"
  }
 ]
}
`
	if got := string(sample.Encode()); got != want {
		t.Errorf("Encode = %s, want %s", got, want)
	}
	b, err := ParseBundle([]byte(want))
	if err != nil || b.Interpreter != sample.Interpreter || b.Entry != sample.Entry || !maps.EqualFunc(b.Files, sample.Files, bytes.Equal) {
		t.Errorf("got %+v, %v", b, err)
	}
	for _, change := range [][2]string{
		{"assets/a", "../lib/os.pyc"}, {"assets/a", "/a"}, {"assets/a", "main.py"}, {"assets/a", "z"}, {`"entry": "main.py"`, `"entry": "other.py"`},
		{`"01`, `"`}, {`"binary"`, `"text": "a", "binary"`}, {`"binary"`, `"mode"`}, {"]\n}", "]\n}; 1"},
	} {
		if _, err := ParseBundle([]byte(strings.Replace(want, change[0], change[1], 1))); err == nil {
			t.Errorf("a bundle with %s is taken", change[1])
		}
	}
}

func FuzzParseBundle(f *testing.F) {
	f.Add(sample.Encode())
	f.Fuzz(func(t *testing.T, code []byte) {
		b, err := ParseBundle(code)
		if err != nil {
			return
		}
		if again, err := ParseBundle(b.Encode()); err != nil || !maps.EqualFunc(again.Files, b.Files, bytes.Equal) {
			t.Errorf("the bundle changes when it is written again: %v", err)
		}
	})
}

func TestFindRequiresAMatchingHash(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{File: "new", "claviger-python-old.tar.gz": "old", "secret.key": "key"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	folders := []string{filepath.Join(dir, "none"), dir}
	for content, there := range map[string]bool{"new": true, "old": true, "key": false, "other": false} {
		got, err := Find(folders, HashOf([]byte(content)))
		if there && string(got) != content {
			t.Errorf("Find = %q, %v; want %q", got, err, content)
		}
		if !there && !errors.Is(err, ErrMissing) {
			t.Errorf("Find with the hash of %q: %v, want ErrMissing", content, err)
		}
	}
	if got, err := Current(folders); string(got) != "new" {
		t.Errorf("the current one: %q, %v", got, err)
	}
}

func TestUnpackIsBounded(t *testing.T) {
	var archive bytes.Buffer
	z := gzip.NewWriter(&archive)
	if err := errors.Join(tar.NewWriter(z).WriteHeader(&tar.Header{Name: "python.wasm", Size: 1 << 40}), z.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := Unpack(archive.Bytes(), HashOf(archive.Bytes())); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("Unpack of a huge member: %v, want a refusal as too large", err)
	}
}
