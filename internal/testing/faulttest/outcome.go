package faulttest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Outcome reports the result of an attack at the end of a test. The text must be the same in every run, and must match the row of
// raftstore/DESIGN.md that names the test.
func Outcome(t testing.TB, what string) {
	t.Helper()
	t.Log(what)
	dir := "."
	for range 8 {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			break
		}
		dir = filepath.Join(dir, "..")
	}
	page, err := os.ReadFile(filepath.Join(dir, "raftstore", "DESIGN.md"))
	if err == nil {
		err = compare(string(page), t.Name(), what)
	}
	if err != nil {
		t.Error(err)
	}
}

func compare(page, test, what string) error {
	for row := range strings.Lines(page) {
		if !strings.Contains(row, "."+test+"`") {
			continue
		}
		if !strings.Contains(row, "| "+what+" |") {
			return fmt.Errorf("raftstore/DESIGN.md says otherwise: %s", row)
		}
		return nil
	}
	return fmt.Errorf("raftstore/DESIGN.md has no row for %s", test)
}
