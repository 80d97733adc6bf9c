package manual

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

// The tests of pages differ in some ways from a person who follows them. Each difference can hide a fault, so list any new one here.
//
// TestManual, TestClusterTutorial and the other tests with a pageReader run side by side, so they change the ports:
//
//   - They replace the ports that a page names, in commands, files and output (newPageReader, TestClusterTutorial).
//   - They append flags with free ports to 'dev', 'fn init', 'app call' and 'sim init', and set CLAVIGER_LISTEN (userShell.newCommand).
//     So they do not notice if the defaults of two commands disagree, or if a command treats a default port in another way.
//   - TestReadme also gives 'api' a free port, after it has compared the README's address with the default in the help.
//
// TestTutorialsAsWritten does neither. These differences remain in all of them:
//
//   - No command has a terminal or any input, so none can ask a question.
//   - The commands are installed in a temporary folder. python3 is Debian's, which has the packages that the pages require.
//   - The packages for Python and Node are installed as installPackages says.
//   - The environment is the test's, with its home folder and Go's settings and caches, but without Claviger's variables.
//   - If GOFLAGS has -trimpath, 'init app' and 'init seal' get --source, as install.md tells the reader of a release binary.
//   - Each command of a console block has a shell of its own. Variables and the folder carry over, also to what the page calls another terminal.
//   - The cluster tutorial runs in one shell that stops at the first failure.
//   - The next command starts as soon as a server has printed what the page shows, which may take up to two minutes.
//   - Steps in prose are not read, except those in the notation of pageReader. The test copies shop.py, and kills the servers at the end.
//
// followRefusalsGuide causes each refusal itself. It gives 'here' the flags of a simulated machine, and 'cluster apply' --yes.
// Tests that run the sh blocks of other pages with shelltest.Run make their changes in their own bodies.

// installedVariable names the folder of the installed commands. It is set only for the test's processes inside a namespace.
const installedVariable = "CLAVIGER_TEST_TUTORIAL_COMMANDS"

var tutorials = map[string]func(*pageReader){
	"sealing":              followSealing,
	"sealing-any-language": followSealingInAnyLanguage,
	"state":                followState,
	"first-key":            followFirstKey,
	"existing-service":     followExistingService,
	"first-app":            followFirstApp,
	"first-function":       followFirstFunction,
	"move-function":        followMoveFunction,
	"cluster": func(r *pageReader) {
		runClusterTutorial(r.t, r.env, markdowntest.Script(repo.ReadFile(r.t, clusterTutorial)))
	},
}

// TestTutorialsAsWritten runs each tutorial with its own ports and the commands' defaults. It starts itself again for each, in a
// network namespace that has only loopback, so it uses no port of the machine.
func TestTutorialsAsWritten(t *testing.T) {
	testtier.Release(t)
	pages, err := filepath.Glob("../../docs/tutorials/*.md")
	if err != nil || len(pages) != len(tutorials) {
		t.Fatalf("the test knows %d tutorials, but the manual has %q: %v", len(tutorials), pages, err)
	}
	if bin := os.Getenv(installedVariable); bin != "" {
		for name, follow := range tutorials {
			t.Run(name, func(t *testing.T) { followAsWritten(t, bin, follow) })
		}
		return
	}

	needVaultClients(t, "unshare")
	if out, err := inNetworkNamespace(t, "true").CombinedOutput(); err != nil {
		t.Skipf("SKIPPED: this system does not let a process have a network namespace: %v: %s", err, out)
	}
	bin := installCommands(t)
	if err := os.Symlink(debianPython, filepath.Join(bin, "python3")); err != nil {
		t.Fatal(err)
	}
	for name := range tutorials {
		t.Run(name, func(t *testing.T) {
			child := inNetworkNamespace(t, os.Args[0], "-test.v", "-test.timeout=10m", "-test.run=^"+t.Name()+"$")
			child.Env = append(os.Environ(), installedVariable+"="+bin)
			out, err := child.CombinedOutput()
			if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
				t.Fatalf("the tutorial did not pass in its network namespace: %v\n%s", err, out)
			}
		})
	}
}

func followAsWritten(t *testing.T, bin string, follow func(*pageReader)) {
	r := &pageReader{
		userShell: &userShell{t: t, dir: t.TempDir(), env: readerEnvironment(bin)},
		adapt:     strings.NewReplacer(sourceFlag(t)...),
	}
	defer func() { t.Log("\n", &r.transcript) }()
	follow(r)
}

func inNetworkNamespace(t *testing.T, command ...string) *exec.Cmd {
	const script = `PATH=$PATH:/usr/sbin ip link set lo up && exec "$@"`
	args := append([]string{"--map-root-user", "--net", "sh", "-c", script, "sh"}, command...)
	return exec.CommandContext(t.Context(), "unshare", args...)
}
