package manual

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
	"github.com/claviger/claviger/kds/api"
)

// TestTour runs the daemons as 'claviger sim init' configures them, and uses keys and functions while a node fails.
func TestTour(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	checkTour(t, shelltest.Run(t, t.TempDir(), fmt.Sprintf("port=%d\n", testcluster.ReservePorts(t))+repo.ReadFile(t, "integration/manual/testdata/tour.sh")))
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
	script := markdowntest.Script(repo.ReadFile(t, "docs/reference/guest.md"))
	script = "claviger dev --functions " + harness.Address(t) + " 2>&1 >dev.log &\nuntil [ -e claviger-dev/cluster.json ]; do sleep 0.1; done\n" + script + "kill %1\nwait\n"
	out := shelltest.Run(t, t.TempDir(), script)
	for _, want := range []string{"formatted", "its key opens it", "RTMR2", "refused: another image", "/db.key"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output of the page's commands lacks %q:\n%s", want, out)
		}
	}
}

// TestPublicPage follows examples/public-key/README.md, which verifies a public key from a node's plain HTTP API with standard tools. Then
// it modifies the response, and checks that the same commands refuse it.
func TestPublicPage(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	for _, tool := range []string{"curl", "jq", "xxd", "openssl"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(tool + " is not installed")
		}
	}
	public := harness.Address(t)
	page := texttest.ReplaceOnce(t, markdowntest.Script(repo.ReadFile(t, "examples/public-key/README.md")), "url=http://127.0.0.1:7443\n", "url=http://"+public+"\n")
	out := shelltest.Run(t, t.TempDir(), "claviger dev --functions "+harness.Address(t)+" --public "+public+" >dev.log 2>&1 &\n"+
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
			t.Errorf("want %q exactly once in the output:\n%s", want, out)
		}
	}
}

// TestTradesPage runs examples/trades/README.md. It compiles SQLite, which takes a minute. The app's own tests are in its module.
func TestTradesPage(t *testing.T) {
	testtier.Release(t)
	t.Parallel()
	base, dir := testcluster.ReservePorts(t), t.TempDir()
	checkout := harness.Checkout()
	if err := os.Symlink(checkout, filepath.Join(dir, "claviger")); err != nil {
		t.Fatal(err)
	}
	listen := fmt.Sprintf("127.0.0.1:%d", base+302)
	page := texttest.ReplaceOnce(t, markdowntest.Script(repo.ReadFile(t, "examples/trades/README.md")),
		"bin/trades &\n", "CLAVIGER_LISTEN="+listen+" bin/trades & app=$!\nuntil curl -fs http://"+listen+"/enclave/readyz; do kill -0 $app; sleep 0.1; done\n",
		"claviger app call ", "claviger app call --url http://"+listen+" ",
	)
	out := shelltest.Run(t, dir, fmt.Sprintf(`mkdir first; cd first
claviger dev --functions 127.0.0.1:%d >dev.log & dev=$!
until grep -q 'Interrupt to stop' dev.log; do kill -0 $dev; sleep 0.1; done
%s
kill $app $dev`, base+301, page))
	if want := "\n" + `[{"instrument":"WHEAT-MAR","quantity":-500}]` + "\n"; !strings.Contains(out, want) {
		t.Errorf("the page promises %q:\n%s", want, out)
	}
}

var (
	link              = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading           = regexp.MustCompile(`(?m)^#+ (.*)$`)
	droppedFromAnchor = regexp.MustCompile(`[^a-z0-9 _-]+`)
)

// anchorOf returns the URL fragment that GitHub gives a heading.
func anchorOf(heading string) string {
	return strings.ReplaceAll(droppedFromAnchor.ReplaceAllString(strings.ToLower(heading), ""), " ", "-")
}

// Every relative link in the repository's Markdown files leads to an existing file and heading.
func TestLinksLeadSomewhere(t *testing.T) {
	t.Parallel()
	links := 0
	err := filepath.WalkDir("../..", func(page string, d fs.DirEntry, err error) error {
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
					t.Errorf("%s has a broken link: %v", page, err)
				}
				continue
			}
			there, err := os.ReadFile(target)
			if err != nil {
				t.Errorf("%s has a broken link: %v", page, err)
			} else if !hasHeading(string(there), place) {
				t.Errorf("%s: %s has no heading %q", page, target, place)
			}
		}
		return nil
	})
	if err != nil || links < 30 {
		t.Fatalf("found %d links (error: %v), want at least 30", links, err)
	}
}

func hasHeading(page, place string) bool {
	for _, h := range heading.FindAllStringSubmatch(page, -1) {
		if anchorOf(h[1]) == place {
			return true
		}
	}
	return false
}

// The HTTP API reference lists exactly the error codes of kds/api, each with its HTTP status.
func TestRefusalsAreDocumented(t *testing.T) {
	t.Parallel()
	documented := map[api.Code]string{}
	for _, row := range repo.TableRows(t, "reference/http-api.md", "Error codes") {
		codes, statuses := repo.QuotedName.FindAllStringSubmatch(row[0], -1), strings.Split(row[1], ",")
		if _, err := strconv.Atoi(strings.TrimSpace(statuses[0])); err != nil {
			continue // the heading
		}
		for i, c := range codes {
			documented[api.Code(c[1])] = strings.TrimSpace(statuses[min(i, len(statuses)-1)])
		}
	}
	codes := 0
	for _, code := range problemCodes(t) {
		codes++
		if documented[code] != strconv.Itoa(code.Status()) {
			t.Errorf("docs/reference/http-api.md gives status %q to %s, which has %d", documented[code], code, code.Status())
		}
	}
	if codes < 10 || len(documented) != codes {
		t.Errorf("kds/api has %d error codes and the page has %d, want equal numbers of at least 10", codes, len(documented))
	}
}

// problemCodes returns the constants of type Code in kds/api.
func problemCodes(t *testing.T) (codes []api.Code) {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), harness.Checkout("kds", "api", "problem.go"), nil, 0)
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
