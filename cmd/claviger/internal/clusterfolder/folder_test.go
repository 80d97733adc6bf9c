package clusterfolder

import (
	"bytes"
	"testing"
)

func TestMergedVersions(t *testing.T) {
	t.Parallel()
	const indented = "{\n  \"a\": [\n    {}\n  ]\n}\n"
	for text, want := range map[string]string{
		"{\"a\":1}\n{\"a\":2}\n": `{"a":1}|{"a":2}`,
		"<<<<<<< HEAD\r\n{\"a\":1}\r\n=======\r\n{\"a\":2}\r\n>>>>>>> origin\r\n": `{"a":1}|{"a":2}`,
		indented:            indented,
		"{\"a\":1}\n{\"a\"": "{\"a\":1}\n{\"a\"",
		"":                  "",
	} {
		if got := string(bytes.Join(MergedVersions([]byte(text)), []byte("|"))); got != want {
			t.Errorf("MergedVersions(%q) = %q, want %q", text, got, want)
		}
	}
}
