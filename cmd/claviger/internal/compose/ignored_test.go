package compose

import (
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// newCheckout returns a repository whose folder app has a tracked file, an untracked one, and two that Git ignores.
func newCheckout(t *testing.T, keys string) *folder {
	f := newFolder(t, webWith(keys))
	f.writeFile(".gitignore", "local.py\ndumps/\n")
	for _, name := range []string{"main.py", "new.py", "local.py", "dumps/monday/users.csv"} {
		f.writeFile("app/"+name, "text")
	}
	f.runGit(".", "init")
	f.runGit(".", "add", "app/main.py")
	return f
}

func TestProductionRefusesIgnoredFiles(t *testing.T) {
	for keys, names := range map[string][]string{
		"volumes: [./app:/app:ro]":                             {"app/local.py", "app/dumps"},
		"volumes: ['.:/app:ro']":                               {"app/local.py", "app/dumps"},
		"volumes: [./app/local.py:/local.py:ro]":               {"app/local.py"},
		"volumes: [./app/dumps/monday:/dumps:ro]":              {"app/dumps/monday"},
		"configs: [c]\nconfigs: {c: {file: ./app/local.py}}\n": {"app/local.py"},
	} {
		f := newCheckout(t, keys)
		refusal := f.loadExpectingRefusal()
		wantEqual(t, strings.Count(refusal, "which Git ignores"), len(names))
		for _, name := range names {
			wantText(t, refusal, fmt.Sprintf("add %q to x-claviger.public", name))
		}
		f.options.Development = true
		f.loadProject()
		wantText(t, f.messages, "a production build refuses this")
	}
}

func TestDeclaredOrTrackedFilesAreCopiedAlthoughIgnored(t *testing.T) {
	testtier.Long(t)
	const mount = "volumes: [./app:/app:ro]\nx-claviger: {public: [%s]}"
	for _, public := range []string{"./app", "app/", "app/local.py, ./app/dumps"} {
		newCheckout(t, fmt.Sprintf(mount, public)).loadProject()
	}
	f := newCheckout(t, fmt.Sprintf(mount, "app/dumps, app/local"))
	wantText(t, f.loadExpectingRefusal(), "has app/local.py, which Git ignores")
	f.runGit(".", "add", "--force", "app/local.py")
	f.loadProject()

	t.Setenv("PATH", "")
	wantText(t, f.loadExpectingRefusal(), "it cannot be checked", "git ls-files")
}

func TestIgnoredFilesOfNestedRepositories(t *testing.T) {
	testtier.Long(t)
	f := newCheckout(t, "volumes: [./app:/app:ro]")
	f.writeFile("app/library/.gitignore", "token")
	f.writeFile("app/library/token", "text")
	f.runGit("app/library", "init")
	f.runGit("app/dumps", "init") // the outer repository ignores all of this one
	wantText(t, f.loadExpectingRefusal(), "has app/library/token, which", "has app/dumps, which")
}
