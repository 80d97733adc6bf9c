//go:build linux && amd64

package ego

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// binaries are built once for all tests of the package.
var binaries built

var guestTags = "ego"

type built struct {
	once sync.Once
	dir  string
	skip string // why nothing could be built on this system
	err  error
}

// executable returns the path of a command: "egoguest" for the guest, "claviger" for the command line outside.
func executable(t testing.TB, name string) string {
	t.Helper()
	binaries.once.Do(binaries.build)
	if binaries.skip != "" {
		t.Skip("SKIPPED: " + binaries.skip)
	}
	if binaries.err != nil {
		t.Fatal(binaries.err)
	}
	return filepath.Join(binaries.dir, name)
}

func (b *built) build() {
	if b.skip = noStaticC(); b.skip != "" {
		return
	}
	if b.dir, b.err = os.MkdirTemp("", "claviger-ego-"); b.err != nil {
		return
	}
	b.err = errors.Join(
		b.compileGuest("egoguest", guestTags),
		b.compile("claviger", "./cmd/claviger", "-ldflags=-w"),
	)
}

func (b *built) compileGuest(name, tags string) error {
	return b.compile(name, "./cmd/internal/egoguest", "-tags="+tags, "-ldflags=-w -linkmode=external -extldflags=-static")
}

func (b *built) compile(name, pkg string, flags ...string) error {
	args := append([]string{"build", "-o", filepath.Join(b.dir, name)}, flags...)
	cmd := exec.Command("go", append(args, pkg)...)
	cmd.Dir = filepath.Join("..", "..")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("go build %s: %w\n%s", pkg, err, out)
	}
	return nil
}

// noStaticC returns the reason why this system cannot link C code statically, or "" if it can. EGo's package is partly written in C.
func noStaticC() string {
	settings, err := exec.Command("go", "env", "CGO_ENABLED", "CC").Output()
	if err != nil {
		return fmt.Sprintf("go env: %v", err)
	}
	enabled, compiler, _ := strings.Cut(strings.TrimSpace(string(settings)), "\n")
	words := strings.Fields(compiler)
	if enabled != "1" || len(words) == 0 {
		return "cgo is off; it needs a C compiler"
	}
	cmd := exec.Command(words[0], append(words[1:], "-static", "-x", "c", "-o", os.DevNull, "-")...)
	cmd.Stdin = strings.NewReader("int main(void) { return 0; }")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Sprintf("no C compiler that links programs without libraries: %s: %v: %.200s", compiler, err, out)
	}
	return ""
}

func (b *built) remove() error {
	if b.dir == "" {
		return nil
	}
	return os.RemoveAll(b.dir)
}
