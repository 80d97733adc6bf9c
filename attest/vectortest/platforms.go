package vectortest

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// PlatformCase is evidence from an AMD, Azure or AWS machine, with the expected results.
type PlatformCase struct {
	ID     string
	Kind   string
	Files  map[string]string // part: absolute path
	Time   int64             // to verify at, in seconds since 1970; 0 if the case is only parsed
	Demand json.RawMessage
	Expect struct {
		Valid  *bool // nil if only the fields are compared
		Reason string
		Claims map[string]any
	}

	Base      string
	Drop      []string
	Mutations []Mutation
}

// Platforms returns all cases of these kinds: genuine ones, changed ones, and those below test roots. Changed files are
// written to a temporary folder.
func Platforms(t testing.TB, kinds ...string) []PlatformCase {
	t.Helper()
	dir, scratch := filepath.Join(Dir(t), "platforms"), t.TempDir()
	named := make(map[string]PlatformCase)
	var all []PlatformCase
	for _, list := range []string{"cases.json", "negatives.json", "signed.json"} {
		var file struct{ Cases []PlatformCase }
		decode(t, filepath.Join("platforms", list), &file)
		for i, c := range file.Cases {
			base := named[c.Base]
			if c.Base == "" {
				named[c.ID] = c
			} else {
				c.Kind = base.Kind
			}
			files := maps.Clone(base.Files)
			if files == nil {
				files = make(map[string]string)
			}
			maps.Copy(files, c.Files)
			maps.DeleteFunc(files, func(part, _ string) bool { return slices.Contains(c.Drop, part) })
			for part, name := range files {
				files[part] = filepath.Join(dir, name)
			}
			if c.Files = files; !slices.Contains(kinds, c.Kind) {
				continue
			}
			for _, m := range c.Mutations {
				if c.Kind == "snp" && c.Expect.Reason == "version" && m.Hex == "06000000" {
					m.Hex = "07000000" // The case needs an unknown version, and AMD has published version 6.
				}
				raw, err := os.ReadFile(files[m.File])
				if err != nil {
					t.Fatal(err)
				}
				changed, problem := m.apply(raw)
				if problem != "" {
					t.Fatalf("%s: %s", c.ID, problem)
				}
				files[m.File] = filepath.Join(scratch, fmt.Sprintf("%s-%d-%s", list, i, m.File))
				if err := os.WriteFile(files[m.File], changed, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			all = append(all, c)
		}
	}
	if len(all) == 0 {
		t.Fatalf("no case is of the kinds %v", kinds)
	}
	return all
}
