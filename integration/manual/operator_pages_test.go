package manual

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/testcluster"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

const clusterTutorial = "docs/tutorials/cluster.md"

// TestClusterTutorial runs the cluster tutorial with free ports in place of its own.
func TestClusterTutorial(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	script := withFreeNodePorts(t, markdowntest.Script(repo.ReadFile(t, clusterTutorial)))
	runClusterTutorial(t, readerEnvironment(commandsOfThePages(t)), script)
}

// withFreeNodePorts replaces the nodes' ports in commands of the cluster tutorial.
func withFreeNodePorts(t *testing.T, script string) string {
	t.Helper()
	base := testcluster.ReservePorts(t)
	spare := testcluster.ReservePorts(t)
	return regexp.MustCompile(`\b7[12]0[1-4]\b`).ReplaceAllStringFunc(script, func(text string) string {
		port, _ := strconv.Atoi(text)
		if port%10 == 4 { // a reservation has ports for three nodes, so the fourth uses the spare one
			return strconv.Itoa(spare + port - 7103)
		}
		return strconv.Itoa(base + port - 7100)
	})
}

// The tutorial's sed command must work on the cluster.yaml that has the tutorial's own ports. One of them is the default port, a case that
// TestClusterTutorial misses because it uses free ports. This test opens no port.
func TestClusterTutorialEditsItsOwnAddresses(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	script := markdowntest.Script(repo.ReadFile(t, clusterTutorial))
	u := &userShell{t: t, dir: t.TempDir(), env: readerEnvironment(commandsOfThePages(t))}
	u.runCommand("claviger cluster operator-key --out alice.key --share-key alice-share.key >alice.txt")
	constraint := strings.ReplaceAll("TD:x RTMR0:x RTMR1:x RTMR2:x", "x", strings.Repeat("ab", 48))
	u.runCommand("claviger cluster init lab --constraint '" + constraint + "' --operator alice.txt " + regexp.MustCompile(`--node .*`).FindString(script))
	u.runCommand(regexp.MustCompile(`(?m)^sed .*`).FindString(script))
	u.runCommand("cat lab/cluster.yaml", ` a: 127.0.0.1:7104$`, ` b: 127.0.0.1:7102$`, ` c: 127.0.0.1:7103$`)
}

// runClusterTutorial runs the tutorial's commands in an empty folder, and expects the output that the page shows, in its order.
func runClusterTutorial(t *testing.T, env []string, script string) {
	page := repo.ReadFile(t, clusterTutorial)
	out := shelltest.RunWithEnv(t, env, t.TempDir(), "exec 3>&1 >transcript 2>&1\ntrap 'cat transcript >&3' EXIT\n"+script)
	t.Log(out)

	keys := regexp.MustCompile(`(?m)^key +[0-9a-f]{64}$`).FindAllString(out, -1)
	if len(keys) != 3 || keys[0] != keys[1] || keys[0] != keys[2] {
		t.Errorf("got %q, want the same key three times", keys)
	}
	shown := markdowntest.Code(page, "text")
	if len(shown) == 0 {
		t.Fatal("the page shows no output")
	}
	elided := regexp.MustCompile(`[0-9a-f]*…`)
	for _, block := range shown {
		for line := range strings.SplitSeq(strings.TrimSuffix(block, "\n"), "\n") {
			at := regexp.MustCompile("(?m)^" + elided.ReplaceAllString(regexp.QuoteMeta(line), ".*") + "$").FindStringIndex(out)
			if at == nil {
				t.Errorf("the commands do not print %q at that point", line)
				continue
			}
			out = out[at[1]:]
		}
	}
}

// TestTroubleshootingQuotesTheSource checks that each message in the first column of the page occurs in the product's code, outside comments.
func TestTroubleshootingQuotesTheSource(t *testing.T) {
	t.Parallel()
	var source strings.Builder
	for _, dir := range []string{"attest", "cmd", "enclave", "internal", "kds", "policy", "raftstore"} {
		err := filepath.WalkDir(harness.Checkout(dir), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
				return err
			}
			text, err := os.ReadFile(path)
			for line := range strings.Lines(string(text)) {
				code, _, _ := strings.Cut(line, "// ")
				source.WriteString(code)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	messages := 0
	for _, cell := range regexp.MustCompile(`(?m)^\|[^|]*`).FindAllString(repo.ReadFile(t, "docs/how-to/troubleshooting.md"), -1) {
		parts := strings.Split(cell, "`")
		for i := 1; i < len(parts); i += 2 {
			messages++
			if !strings.Contains(source.String(), parts[i]) {
				t.Errorf("the page quotes %q, which is not in the source", parts[i])
			}
		}
	}
	if messages < 50 {
		t.Errorf("found %d messages on the page, want at least 50", messages)
	}
}
