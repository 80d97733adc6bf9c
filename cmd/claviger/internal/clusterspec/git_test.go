package clusterspec

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli/clitest"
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

func TestOperatorsOwnGitAttributesAreKept(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	name := filepath.Join(dir, gitAttributesFile)
	clitest.Write(t, name, "*.sh eol=lf")
	for range 2 {
		if err := WriteGitAttributes(dir); err != nil {
			t.Fatal(err)
		}
	}
	if got := clitest.Read(t, name); got != strings.Join(gitAttributes, "\n")+"\n*.sh eol=lf" {
		t.Errorf("attributes = %q, want the generated lines once, followed by the operator's line", got)
	}
}
