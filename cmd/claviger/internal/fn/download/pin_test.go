package download

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/python"
)

// The pin must list the current hashes of the files in deploy/python. The test does not build the interpreter, because the result also
// depends on Debian's compiler. deploy/downloads checks that result.
func TestPinIsOfTheseSources(t *testing.T) {
	root, lines := os.DirFS("../../../../.."), []string{Pinned().String() + "  " + python.File}
	err := fs.WalkDir(root, "deploy/python", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || strings.Contains(name, "__pycache__") {
			return err
		}
		content, err := fs.ReadFile(root, name)
		lines = append(lines, fmt.Sprintf("%x  %s", sha256.Sum256(content), name))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	pinned := strings.Split(strings.TrimSpace(pin), "\n")
	for _, line := range slices.Concat(lines, pinned) {
		if !slices.Contains(lines, line) || !slices.Contains(pinned, line) {
			t.Fatalf("deploy/python has changed without its pin: run deploy/pin-python. The first difference is\n%s", line)
		}
	}
}
