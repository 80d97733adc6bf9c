//go:build unix

package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const greeter = "./internal/testing/harness/testdata/greeter"

func TestMain(m *testing.M) { os.Exit(Run(m)) }

func writeFile(t *testing.T, file, text string) {
	t.Helper()
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func checkOutput(t *testing.T, executable, want string) {
	t.Helper()
	got, err := exec.Command(executable).CombinedOutput()
	if err != nil {
		t.Errorf("run %s: %v", executable, err)
	}
	if string(got) != want {
		t.Errorf("%s printed %q, want %q", executable, got, want)
	}
}

func buildAndCheck(t *testing.T, p Program, want string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "new folder", "program")
	if err := p.Build(file); err != nil {
		t.Fatal(err)
	}
	checkOutput(t, file, want)
}

func TestBuildFollowsSourcesAndFlags(t *testing.T) {
	testtier.Long(t)
	dir := t.TempDir()
	writeFile(t, filepath.Join(dir, "go.mod"), "module example.com/program\n")
	for _, text := range []string{"old", "new"} {
		writeFile(t, filepath.Join(dir, "main.go"), `package main; var text = "`+text+`"; func main() { print(text) }`)
		buildAndCheck(t, Program{Package: ".", Dir: dir}, text)
	}
	buildAndCheck(t, Program{Package: ".", Dir: dir, Flags: []string{"-ldflags=-X=main.text=flag"}}, "flag")
	goFlags := "GOFLAGS=" + os.Getenv("GOFLAGS") + " -ldflags=-X=main.text=variable"
	buildAndCheck(t, Program{Package: ".", Dir: dir, Env: []string{goFlags}}, "variable")
}

// The second build runs the toolchain through a script that lets the linker do nothing but print its version.
func TestSecondBuildDoesNotLink(t *testing.T) {
	testtier.Long(t)
	t.Setenv("GOCACHEPROG", "") // only the cache on disk keeps executables
	buildAndCheck(t, Program{Package: greeter}, "hello")
	script := filepath.Join(t.TempDir(), "refuse-to-link")
	writeFile(t, script, `case "$1 $2" in *-V=full) ;; */link\ *) echo the linker ran again; exit 1 ;; esac; exec "$@"`)
	buildAndCheck(t, Program{Package: greeter, Flags: []string{"-toolexec=sh '" + script + "'"}}, "hello")
}

func TestFailedBuildReturnsTheToolchainsMessage(t *testing.T) {
	testtier.Long(t)
	err := Program{Package: "./cmd/missing"}.Build(filepath.Join(t.TempDir(), "missing"))
	if err == nil || !strings.Contains(err.Error(), "directory not found") {
		t.Errorf("build of a missing package returned %v, want the message of the go command", err)
	}
}

func TestConcurrentInstallsShareOneExecutable(t *testing.T) {
	testtier.Long(t)
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() { checkOutput(t, Program{Package: greeter}.Install(t, "greeter"), "hello") })
	}
	callers.Wait()
	// There is no ./cmd/greeter, so another build would fail.
	checkOutput(t, filepath.Join(CommandDir(t, "greeter"), "greeter"), "hello")
}

func TestCheckoutIgnoresTheWorkingDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	if _, err := os.Stat(Checkout(greeter, "main.go")); err != nil {
		t.Errorf("find a file of the repository: %v", err)
	}
}
