//go:build linux && amd64

package ego

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// relativeCall matches Go's ways to use a path that is relative to an open directory.
var relativeCall = regexp.MustCompile(`\bos\.Open(In)?Root\(|\.Readdir\(|\b(unix|syscall)\.(Open|Fstat|Mkdir|Unlink|Rename|Link|Symlink|Readlink|Fchmod|Fchown|Faccess)at2?\(`)

// No code that runs in an enclave may use a path relative to an open directory. This test searches the sources, because the emulator sees
// only the code that other tests execute.
func TestNoCallsRelativeToADirectory(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const ownFiles = `{{if and .Module .Module.Main}}{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}{{end}}`
	list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-tags=ego", "-f", ownFiles, "./cmd/clavigerd", "./cmd/claviger-fn", "./enclave/app", ".")
	list.Dir, list.Stderr = "../..", os.Stderr
	out, err := list.Output()
	if err != nil {
		t.Fatal(err)
	}
	fallbacks := 0
	for line := range strings.Lines(string(out)) {
		name := strings.TrimSuffix(line, "\n")
		source, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, call := range relativeCall.FindAll(source, -1) {
			if strings.HasSuffix(name, "/cmd/internal/manageapi/folder.go") {
				fallbacks++
				continue
			}
			t.Errorf("%s calls %s…), which fails in EGo with EBADF: use a path, or fall back as manageapi.Folder.Open does", name, call)
		}
	}
	if fallbacks != 1 {
		t.Errorf("found %d such calls in manageapi.Folder, want the one in Open", fallbacks)
	}
}
