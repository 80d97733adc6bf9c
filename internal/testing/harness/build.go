package harness

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// Program describes the build of a main package. GOFLAGS applies too, but flags on the command line of go test do not.
type Program struct {
	Package string   // such as "./cmd/claviger"
	Dir     string   // where the go command runs; the default is the root of the repository
	Flags   []string // build flags, such as "-tags=ego"
	Env     []string // additions to the environment, such as "CGO_ENABLED=0"
}

// Build writes the executable to a file, and creates the file's folder. The executable has no symbol table and no debug information.
//
// Linking takes seconds, and go build repeats it for every new output file. go run keeps the executable in Go's build cache instead, so
// Build uses go run, with cp in the place of running the program. The cache identifies an executable by its sources, flags and toolchain.
// It belongs to one user, is safe for concurrent use, and drops entries that are no longer used.
func (p Program) Build(file string) error {
	dependOnSources()
	file, err := filepath.Abs(file)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	args := slices.Concat([]string{"run", "-exec=cp -f"}, p.Flags, []string{p.Package, file})
	if runtime.GOOS == "windows" { // has no cp
		args = slices.Concat([]string{"build", "-ldflags=-s -w", "-o", file}, p.Flags, []string{p.Package})
	}
	cmd := exec.Command("go", args...)
	cmd.Dir = cmp.Or(p.Dir, Checkout())
	cmd.Env = append(cmd.Environ(), p.Env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", p.Package, err, out)
	}
	return nil
}

var (
	commandDir string   // exists during Run
	installs   sync.Map // for each file in commandDir, a func() error that builds it once
)

// Run runs a package's tests, and returns their exit code. It provides a temporary folder for the commands that they build, so a package
// that uses Command, CommandDir or Install calls it in TestMain.
func Run(m interface{ Run() int }) int {
	dir, err := os.MkdirTemp("", "claviger-commands-")
	if err != nil {
		fmt.Fprintln(os.Stderr, "harness:", err)
		return 1
	}
	commandDir = dir
	code := m.Run()
	if err := os.RemoveAll(dir); err != nil {
		fmt.Fprintln(os.Stderr, "harness:", err)
		return 1
	}
	return code
}

// Install builds the program into the folder of commands, and returns its path. Only the first call for a name builds anything. After
// that, Command also returns this program for the name.
func (p Program) Install(t testing.TB, name string) string {
	t.Helper()
	file := filepath.Join(CommandDir(t), name)
	if runtime.GOOS == "windows" {
		file += ".exe"
	}
	buildOnce, _ := installs.LoadOrStore(file, sync.OnceValue(func() error { return p.Build(file) }))
	if err := buildOnce.(func() error)(); err != nil {
		t.Fatal(err)
	}
	return file
}

// Command returns the path of the executable of ./cmd/NAME. The first call builds it.
func Command(t testing.TB, name string) string {
	t.Helper()
	return Program{Package: "./cmd/" + name}.Install(t, name)
}

// CommandDir builds the named commands, and returns the folder that has them, for the PATH of a shell. The folder also has the commands
// that other tests of the package have asked for, so name every command that the test needs when it runs alone.
func CommandDir(t testing.TB, names ...string) string {
	t.Helper()
	if commandDir == "" {
		t.Fatal("there is no folder for commands: call harness.Run in the package's TestMain")
	}
	for _, name := range names {
		Command(t, name)
	}
	return commandDir
}
