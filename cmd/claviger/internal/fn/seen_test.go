package fn

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/evanw/esbuild/pkg/api"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/simsite"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// functionHosts is a simulated cluster on which a test starts function hosts. The hosts' files and the project "pw" are in
// subdirectories of dir, so a test can copy the files and roll a host back.
type functionHosts struct {
	t       *testing.T
	dir     string
	env     []string
	cluster *simsite.Cluster
	host    *simsite.FunctionHost // the one that was started last
}

func newFunctionHosts(t *testing.T) *functionHosts {
	t.Helper()
	f := &functionHosts{t: t, dir: t.TempDir()}
	name := filepath.Join(f.dir, "world.json")
	f.env = []string{connect.SimVariable + "=" + name}
	world, err := sim.CreateWorld(name)
	if err != nil {
		t.Fatal(err)
	}
	if f.cluster, err = simsite.StartCluster(t.Context(), world, filepath.Join(f.dir, "data"), slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.cluster.Close() })
	if err := f.cluster.File().Create(filepath.Join(f.dir, "cluster.json")); err != nil {
		t.Fatal(err)
	}
	return f
}

// startHost starts a host on the files in a directory.
func (f *functionHosts) startHost(machine, files string) *simsite.FunctionHost {
	f.t.Helper()
	host, err := simsite.StartFunctionHost(f.t.Context(), f.cluster, machine, filepath.Join(f.dir, files), "", slog.New(slog.DiscardHandler))
	if err != nil {
		f.t.Fatal(err)
	}
	f.host = host
	return host
}

func (f *functionHosts) stopHost(h *simsite.FunctionHost) {
	f.t.Helper()
	if err := h.Close(); err != nil {
		f.t.Fatal(err)
	}
}

// copyFiles copies the files of a host that is running, as a backup does.
func (f *functionHosts) copyFiles(from, to string) {
	f.t.Helper()
	if err := os.CopyFS(filepath.Join(f.dir, to), os.DirFS(filepath.Join(f.dir, from))); err != nil {
		f.t.Fatal(err)
	}
}

// writeOperatorKey returns the name of a file with the operator's key.
func (f *functionHosts) writeOperatorKey() string {
	f.t.Helper()
	name := filepath.Join(f.dir, "operator.key")
	if err := os.WriteFile(name, fmt.Appendf(nil, "%x\n", f.cluster.Operator.Seed()), 0o600); err != nil {
		f.t.Fatal(err)
	}
	return name
}

// acceptFiles lets the operator accept the outdated files of the last host. Only callers can then detect the rollback.
func (f *functionHosts) acceptFiles() {
	f.t.Helper()
	_, refusal := f.runFn(1, "call", "--host", f.host.URL, "list", "my long token")
	command := append(acceptCommandIn(f.t, refusal), "--key", f.writeOperatorKey())
	if code, out, errs := runClaviger(f.t, f.env, command...); code != 0 {
		f.t.Fatalf("accept the files: exit code %d, want 0: %s%s", code, out, errs)
	}
}

// runFn runs 'claviger fn' on the project, checks that the exit code is want, and returns the output.
func (f *functionHosts) runFn(want int, args ...string) (stdout, stderr string) {
	f.t.Helper()
	args = append([]string{"fn", args[0], "--dir", filepath.Join(f.dir, "pw")}, args[1:]...)
	code, stdout, stderr := runClaviger(f.t, f.env, args...)
	if code != want {
		f.t.Fatalf("%s: exit code %d, want %d: %s%s", strings.Join(args, " "), code, want, stdout, stderr)
	}
	return stdout, stderr
}

// The commands remember the newest state of a project, and detect older files even if the operators have accepted them.
func TestCallsNoticeOldData(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	f := newFunctionHosts(t)
	host := f.startHost("one", "fn")
	if code, _, errs := runClaviger(t, f.env, "fn", "init", filepath.Join(f.dir, "pw"), "--host", host.URL); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	f.runFn(0, "deploy")
	token := `"my long token"`
	add := func(site string) {
		t.Helper()
		f.runFn(0, "call", "--host", f.host.URL, "add", token, fmt.Sprintf("%q", site), `"ada"`, `"hunter2"`)
	}
	list := func(want int, more ...string) (string, string) {
		t.Helper()
		return f.runFn(want, append([]string{"call", "--host", f.host.URL, "list", token}, more...)...)
	}
	add("example.org")
	f.copyFiles("fn", "old")
	add("example.com")
	if out, _ := list(0); out != "[\"example.com\",\"example.org\"]\n" {
		t.Fatalf("list = %q, want both sites", out)
	}

	// Serving the newest files from another machine is not a rollback.
	f.stopHost(host)
	f.copyFiles("fn", "moved")
	host = f.startHost("two", "moved")
	add("example.net")
	f.stopHost(host)

	host = f.startHost("one", "old")
	f.acceptFiles()
	out, errs := list(1)
	if out != "" || !strings.Contains(errs, "older_state") || !strings.Contains(errs, "--"+acceptFlag) {
		t.Errorf("call after the rollback: want no result, and older_state with the flag that accepts it, got: %s%s", out, errs)
	}
	if _, errs := f.runFn(1, "result", "--host", host.URL, strings.Repeat("0", 32)); !strings.Contains(errs, "older_state") {
		t.Errorf("'fn result' after the rollback prints %q, want older_state", errs)
	}
	if _, errs := f.runFn(1, "call", "--async", "--host", host.URL, "list", token); !strings.Contains(errs, "--"+acceptFlag) {
		t.Errorf("an asynchronous call after the rollback prints %q, want the flag that accepts it", errs)
	}
	if out, _ := list(0, "--"+acceptFlag); out != "[\"example.org\"]\n" {
		t.Errorf("list while accepting the rollback = %q, want only example.org", out)
	}
	if out, _ := list(0); out != "[\"example.org\"]\n" {
		t.Errorf("list after accepting the rollback = %q, want only example.org", out)
	}

	// Neither a migration, nor deleting the project and deploying it again, counts as a rollback.
	from, project := host, filepath.Join(f.dir, "pw", projectFile)
	host = f.startHost("two", "new")
	raw, err := os.ReadFile(project)
	if err != nil {
		t.Fatal(err)
	}
	raw = regexp.MustCompile(`(?m)^host: \S+`).ReplaceAll(raw, []byte("host: "+host.URL))
	if err := os.WriteFile(project, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	f.runFn(0, "move", "--from", from.URL)
	if out, _ := list(0); out != "[\"example.org\"]\n" {
		t.Errorf("list after the migration = %q, want only example.org", out)
	}
	f.runFn(0, "delete", "pw")
	f.runFn(0, "deploy")
	add("example.edu")
	f.stopHost(from)
	f.stopHost(host)

	seen := filepath.Join(f.dir, "pw", seenFile)
	if err := os.WriteFile(seen, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, errs := list(1); !strings.Contains(errs, "restore the file") {
		t.Errorf("a call with a damaged state file prints %q, want advice to restore it", errs)
	}
}

const typescriptClient = "../../../../clients/typescript"

// The TypeScript client detects rollbacks too. This test runs clients/typescript/test/rollback.ts, which restarts and rolls back the
// function host through the /test/ routes below.
func TestTypeScriptNoticesOldData(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := os.Stat(typescriptClient + "/node_modules"); err != nil {
		t.Skip("the packages of clients/typescript are not installed: run 'npm ci' there")
	}
	node, err := exec.LookPath("node")
	if err != nil {
		t.Skip("node is not installed")
	}
	f := newFunctionHosts(t)
	f.startHost("one", "fn")
	copies := 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/test/copy":
			copies++
			f.copyFiles("fn", "old")
		case "/test/restart":
			f.stopHost(f.host)
			f.startHost("one", "fn")
		case "/test/put-back":
			f.stopHost(f.host)
			f.startHost("one", "old")
			f.acceptFiles()
		default:
			to, _ := url.Parse(f.host.URL)
			httputil.NewSingleHostReverseProxy(to).ServeHTTP(w, r)
		}
	}))
	defer server.Close()
	if code, _, errs := runClaviger(t, f.env, "fn", "init", filepath.Join(f.dir, "pw"), "--open", "--host", server.URL); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	f.runFn(0, "deploy")
	deployment, err := os.ReadFile(filepath.Join(f.dir, "pw", deploymentFile))
	if err != nil {
		t.Fatal(err)
	}
	built := api.Build(api.BuildOptions{
		Stdin: &api.StdinOptions{ResolveDir: typescriptClient + "/test", Loader: api.LoaderTS, Contents: fmt.Sprintf(
			`import { run } from './rollback.js'; console.log(JSON.stringify(await run({ host: %q, cluster: %q, deployment: %s })));`,
			server.URL, f.cluster.Pins.ClusterID, deployment)},
		Bundle: true, Format: api.FormatESModule, Target: api.ES2022, Outfile: filepath.Join(f.dir, "rollback.mjs"), Write: true,
		NodePaths: []string{typescriptClient + "/node_modules"},
	})
	if len(built.Errors) > 0 {
		t.Fatalf("bundle the TypeScript test: %+v", built.Errors)
	}
	out, err := exec.CommandContext(t.Context(), node, filepath.Join(f.dir, "rollback.mjs")).CombinedOutput()
	var got struct {
		Checks int
		Failed []string
	}
	if err != nil {
		t.Errorf("run the TypeScript test: %v: %s", err, out)
	} else if err := json.Unmarshal(out, &got); err != nil {
		t.Errorf("parse the TypeScript test's output: %v: %s", err, out)
	}
	if got.Checks < 14 || len(got.Failed) > 0 {
		t.Errorf("%d checks ran, and %q failed; want at least 14 and no failure", got.Checks, got.Failed)
	}
	if copies != 1 {
		t.Errorf("the TypeScript test has requested %d copies of the host's files, want 1", copies)
	}
	f.stopHost(f.host)
}

// acceptCommandIn finds the 'registers --accept' command in a rollback error, and returns its arguments as a shell splits them.
func acceptCommandIn(t *testing.T, refusal string) []string {
	t.Helper()
	command := regexp.MustCompile(`claviger (cluster|policy) registers .*--accept [0-9a-f]{64}`).FindString(refusal)
	if command == "" || !strings.Contains(refusal, "storage_rolled_back") {
		t.Fatalf("the refusal names no command: %s", refusal)
	}
	words, err := exec.Command("sh", "-c", `printf '%s\n' `+command).Output()
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSpace(string(words)), "\n")[1:]
}

// A function host refuses a restored backup until the operators accept exactly that state, with the command from the error. After the
// next write, it refuses both the files from before the restore and the backup itself.
func TestRestoredProject(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("sh"); err != nil {
		t.Skip("there is no shell, which reads the command")
	}
	f := newFunctionHosts(t)
	operator := f.writeOperatorKey()
	host := f.startHost("one", "fn")
	if code, _, errs := runClaviger(t, f.env, "fn", "init", filepath.Join(f.dir, "pw"), "--host", host.URL); code != 0 {
		t.Fatalf("fn init: exit code %d, want 0: %s", code, errs)
	}
	f.runFn(0, "deploy")
	token := `"my long token"`
	add := func(site string, more ...string) {
		t.Helper()
		f.runFn(0, append([]string{"call", "--host", f.host.URL, "add", token, fmt.Sprintf("%q", site), `"ada"`, `"hunter2"`}, more...)...)
	}
	refusal := func() string {
		t.Helper()
		_, errs := f.runFn(1, "call", "--host", f.host.URL, "list", token, "--"+acceptFlag)
		return errs
	}
	add("example.org")
	f.copyFiles("fn", "backup")
	add("example.com")
	f.stopHost(host)

	f.copyFiles("backup", "restored")
	host = f.startHost("two", "restored")
	command := acceptCommandIn(t, refusal())
	if code, out, errs := runClaviger(t, f.env, command...); code != 0 || !strings.Contains(out, "Nothing was signed") || !strings.Contains(out, "discards its current version") {
		t.Fatalf("accept without a key: exit code %d, want 0 and an unsigned preview: %s%s", code, out, errs)
	}
	refusal() // the preview has changed nothing
	if code, out, errs := runClaviger(t, f.env, append(command, "--key", operator)...); code != 0 || !strings.Contains(out, "accepted it") {
		t.Fatalf("accept with the operator's key: exit code %d, want 0 and a confirmation: %s%s", code, out, errs)
	}
	if _, errs := f.runFn(1, "call", "--host", host.URL, "list", token); !strings.Contains(errs, "older_state") {
		t.Errorf("a client that has seen newer data gets %q, want older_state", errs)
	}
	add("example.edu", "--"+acceptFlag)
	if out, _ := f.runFn(0, "call", "--host", host.URL, "list", token); out != "[\"example.edu\",\"example.org\"]\n" {
		t.Errorf("list after the restore = %q, want example.edu and example.org", out)
	}
	f.stopHost(host)
	for _, files := range []string{"fn", "backup"} { // the files from before the restore, and the backup again
		host = f.startHost("one", files)
		if got := acceptCommandIn(t, refusal()); (files == "backup") != (got[len(got)-1] == command[len(command)-1]) {
			t.Errorf("files %s: the refusal names the state %s, want the accepted state only for the backup", files, got[len(got)-1])
		}
		f.stopHost(host)
	}
}
