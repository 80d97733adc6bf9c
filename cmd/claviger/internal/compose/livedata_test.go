package compose

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/testtier"
)

const databaseFile = "SQLite format 3\x00customer rows"

func TestProductionRefusesLiveData(t *testing.T) {
	for _, mount := range []string{"./data:/app/data", "./data/app.db:/app.db", "{type: bind, source: data, target: /data}", ".:/app"} {
		f := newFolder(t, webWith("volumes:\n      - "+mount))
		f.writeFile("data/app.db", databaseFile)
		wantText(t, f.loadExpectingRefusal(), "data/app.db is a binary file", "named volume", "x-claviger.public")
		f.options.Development = true
		f.loadProject()
		wantText(t, f.messages, "a production build refuses this")
	}
}

func TestDeclaredFilesAndTextAreCopied(t *testing.T) {
	for keys, content := range map[string]string{
		"volumes: [./data:/data:ro]":                              databaseFile,
		"volumes: [./data:/data]\nx-claviger: {public: [./data]}": databaseFile,
		"volumes: [./data:/data]":                                 strings.Repeat("€", binaryProbeSize),
	} {
		f := newFolder(t, webWith(keys))
		f.writeFile("data/file", content)
		wantEqual(t, len(f.loadProject().Manifest().Services[0].Copies), 1)
	}
}

func (f *folder) runGit(dir string, args ...string) {
	f.t.Helper()
	git := exec.Command("git", args...)
	git.Dir = f.pathOf(dir)
	if out, err := git.CombinedOutput(); err != nil {
		f.t.Fatalf("git %v: %v\n%s", args, err, out)
	}
}

// In a Git repository, a writable mount is copied into the image only if all its files are tracked and unchanged.
func TestGitTellsDataFromSource(t *testing.T) {
	testtier.Long(t)
	f := newFolder(t, webWith("volumes: [./site:/site]"))
	f.writeFile("site/lögo [1].png", "\x89PNG\x00")
	f.writeFile("site/users.json", "[]")
	f.writeFile(".gitignore", "*.csv")
	f.runGit(".", "init")
	f.runGit(".", "add", ".")
	f.loadProject()

	f.writeFile("site/orders.csv", "two chairs")
	wantText(t, f.loadExpectingRefusal(), "Git does not track site/orders.csv")
	f.runGit("site", "init") // as a wiki does with its data
	f.runGit("site", "add", ".")
	wantText(t, f.loadExpectingRefusal(), "Git does not track site/orders.csv")
	must(t, os.Remove(f.pathOf("site/orders.csv")))

	f.writeFile("site/users.json", `["ada"]`)
	wantText(t, f.loadExpectingRefusal(), "site/users.json differs from its version in Git")

	// Developers use these flags to hide a tracked database from 'git status'.
	for _, flag := range []string{"assume-unchanged", "skip-worktree"} {
		f.runGit(".", "update-index", "--"+flag, "site/users.json")
		wantText(t, f.loadExpectingRefusal(), "Git does not track site/users.json")
		f.runGit(".", "update-index", "--no-"+flag, "site/users.json")
	}

	t.Setenv("PATH", "")
	wantText(t, f.loadExpectingRefusal(), "it cannot be checked", "git ls-files")
}
