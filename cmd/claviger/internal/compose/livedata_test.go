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
		f.write("data/app.db", databaseFile)
		wantText(t, f.refusal(), "data/app.db is a binary file", "named volume", "x-claviger.public")
		f.options.Development = true
		f.load()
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
		f.write("data/file", content)
		wantEqual(t, len(f.load().Manifest().Services[0].Copies), 1)
	}
}

func (f *folder) runGit(dir string, args ...string) {
	f.t.Helper()
	git := exec.Command("git", args...)
	git.Dir = f.path(dir)
	if out, err := git.CombinedOutput(); err != nil {
		f.t.Fatalf("git %v: %v\n%s", args, err, out)
	}
}

// In a Git repository, a writable mount is copied into the image only if all its files are tracked and unchanged.
func TestGitTellsDataFromSource(t *testing.T) {
	testtier.Long(t)
	f := newFolder(t, webWith("volumes: [./site:/site]"))
	f.write("site/lögo [1].png", "\x89PNG\x00")
	f.write("site/users.json", "[]")
	f.write(".gitignore", "*.csv")
	f.runGit(".", "init")
	f.runGit(".", "add", ".")
	f.load()

	f.write("site/orders.csv", "two chairs")
	wantText(t, f.refusal(), "Git does not track site/orders.csv")
	f.runGit("site", "init") // as a wiki does with its data
	f.runGit("site", "add", ".")
	wantText(t, f.refusal(), "Git does not track site/orders.csv")
	must(t, os.Remove(f.path("site/orders.csv")))

	f.write("site/users.json", `["ada"]`)
	wantText(t, f.refusal(), "site/users.json differs from its version in Git")

	// Developers use these flags to hide a tracked database from 'git status'.
	for _, flag := range []string{"assume-unchanged", "skip-worktree"} {
		f.runGit(".", "update-index", "--"+flag, "site/users.json")
		wantText(t, f.refusal(), "Git does not track site/users.json")
		f.runGit(".", "update-index", "--no-"+flag, "site/users.json")
	}

	t.Setenv("PATH", "")
	wantText(t, f.refusal(), "it cannot be checked", "git ls-files")
}
