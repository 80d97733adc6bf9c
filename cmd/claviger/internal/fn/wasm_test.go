package fn

import (
	"bytes"
	"crypto/rand"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/claviger/internal/fnsettings"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/internal/sim/simworld"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// checkModuleProject creates a WebAssembly project in Go or Rust, builds it, and runs its tests.
func checkModuleProject(t *testing.T, inGo bool) {
	var output bytes.Buffer
	s, f := &cli.Streams{Out: &output, Err: &output}, &fnFlags{dir: filepath.Join(t.TempDir(), "visits")}
	p := newProject{runtime: simworld.RuntimeImage.Constraint(), host: fnsettings.DefaultHost, data: client.DataProject}
	if err := p.asModule(inGo); err != nil {
		t.Fatal(err)
	}
	if err := fnInit(s, f.dir, p); err != nil || !strings.Contains(output.String(), "sh build.sh") {
		t.Fatalf("fn init: error %v, want advice to run build.sh:\n%s", err, &output)
	}
	if err := fnTest(t.Context(), s, f, false); err == nil || !strings.Contains(err.Error(), "Build the module first") {
		t.Errorf("fn test before the build: got %v, want advice to build the module", err)
	}
	if out, err := exec.Command("sh", filepath.Join(f.dir, "build.sh")).CombinedOutput(); err != nil || bytes.Contains(out, []byte("warning")) {
		t.Fatalf("build.sh: error %v, want success without warnings:\n%s", err, out)
	}
	if err := fnTest(t.Context(), s, f, false); err != nil || !strings.Contains(output.String(), "visitsAreCounted") {
		t.Fatalf("fn test: error %v, want visitsAreCounted to pass:\n%s", err, &output)
	}
}

func TestInitGo(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	checkModuleProject(t, true)
}

func TestInitRust(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	dir, _ := exec.Command("rustc", "--print", "target-libdir", "--target", "wasm32-unknown-unknown").Output()
	if std, _ := filepath.Glob(filepath.Join(strings.TrimSpace(string(dir)), "libstd-*")); len(std) == 0 {
		t.Skip("Rust has no target wasm32-unknown-unknown")
	}
	checkModuleProject(t, false)
}

func TestReadModule(t *testing.T) {
	t.Parallel()
	const header = "\x00asm\x01\x00\x00\x00"
	noise := make([]byte, client.MostCode)
	_, _ = rand.Read(noise)
	for name, tc := range map[string]struct{ content, begins, fails string }{
		"small":     {content: header, begins: header},
		"large":     {content: header + strings.Repeat("x", 4<<20), begins: "\x1f\x8b"},
		"too large": {content: header + string(noise), fails: "Strip it"},
		"text":      {content: "(module)", fails: "not a WebAssembly module"},
	} {
		file := filepath.Join(t.TempDir(), "plugin.wasm")
		clitest.Write(t, file, tc.content)
		code, err := readModule(&cli.Streams{Err: io.Discard}, file)
		if (err != nil) != (tc.fails != "") || (err != nil && !strings.Contains(err.Error(), tc.fails)) || !bytes.HasPrefix(code, []byte(tc.begins)) {
			t.Errorf("%s: readModule = %.8q, %v; want the prefix %q and the error %q", name, code, err, tc.begins, tc.fails)
		}
	}
}
