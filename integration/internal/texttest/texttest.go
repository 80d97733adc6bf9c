package texttest

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// ReadFile returns the text of a file. The test fails if it cannot be read.
func ReadFile(t testing.TB, name string) string {
	t.Helper()
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

// ReadSetting returns the word that follows the first occurrence of key, such as "api: ", in a configuration file.
func ReadSetting(t testing.TB, name, key string) string {
	t.Helper()
	raw, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	_, rest, found := strings.Cut(string(raw), key)
	if !found {
		t.Fatalf("%s has no %q", name, key)
	}
	return strings.Fields(rest)[0]
}

// ReplaceOnce applies pairs of an old and a new text. The test fails unless each old text occurs exactly once, so it notices when a page
// no longer has the text that it adapts.
func ReplaceOnce(t *testing.T, text string, pairs ...string) string {
	t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if strings.Count(text, pair[0]) != 1 {
			t.Fatalf("the page has %q not once but %d times", pair[0], strings.Count(text, pair[0]))
		}
		text = strings.Replace(text, pair[0], pair[1], 1)
	}
	return text
}
