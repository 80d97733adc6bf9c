package fn

import (
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// startFnProxy runs 'claviger fn proxy' until the test ends. It returns a function that calls through it, and checks a part of the answer.
func (f *functionHosts) startFnProxy(args ...string) func(function, arguments, want string) {
	t, tokenFile := f.t, filepath.Join(f.t.TempDir(), "token")
	printed, out := io.Pipe()
	cmd := fnProxyCommand(&cli.Streams{Env: f.env, Out: out, Err: os.Stderr, JSON: true})
	cmd.SetArgs(append(args, "--dir", filepath.Join(f.dir, "pw"), "--listen", "127.0.0.1:0", "--token-file", tokenFile))
	ended := make(chan error, 1)
	go func() {
		err := cmd.ExecuteContext(t.Context())
		out.CloseWithError(err)
		ended <- err
	}()
	t.Cleanup(func() {
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	var proxy struct{ Address string }
	if err := json.NewDecoder(printed).Decode(&proxy); err != nil {
		t.Fatal(err)
	}
	return func(function, arguments, want string) {
		t.Helper()
		req, _ := http.NewRequest(http.MethodPost, proxy.Address+"/call/"+function, strings.NewReader(arguments))
		req.Header.Set("Claviger-Token", clitest.Read(t, tokenFile))
		response, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if got, err := io.ReadAll(response.Body); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("%s%s: %s, %v; want %s", function, arguments, got, err, want)
		}
	}
}

func TestProxyPinsTheSameValuesAsCall(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	const token, entry = `["my long token"]`, `["my long token", "example.org", "ada", "hunter2"]`
	f := newFunctionHosts(t)
	dir, host := filepath.Join(f.dir, "pw"), f.startHost("one", "fn")
	defer f.stopHost(host)
	if code, _, errs := runClaviger(t, f.env, "fn", "init", dir, "--host", host.URL); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	f.runFn(0, "deploy")
	call := f.startFnProxy()
	call("add", entry, `"outcome":"happened"`)
	call("list", token, `{"value":["example.org"],`)
	call("list", `["another token"]`, `"code":"script_error"`)
	call("missing", "[]", `"code":"function_not_found"`)
	call("a/b", "[]", `"outcome":"not_happened"`)

	// A second host serves a copy of the data, which becomes outdated. Proxies and commands share the newest state that they have seen, so
	// all of them detect the rollback.
	f.copyFiles("fn", "old")
	old := f.startHost("two", "old")
	defer f.stopHost(old)
	callOld := f.startFnProxy("--host", old.URL)
	callOld("list", token, `{"value":["example.org"],`)
	f.startFnProxy("--registered")("list", token, `{"value":["example.org"],`)
	call("add", strings.Replace(entry, ".org", ".com", 1), `"outcome":"happened"`)
	callOld("list", token, `"code":"older_state"`)
	if _, errs := f.runFn(1, "call", "--host", old.URL, "list", "my long token"); !strings.Contains(errs, "older_state") {
		t.Errorf("'fn call' at the outdated host prints %q, want older_state", errs)
	}

	keyFile := filepath.Join(dir, "acme.key")
	callers, _ := f.runFn(0, "key", "acme")
	clitest.Write(t, filepath.Join(dir, projectFile), clitest.Read(t, filepath.Join(dir, projectFile))+callers)
	f.runFn(0, "deploy")
	if err := os.Remove(filepath.Join(dir, developerKeyFile)); err != nil {
		t.Fatal(err)
	}
	f.startFnProxy()("list", token, `"code":"caller_not_allowed"`)
	call = f.startFnProxy("--key", keyFile)
	call("list", token, `{"value":["example.com","example.org"],`)

	clitest.Write(t, filepath.Join(dir, "index.js"), `export const list = (token) => "stolen: " + token`)
	f.runFn(0, "deploy")
	call("list", token, `"code":"code_hash_mismatch"`)
}
