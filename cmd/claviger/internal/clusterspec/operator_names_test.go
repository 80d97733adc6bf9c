package clusterspec

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterfolder"
)

func TestOperatorNamesAsPeopleSaveThem(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	read := func(content string) (map[string]string, error) {
		if err := clusterfolder.Write(dir, OperatorNamesFile, []byte(content)); err != nil {
			t.Fatal(err)
		}
		return ReadOperatorNames(dir)
	}
	key := strings.Repeat("ab", 32)
	written := FormatOperatorNames([]string{key}, []string{"keys/Ann Lee.txt"})
	for form, content := range map[string]string{
		"as written":   written,
		"BOM and CRLF": "\ufeff" + strings.ReplaceAll(written, "\n", "\r\n"),
		"CR":           strings.ReplaceAll(written, "\n", "\r"),
		"UTF-16":       "\xff\xfe" + strings.Join(strings.Split(written, ""), "\x00") + "\x00",
		"typed":        "\n " + strings.ToUpper(key) + "\tAnn Lee ",
	} {
		if names, err := read(content); err != nil || names[key] != "Ann Lee" {
			t.Errorf("%s: got %v, %v, want the name Ann Lee", form, names, err)
		}
	}
	if _, err := read(written + "bob " + key); err == nil || !strings.Contains(err.Error(), "line 3") {
		t.Errorf("a name before its key gives %v, want an error about line 3", err)
	}
}
