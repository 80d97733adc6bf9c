package manual

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
	"github.com/claviger/claviger/integration/internal/texttest"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/internal/testing/harness"
	"github.com/claviger/claviger/internal/testing/markdowntest"
	"github.com/claviger/claviger/internal/testing/testtier"
)

func fromCheckout() (python, node string) {
	return harness.Checkout("clients/python"), harness.Checkout("clients/node")
}

// installPackages follows install.md with other sources and without a network. The virtual environment uses Debian's pip and pytest.
func (r *pageReader) installPackages(python, node string) {
	r.t.Helper()
	shelltest.NeedPrograms(r.t, debianPython, "node", "npm")
	_, section, _ := strings.Cut(repo.ReadFile(r.t, "docs/how-to/install.md"), "\n## Python and Node\n")
	script := texttest.ReplaceOnce(r.t, markdowntest.First(r.t, section, "text"),
		"python3 -m venv", debianPython+" -m venv --system-site-packages --without-pip",
		"pip install ../claviger/clients/python", "python3 -m pip install --no-index "+remedy.Word(python),
		"../claviger/clients/node", "--offline --no-audit "+remedy.Word(node))
	r.runUncounted("set -e\n" + script)
	r.variables += ". " + remedy.Word(filepath.Join(r.dir, ".venv/bin/activate")) + "\n"
	r.adapt = strings.NewReplacer(append(sourceFlag(r.t), "$ pytest", "$ python3 -m pytest")...)
}

// TestTutorialsWithReleasedPackages follows the parts of both tutorials that need no Go. The git URL leads to the last commit.
func TestTutorialsWithReleasedPackages(t *testing.T) {
	testtier.Long(t)
	t.Parallel()
	shelltest.NeedPrograms(t, "git", "npm", "python3")
	files := t.TempDir()
	shelltest.Run(t, files, "build="+remedy.Word(harness.Checkout("deploy/packages"))+`
		"$build" first && (umask 077 && TZ=Asia/Tokyo "$build" second) && diff -r first second`)
	wheels, err := filepath.Glob(files + "/first/claviger-*-py3-none-any.whl")
	if err != nil || len(wheels) != 1 {
		t.Fatalf("the wheels are %q: %v", wheels, err)
	}
	for name, python := range map[string]string{
		"wheel": wheels[0],
		"git":   "git+file://" + harness.Checkout() + "#subdirectory=clients/python",
	} {
		t.Run(name, func(t *testing.T) {
			r := newPageReader(t, readerEnvironment(harness.CommandDir(t, "claviger")))
			defer func() { t.Log("\n", &r.transcript) }()
			r.installPackages(python, files+"/first/claviger.tgz")
			r.values = map[string]string{}
			for page, end := range map[string]string{languagesTutorial: "## Exchange files with Go", "docs/tutorials/state.md": "## Continue in Go"} {
				text, _, _ := strings.Cut(r.adapt.Replace(repo.ReadFile(t, page)), end)
				if r.followText(text) == 0 {
					t.Fatalf("%s has no commands", page)
				}
				r.server.Stop(t)
			}
		})
	}
}
