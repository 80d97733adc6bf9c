package integration

import (
	"bytes"
	"context"
	"encoding/pem"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// block matches the shell blocks of a page, in order.
var block = regexp.MustCompile("(?s)```sh\n(.*?)```")

// readPage returns a page of the project.
func readPage(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// shellOf returns the shell blocks of a page as one script.
func shellOf(page string) string {
	var script strings.Builder
	for _, b := range block.FindAllStringSubmatch(page, -1) {
		script.WriteString(b[1])
	}
	return script.String()
}

// TestTour runs the daemons as 'claviger sim init' configures them, and uses keys and functions while a node fails.
func TestTour(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	checkTour(t, runShell(t, t.TempDir(), fmt.Sprintf("port=%d\n", freePorts(t))+readPage(t, "integration/testdata/tour.sh")))
}

// runShell runs a script of a page in a directory, with the project's commands on its path, and returns what it printed.
func runShell(t *testing.T, dir, script string) string {
	t.Helper()
	return runShellWith(t, append(os.Environ(), "PATH="+filepath.Dir(binary(t, "claviger"))+":"+os.Getenv("PATH")), dir, script)
}

// runShellWith is runShell with the caller's environment.
func runShellWith(t *testing.T, env []string, dir, script string) string {
	t.Helper()
	ctx := t.Context()
	if end, ok := t.Deadline(); ok { // the end of all tests would leave the daemons behind
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-15*time.Second))
		defer cancel()
	}
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = dir
	cmd.Env = env
	// The daemons are children of the shell: if it fails half-way, the whole group has to end.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = 10 * time.Second
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	if cmd.Process != nil {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // usually nothing is left
	}
	if err != nil {
		t.Fatalf("%v\n%s", err, &out)
	}
	return out.String()
}

func replaceOnce(t *testing.T, text string, pairs ...string) string {
	t.Helper()
	for pair := range slices.Chunk(pairs, 2) {
		if strings.Count(text, pair[0]) != 1 {
			t.Fatalf("the page has %q not once but %d times", pair[0], strings.Count(text, pair[0]))
		}
		text = strings.Replace(text, pair[0], pair[1], 1)
	}
	return text
}

// checkTour checks the output of testdata/tour.sh.
func checkTour(t *testing.T, out string) {
	t.Helper()
	keys := regexp.MustCompile(`(?m)^key +([0-9a-f]{64})$`).FindAllStringSubmatch(out, -1)
	if len(keys) != 3 || keys[0][1] != keys[1][1] || keys[1][1] != keys[2][1] {
		t.Errorf("the key was shown as %q, want the same one three times", keys)
	}
	for _, want := range []string{
		"member a", "refused, as it should be", "policy denied", "age1", "sequence 1", `{"user":"ada","password":"hunter2"}`,
		"wrong token", "refused by the function",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("the tour does not show %q:\n%s", want, out)
		}
	}
}

// TestGuestsPage runs the commands of docs/reference/guest.md that need no TDX guest and no device mapper.
func TestGuestsPage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	if _, err := exec.LookPath("cryptsetup"); err != nil || runtime.GOOS != "linux" {
		t.Skip("SKIPPED: cryptsetup is not installed")
	}
	script := shellOf(readPage(t, "docs/reference/guest.md"))
	script = "claviger dev --functions " + address(t) + " 2>&1 >dev.log &\nuntil [ -e claviger-dev/cluster.json ]; do sleep 0.1; done\n" + script + "kill %1\nwait\n"
	out := runShell(t, t.TempDir(), script)
	for _, want := range []string{"formatted", "its key opens it", "RTMR2", "refused: another image", "/db.key"} {
		if !strings.Contains(out, want) {
			t.Errorf("the page does not show %q:\n%s", want, out)
		}
	}
}

// TestPublicPage verifies what a node serves over plain HTTP with the tools that examples/public-key/README.md names, and sees them refuse what
// somebody changed on the way.
func TestPublicPage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, tool := range []string{"curl", "jq", "xxd", "openssl"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(tool + " is not installed")
		}
	}
	public := address(t)
	page := replaceOnce(t, shellOf(readPage(t, "examples/public-key/README.md")), "url=http://127.0.0.1:7443\n", "url=http://"+public+"\n")
	out := runShell(t, t.TempDir(), "claviger dev --functions "+address(t)+" --public "+public+" >dev.log 2>&1 &\n"+
		"until grep -q 'Interrupt to stop' dev.log; do kill -0 $!; sleep 0.1; done\n"+page+
		"jq -r '\"pinned \" + .cluster_id' claviger-dev/cluster.json\n"+
		"sed -i 's/inbox/other/' key.json\n"+strings.ReplaceAll(page[strings.Index(page, "identity=$("):], " # 2.\n", " || echo refused, as it should be\n")+
		"kill %1\nwait\n")
	_, id, _ := strings.Cut(out, "cluster ")
	if id, _, _ = strings.Cut(id, "\n"); len(id) != 64 || !strings.Contains(out, "pinned "+id) {
		t.Errorf("the id that the page computes is not the pinned one:\n%s", out)
	}
	for _, want := range []string{"Signature Verified Successfully", "refused, as it should be", `"name": "inbox"`} {
		if strings.Count(out, want) != 1 {
			t.Errorf("the page does not show %q once:\n%s", want, out)
		}
	}
}

// TestTradesPage runs examples/trades/README.md. It compiles SQLite, which takes a minute. The app's own tests are in its module.
func TestTradesPage(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	base, dir := freePorts(t), t.TempDir()
	checkout, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(checkout, filepath.Join(dir, "claviger")); err != nil {
		t.Fatal(err)
	}
	listen := fmt.Sprintf("127.0.0.1:%d", base+302)
	page := replaceOnce(t, shellOf(readPage(t, "examples/trades/README.md")),
		"bin/trades &\n", "CLAVIGER_LISTEN="+listen+" bin/trades & app=$!\nuntil curl -fs http://"+listen+"/enclave/readyz; do kill -0 $app; sleep 0.1; done\n",
		"claviger app call ", "claviger app call --url http://"+listen+" ",
	)
	out := runShell(t, dir, fmt.Sprintf(`mkdir first; cd first
claviger dev --functions 127.0.0.1:%d >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
%s
kill $app $dev`, base+301, page))
	if want := "\n" + `[{"instrument":"WHEAT-MAR","quantity":-500}]` + "\n"; !strings.Contains(out, want) {
		t.Errorf("the page promises %q:\n%s", want, out)
	}
}

// yamlBlock matches the configuration that a page shows, also within a list.
var yamlBlock = regexp.MustCompile("(?ms)^( *)```yaml\n(.*?)^ *```")

// configurations returns the YAML blocks of a page.
func configurations(t *testing.T, page string) (blocks []string) {
	t.Helper()
	for _, m := range yamlBlock.FindAllStringSubmatch(readPage(t, page), -1) {
		blocks = append(blocks, strings.ReplaceAll("\n"+m[2], "\n"+m[1], "\n"))
	}
	return blocks
}

// daemonConfigurations returns a configuration for each production daemon in an enclave, put together from the guides, with every
// key that they show.
func daemonConfigurations(t *testing.T) map[string]string {
	t.Helper()
	all := configurations(t, "docs/reference/configuration.md")
	if len(all) != 4 {
		t.Fatalf("%d configurations", len(all))
	}
	recovery := configurations(t, "deploy/README.md")
	own := regexp.MustCompile(`(?m)^collateral: .*$`)
	for i, text := range all[:2] { // the next block is the same section for a PCCS
		if all[i] = own.ReplaceAllLiteralString(text, all[2]); all[i] == text {
			t.Errorf("configuration %d has no collateral", i)
		}
	}
	digits := strings.NewReplacer("<64 hex digits>", strings.Repeat("ab", 32))
	return map[string]string{
		"clavigerd": all[0] + recovery[0], "claviger-fn": digits.Replace(all[1]),
	}
}

// TestConfigurationsOfThePages: the production daemons take every key that the guides show. Here they end because there is
// no enclave; a mistake in the configuration ends them before.
func TestConfigurationsOfThePages(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	all, recovery := daemonConfigurations(t), configurations(t, "deploy/README.md")
	if code, out := started(t, "clavigerd", strings.Replace(all["clavigerd"], recovery[0], recovery[1], 1)); !pastConfiguration.MatchString(out) {
		t.Errorf("for a rehearsal clavigerd ends with exit code %d:\n%s", code, out)
	}
	for daemon, text := range all {
		if code, out := started(t, daemon, text); !pastConfiguration.MatchString(out) {
			t.Errorf("%s ends with exit code %d:\n%s", daemon, code, out)
		}
		if code, out := started(t, daemon, text+"\nsome_key: 1\n"); code != 2 || !strings.Contains(out, "some_key") {
			t.Errorf("%s takes a key that there is not, exit code %d:\n%s", daemon, code, out)
		}
	}
}

// pastConfiguration matches the reasons for which a daemon ends here after it has read its configuration. The exit code does not tell: it
// is 2 whenever --check finds a fault, too, such as the missing cluster file.
var pastConfiguration = regexp.MustCompile(`^(claviger[\w-]*: |\{"error":")(not supported by this environment|this binary pins no cluster|.*address already in use)`)

// started runs a daemon with a configuration, and flags before it, until it ends.
func started(t *testing.T, daemon, text string, flags ...string) (code int, out string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "config.yaml")
	issued := httptest.NewTLSServer(nil) // any certificate does
	issued.Close()
	authority := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issued.Certificate().Raw})
	for name, content := range map[string][]byte{filepath.Base(file): []byte(text), "ca.pem": authority, "pccs.pem": authority} {
		if err := os.WriteFile(filepath.Join(filepath.Dir(file), name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	cmd := exec.CommandContext(t.Context(), binary(t, daemon), append(flags, file)...)
	said, _ := cmd.CombinedOutput()
	return cmd.ProcessState.ExitCode(), string(said)
}

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.*)$`)
	spoken  = regexp.MustCompile(`[^a-z0-9 _-]+`)
)

// anchor is the name that GitHub gives a heading.
func anchor(heading string) string {
	return strings.ReplaceAll(spoken.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

// TestLinksLeadSomewhere: every link from a page of the project to another has its file and its heading.
func TestLinksLeadSomewhere(t *testing.T) {
	t.Parallel()
	links := 0
	err := filepath.WalkDir("..", func(page string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && (d.Name() == "node_modules" || d.Name() == "mkosi.tools") {
			return filepath.SkipDir
		}
		if err != nil || filepath.Ext(page) != ".md" {
			return err
		}
		text, err := os.ReadFile(page)
		if err != nil {
			return err
		}
		for _, m := range link.FindAllStringSubmatch(string(text), -1) {
			file, place, _ := strings.Cut(m[1], "#")
			if strings.Contains(file, ":") {
				continue // another site
			}
			links++
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}
			if place == "" {
				if _, err := os.Stat(target); err != nil {
					t.Errorf("%s: %v", page, err)
				}
				continue
			}
			there, err := os.ReadFile(target)
			if err != nil {
				t.Errorf("%s: %v", page, err)
			} else if !hasHeading(string(there), place) {
				t.Errorf("%s: %s has no heading %q", page, target, place)
			}
		}
		return nil
	})
	if err != nil || links < 30 {
		t.Fatalf("%d links: %v", links, err)
	}
}

func hasHeading(page, place string) bool {
	for _, h := range heading.FindAllStringSubmatch(page, -1) {
		if anchor(h[1]) == place {
			return true
		}
	}
	return false
}

// cells are the first two cells of the rows of the tables in one section of a guide.
func cells(t testing.TB, page, section string) (rows [][2]string) {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join("..", "docs", page))
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(raw), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	for line := range strings.Lines(text) {
		if c := strings.Split(line, "|"); len(c) >= 4 && c[0] == "" {
			rows = append(rows, [2]string{c[1], c[2]})
		}
	}
	return rows
}

var quoted = regexp.MustCompile("`([a-z_]+)`")

// documentedMetrics are those in docs/reference/metrics.md, where `_x` has the subsystem of the name before it.
func documentedMetrics(t testing.TB) map[string]bool {
	t.Helper()
	names := map[string]bool{}
	for _, row := range cells(t, "reference/metrics.md", "Node metrics") {
		prefix := ""
		for _, m := range quoted.FindAllStringSubmatch(row[0], -1) {
			if words := strings.SplitN(m[1], "_", 3); words[0] == "claviger" {
				prefix = words[0] + "_" + words[1]
				names[m[1]] = true
			} else if prefix != "" {
				names[prefix+m[1]] = true
			}
		}
	}
	return names
}

var metricType = regexp.MustCompile(`(?m)^# TYPE (claviger_[a-z_]+) `)

// metricsAreDocumented compares what the nodes export with what the guide says: the same names, no more and no fewer.
func (w *world) metricsAreDocumented() {
	w.t.Helper()
	have := map[string]bool{}
	for slot := range w.nodes {
		res, err := http.Get("http://" + configured(w.t, filepath.Join(w.dir, slot+".yaml"), "admin: ") + "/metrics")
		if err != nil {
			w.t.Fatal(err)
		}
		raw, err := io.ReadAll(io.LimitReader(res.Body, 1<<20))
		res.Body.Close()
		if err != nil {
			w.t.Fatal(err)
		}
		for _, m := range metricType.FindAllSubmatch(raw, -1) {
			have[string(m[1])] = true
		}
	}
	documented := documentedMetrics(w.t)
	for name := range documented {
		if !have[name] {
			w.t.Errorf("docs/reference/metrics.md describes %s, which no node exports", name)
		}
	}
	for name := range have {
		if !documented[name] {
			w.t.Errorf("docs/reference/metrics.md does not describe %s", name)
		}
	}
	for name := range watchedMetrics(w.t) {
		// Function hosts are in the test of package fnd, and these nodes have no certificate and no join key.
		if !have[name] && !strings.HasPrefix(name, "claviger_fn_") && name != "claviger_certificate_left_seconds" && name != "claviger_node_moves_left" {
			w.t.Errorf("an alert or the dashboard asks for %s, which no node exports", name)
		}
	}
	if len(have) < 30 {
		w.t.Errorf("only %d metrics", len(have))
	}
}

// TestRefusalsAreDocumented: the guide has every code that a client may see, with its status.
func TestRefusalsAreDocumented(t *testing.T) {
	t.Parallel()
	documented := map[api.Code]string{}
	for _, row := range cells(t, "reference/http-api.md", "Error codes") {
		codes, statuses := quoted.FindAllStringSubmatch(row[0], -1), strings.Split(row[1], ",")
		if _, err := strconv.Atoi(strings.TrimSpace(statuses[0])); err != nil {
			continue // the heading
		}
		for i, c := range codes {
			documented[api.Code(c[1])] = strings.TrimSpace(statuses[min(i, len(statuses)-1)])
		}
	}
	codes := 0
	for _, code := range problemCodes(t) {
		if codes++; documented[code] != strconv.Itoa(code.Status()) {
			t.Errorf("docs/reference/http-api.md gives status %q to %s, which has %d", documented[code], code, code.Status())
		}
	}
	if codes < 10 || len(documented) != codes {
		t.Errorf("%d codes, of which %d are documented", codes, len(documented))
	}
}

// problemCodes are the constants of type Code in kds/api.
func problemCodes(t *testing.T) (codes []api.Code) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("..", "kds", "api", "problem.go"), nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	ast.Inspect(file, func(n ast.Node) bool {
		spec, ok := n.(*ast.ValueSpec)
		if !ok || len(spec.Values) != 1 {
			return true
		}
		if typ, ok := spec.Type.(*ast.Ident); ok && typ.Name == "Code" {
			text, err := strconv.Unquote(spec.Values[0].(*ast.BasicLit).Value)
			if err != nil {
				t.Fatal(err)
			}
			codes = append(codes, api.Code(text))
		}
		return true
	})
	return codes
}
