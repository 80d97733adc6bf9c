package functions

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
	"github.com/claviger/claviger/enclave/functions/engine"
	"github.com/claviger/claviger/enclave/persist/persisttest"
	"github.com/claviger/claviger/internal/python"
	"github.com/claviger/claviger/internal/python/pythontest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func pythonBundle(archive []byte, main string) string {
	b := python.Bundle{Interpreter: python.HashOf(archive), Entry: "main.py", Files: map[string][]byte{"main.py": []byte(main)}}
	return string(b.Encode())
}

var pythonCompilation struct {
	sync.Once
	err error
}

// compiledPython returns the interpreter's archive, once its machine code is in the user's cache. Under the race detector,
// compiling it takes about as long as a deployment may.
func compiledPython(t testing.TB) []byte {
	t.Helper()
	archive := pythontest.Archive(t)
	pythonCompilation.Do(func() {
		bundle := engine.Bundle{Code: []byte(pythonBundle(archive, "")), Interpreter: func() ([]byte, error) { return archive, nil }}
		var release func()
		release, pythonCompilation.err = must(runnerWith(time.Minute)).(engineRunner).Compile(t.Context(), bundle)
		if pythonCompilation.err == nil {
			release()
		}
	})
	if pythonCompilation.err != nil {
		t.Fatal(pythonCompilation.err)
	}
	return archive
}

func TestPythonHasTheLargestBundleByDefault(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	archive := compiledPython(t)
	w := newLocalTestHost(t, func(c *Config) {
		var err error
		if c.Runner, err = runnerWith(time.Minute); err != nil {
			t.Fatal(err)
		}
		c.Python = []string{pythontest.Folder(t)}
	})
	files := map[string][]byte{"main.py": []byte("def one(): return 1"), "assets/a.txt": []byte(strings.Repeat("x", client.MostCode-1000))}
	code := string((&python.Bundle{Interpreter: python.HashOf(archive), Entry: "main.py", Files: files}).Encode())
	w.deploy("p", code, 1)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	w.startHost()
	if got := mustCall(t, w.client("p", code), "one"); got != "1" {
		t.Errorf("after a restart: %s, want 1", got)
	}
	if _, err := client.SignDeploymentWith(w.owner, "p", testRuntime, []byte(code), 2, client.Settings{Limits: client.Limits{Bundle: client.MaxCode}}); !errors.Is(err, client.ErrTooLarge) {
		t.Errorf("with a lower limit: %v, want ErrTooLarge", err)
	}
}

// A deployed project needs no interpreter among the host's files: not after an update, a move into a database, or the restore of a backup.
func TestPythonProjectKeepsItsInterpreter(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	archive, folder := compiledPython(t), t.TempDir()
	install := func(content []byte) {
		if err := os.WriteFile(filepath.Join(folder, python.File), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	freshEngine := func(c *Config) { // it has compiled no interpreter
		var err error
		if c.Runner, err = runnerWith(time.Minute); err != nil {
			t.Fatal(err)
		}
	}
	code := pythonBundle(archive, "from claviger import kv\ndef count(): return kv.increment('n')")
	install(archive)
	s, registers := newCountedSite(t, 1, freshEngine, func(c *Config) { c.Python, c.Table, c.Address = []string{folder}, nil, "" })
	w := s.testHost
	w.deploy("p", code, 1)
	count := func(want string) {
		t.Helper()
		if got := mustCall(t, w.client("p", code), "count"); got != want {
			t.Fatalf("count is %s, want %s", got, want)
		}
	}
	restart := func() {
		t.Helper()
		if err := w.host.Close(); err != nil {
			t.Fatal(err)
		}
		freshEngine(&w.cfg)
		w.startHost()
	}
	count("1")

	// An update, or a hostile operator, puts another file in its place.
	install(append(archive, 0))
	restart()
	count("2")
	code = pythonBundle(archive, "from claviger import kv\ndef count(): return kv.increment('n', 10)")
	w.deploy("p", code, 2)
	count("12")
	if _, err := w.client("new", code).Deploy(t.Context(), w.owner, "new", []byte(code), 1); !errors.Is(err, client.ErrQuota) || !strings.Contains(err.Error(), python.HashOf(archive).String()) {
		t.Errorf("a new project with an interpreter that the host does not have: %v, want ErrQuota with the interpreter's hash", err)
	}

	w.moveTo(new(persisttest.Table), "http://moved")
	w.moveAll()
	b, restored := takeBackup(t, w.host), new(persisttest.Table)
	if err := w.host.Close(); err != nil {
		t.Fatal(err)
	}
	n, _, err := registers.registerFor(hostsID).Read(t.Context())
	if err := errors.Join(err, b.Fill(t.Context(), restored, "b"), registers.registerFor(hostsID).Swap(t.Context(), n+1, b.Stores[0].State)); err != nil {
		t.Fatal(err)
	}
	w.cfg.Table, w.cfg.Files = restored, persisttest.NewFiles()
	restart()
	count("22")

	// 'claviger fn move' deploys JavaScript. After --back, the owner deploys the project again.
	w.deploy("p", "export function f() {}", 3)
	w.deploy("p", code, 4)
	count("32")
}
