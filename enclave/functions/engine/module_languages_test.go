package engine

import (
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/internal/engineapi"
	w "github.com/claviger/claviger/enclave/functions/internal/wasmtest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const vowelsInput, vowelsOutput = "confidential functions", `{"count":8}`

// vowelsIn builds the same function in each language.
var vowelsIn = map[string]func(t testing.TB) []byte{
	"JavaScript": func(testing.TB) []byte {
		return []byte(`export const vowels = (text) => ({count: [...text].filter((c) => 'aeiou'.includes(c)).length})`)
	},
	"Python": func(testing.TB) []byte {
		return []byte(`def vowels(text): return {"count": sum(c in "aeiou" for c in text)}`)
	},
	"Go": func(t testing.TB) []byte { return buildGo(t, "vowels") },
	"Rust": func(t testing.TB) []byte {
		dir, _ := exec.Command("rustc", "--print", "target-libdir", "--target", "wasm32-unknown-unknown").Output()
		if std, _ := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), "libstd-*")); len(std) == 0 {
			t.Skip("Rust has no target wasm32-unknown-unknown")
		}
		out := filepath.Join(t.TempDir(), "plugin.wasm")
		return runBuild(t, exec.Command("rustc", "--edition=2021", "--target=wasm32-unknown-unknown", "--crate-type=cdylib", "-Copt-level=3", "-Clto", "-Cstrip=symbols", "-o", out, "testdata/wasm/vowels.rs"), out)
	},
	"C": func(t testing.TB) []byte {
		if _, err := exec.LookPath("wasm-ld-19"); err != nil {
			t.Skip("clang 19 for WebAssembly is not installed")
		}
		out := filepath.Join(t.TempDir(), "plugin.wasm")
		return runBuild(t, exec.Command("clang-19", "--target=wasm32-wasi", "-O2", "-mexec-model=reactor", "-Wl,--stack-first,--strip-all", "-o", out, "testdata/wasm/vowels.c"), out)
	},
}

func loadIn(t testing.TB, language, code string) *Program {
	if language == "Python" {
		return loadPythonCode(t, code)
	}
	return loadProgram(t, code)
}

func TestLanguages(t *testing.T) {
	testtier.Release(t)
	for language, build := range vowelsIn {
		t.Run(language, func(t *testing.T) {
			code := build(t)
			p := loadIn(t, language, string(code))
			if got := mustCall(t, p, "vowels", `["`+vowelsInput+`"]`, newHost()); got != vowelsOutput {
				t.Errorf("vowels returned %s, want %s", got, vowelsOutput)
			}
			if language == "Rust" && mustCall(t, p, "compute", "[]", newHost()) != "97" {
				t.Error("compute did not return 97")
			}
		})
	}
}

// BenchmarkLanguages reports size, time to load, and calls a second. A cold call needs a new instance.
func BenchmarkLanguages(b *testing.B) {
	for language, build := range vowelsIn {
		b.Run(language, func(b *testing.B) {
			code, h := string(build(b)), newHost()
			engineFor(b)                          // its start does not count
			if engineapi.IsModule([]byte(code)) { // a custom section, so that no earlier run has compiled it
				code += "\x00" + w.Sized(w.Sized(strconv.FormatInt(time.Now().UnixNano(), 36)))
			}
			start := time.Now()
			p := loadIn(b, language, code)
			loaded := time.Since(start)
			var cold, warm time.Duration
			for b.Loop() {
				p.Close(b.Context())
				for _, sum := range []*time.Duration{&cold, &warm} {
					start := time.Now()
					mustCall(b, p, "vowels", `["`+vowelsInput+`"]`, h)
					*sum += time.Since(start)
				}
			}
			b.ReportMetric(float64(len(code)), "bytes")
			b.ReportMetric(loaded.Seconds()*1000, "load-ms")
			b.ReportMetric(float64(b.N)/cold.Seconds(), "cold/s")
			b.ReportMetric(float64(b.N)/warm.Seconds(), "warm/s")
		})
	}
}
