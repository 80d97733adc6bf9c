package vectortest_test

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/claviger/claviger/attest/vectortest"
)

// recorder notes how a test ended instead of ending this one.
type recorder struct {
	testing.TB
	ended string
}

func (r *recorder) Helper() {}

func (r *recorder) Fatal(args ...any) { r.endTest("failed: ", fmt.Sprint(args...)) }

func (r *recorder) Fatalf(format string, args ...any) {
	r.endTest("failed: ", fmt.Sprintf(format, args...))
}

func (r *recorder) Skipf(format string, args ...any) {
	r.endTest("skipped: ", fmt.Sprintf(format, args...))
}

func (r *recorder) endTest(how, why string) {
	r.ended = how + why
	runtime.Goexit()
}

// runRecorded calls f as a test would, and returns how it ended.
func runRecorded(t *testing.T, f func(testing.TB)) string {
	r, done := &recorder{TB: t}, make(chan struct{})
	go func() { defer close(done); f(r) }()
	<-done
	return r.ended
}

// Tests are skipped if the vectors folder is absent. An empty folder fails, because otherwise they would pass without
// checking anything.
func TestAbsentIsSkippedAndEmptyFails(t *testing.T) {
	readers := map[string]func(testing.TB){
		"Cases": func(t testing.TB) { vectortest.Cases(t) }, "Negatives": func(t testing.TB) { vectortest.Negatives(t) },
		"Glob": func(t testing.TB) { vectortest.Glob(t, "quotes/*.bin") },
	}
	dir := t.TempDir()
	t.Setenv("CLAVIGER_VECTORS", filepath.Join(dir, "none"))
	for name, read := range readers {
		if got := runRecorded(t, read); !strings.HasPrefix(got, "skipped: ") || strings.Contains(got, "\n") || !strings.Contains(got, "CLAVIGER_VECTORS") {
			t.Errorf("%s without vectors: %q", name, got)
		}
	}
	t.Setenv("CLAVIGER_VECTORS", dir)
	for name, read := range readers {
		if got := runRecorded(t, read); !strings.HasPrefix(got, "failed: ") {
			t.Errorf("%s, an empty folder: %q", name, got)
		}
	}
	for _, file := range []string{"cases.json", "negatives.json"} {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(`{"cases":[]}`), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for name, read := range readers {
		if got := runRecorded(t, read); !strings.HasPrefix(got, "failed: ") {
			t.Errorf("%s, empty lists: %q", name, got)
		}
	}
}
