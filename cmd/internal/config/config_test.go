package config

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

type sample struct {
	Slot   int               `yaml:"slot"`
	Listen map[string]string `yaml:"listen"`
	Join   []string          `yaml:"join"`
	Sim    *struct {
		World string `yaml:"world"`
	} `yaml:"sim"`
}

func TestParse(t *testing.T) {
	t.Parallel()
	got, err := Parse[sample]([]byte("---\n# a node\nslot: 2\nlisten: {api: 127.0.0.1:1}\njoin: [a, b]\nsim:\n  world: w.json\n"))
	if err != nil {
		t.Fatal(err)
	}
	if got.Slot != 2 {
		t.Errorf("slot = %d, want 2", got.Slot)
	}
	if got.Listen["api"] != "127.0.0.1:1" {
		t.Errorf("listen = %v, want the api at 127.0.0.1:1", got.Listen)
	}
	if len(got.Join) != 2 {
		t.Errorf("join = %q, want 2 entries", got.Join)
	}
	if got.Sim == nil {
		t.Fatalf("the sim section is missing in %+v", got)
	}
	if got.Sim.World != "w.json" {
		t.Errorf("sim.world = %q, want w.json", got.Sim.World)
	}
}

func TestParseRefuses(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name, text string
		want       error
		says       string
	}{
		{"empty", "", ErrEmpty, ""},
		{"only comments", "# nothing\n", ErrEmpty, ""},
		{"only a header", "---\n", ErrEmpty, ""},
		{"unknown key", "slot: 1\nslots: 2\n", ErrInvalid, "slots"},
		{"unknown nested key", "sim: {world: w, seed: 1}\n", ErrInvalid, "seed"},
		{"case of a key", "Slot: 1\n", ErrInvalid, "Slot"},
		{"duplicate key", "slot: 1\nslot: 2\n", ErrInvalid, "slot"},
		{"duplicate nested key", "sim: {world: a, world: b}\n", ErrInvalid, "world"},
		{"anchor", "join: &a [x]\n", ErrFeature, "anchors"},
		{"alias", "join: &a [x]\nlisten: *a\n", ErrFeature, "anchors"},
		{"wildcard", "slot: 1\njoin:\n  - *.example.org\n", ErrInvalid, "line 3 has a value that begins with *: put it in quotes"},
		{"wildcard in brackets", "join: [a, *]\n", ErrInvalid, "quotes"},
		{"schedule", "# a: *\nlisten: */5 * * * *\n", ErrInvalid, "line 2 has"},
		{"at sign", "listen: @daily\n", ErrInvalid, "quotes"},
		{"merge", "sim: {<<: {world: w}}\n", ErrFeature, "merge"},
		{"tag", "slot: !!str 1\n", ErrFeature, "tags"},
		{"directive", "%YAML 1.2\n---\nslot: 1\n", ErrFeature, "directives"},
		{"second document", "slot: 1\n---\nslot: 2\n", ErrFeature, "second document"},
		{"second document after header", "---\nslot: 1\n---\nslot: 2\n", ErrFeature, "second document"},
		{"wrong type", "slot: one\n", ErrInvalid, "slot"},
		{"not a mapping", "- 1\n- 2\n", ErrInvalid, ""},
		{"broken", "slot: [1\n", ErrInvalid, ""},
		{"nested lists", "join: " + strings.Repeat("[", 20000) + strings.Repeat("]", 20000), ErrInvalid, ""},
		{"lists that never end", "join: " + strings.Repeat("[", 20000), ErrInvalid, ""},
		{"nested maps", "listen: " + strings.Repeat("{a: ", 20000), ErrInvalid, ""},
		{"nested dashes", "join:\n" + strings.Repeat("- ", 20000) + "a", ErrInvalid, ""},
		{"nested question marks", strings.Repeat("? ", 20000) + "a", ErrInvalid, ""},
		{"indented further and further", nestMaps(200), ErrInvalid, ""},
		{"many keys", "listen:\n" + strings.Repeat("  a: b\n", 2000), ErrInvalid, ""},
		{"oversized", "# " + strings.Repeat("x", MaxFile), ErrTooLarge, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			got, err := Parse[sample]([]byte(tc.text))
			if !errors.Is(err, tc.want) || !strings.Contains(err.Error(), tc.says) {
				t.Errorf("got %v, want %v that names %q", err, tc.want, tc.says)
			}
			if got.Slot != 0 || got.Join != nil || got.Sim != nil {
				t.Errorf("a refused file left a value: %+v", got)
			}
		})
	}
}

// nestMaps returns n nested YAML maps.
func nestMaps(n int) string {
	var b strings.Builder
	for i := range n {
		b.WriteString(strings.Repeat(" ", i) + "a:\n")
	}
	return b.String()
}

func TestLoad(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, "node.yaml")
	if _, _, err := Load[sample](name); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("missing file: %v; want ErrNotExist", err)
	}
	if err := os.WriteFile(name, []byte("slot: 3\nextra: 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Load[sample](name); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), name) {
		t.Errorf("got %v, want ErrInvalid that names the file", err)
	}
}

// The loader does not expand ~ or variables, so it refuses them. The exception is a path that exists under that literal name,
// because an earlier release may have created it.
func TestUnexpandedShellSyntaxIsRefused(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, "node.yaml")
	load := func(text string) error {
		t.Helper()
		if err := os.WriteFile(name, []byte("text: "+text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		_, _, err := Load[kinds](name)
		return err
	}
	for _, text := range []string{"~/data", "~root/data", "$HOME/data", "/srv/$NAME/data", "${DATA}/c", "0.0.0.0:${PORT}", "$DATA"} {
		if err := load(text); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), "line 1: text: "+text+" would be used literally") {
			t.Errorf("load the value %s: %v, want ErrInvalid that says it would be used literally", text, err)
		}
	}
	for _, text := range []string{"a~b", "/srv/~x", "/srv/c$/data", "5$ a day", "$ales", "data~"} {
		if err := load(text); err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
	if err := os.MkdirAll(filepath.Join(dir, "~", "data"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := load("~/data"); err != nil {
		t.Errorf("a directory of that name: %v", err)
	}
}

func FuzzParse(f *testing.F) {
	for _, seed := range []string{"slot: 1\n", "join: [a]\n", "sim: {world: w}\n", "a: &b c\n", "---\n---\n", "\"\\x00\": 1", "? a\n: b"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		if _, err := Parse[sample](raw); err != nil && err.Error() == "" {
			t.Error("the error has an empty message")
		}
	})
}
