//go:build unix

package compose

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/claviger/claviger/internal/testing/testtier"
)

// Approvers build from folders that others have sent them, and a repository's configuration can name programs.
func TestGitRunsNoProgramOfACheckout(t *testing.T) {
	testtier.Long(t)
	for name, configure := range map[string]func(f *folder, program string){
		"a file system monitor": func(f *folder, program string) {
			f.runGit(".", "config", "core.fsmonitor", program)
		},
		"a filter": func(f *folder, program string) {
			f.writeFile(".gitattributes", "*.py filter=a=b.c\n*.txt filter=other\n")
			f.runGit(".", "config", "filter.a=b.c.clean", program)
			f.runGit(".", "config", "filter.other.process", program)
			for _, file := range []string{"app/main.py", "app/notes.txt"} { // so that Git compares their content
				must(t, os.Chtimes(f.pathOf(file), time.Time{}, time.Unix(1, 0)))
			}
		},
		"the remote of a partial clone": func(f *folder, program string) {
			f.writeFile("app/new.py", "text") // so that Git needs the file .gitignore
			f.runGit(".", "update-index", "--add", "--cacheinfo", "100644,"+missingObject+",app/.gitignore")
			f.runGit(".", "update-index", "--skip-worktree", "app/.gitignore")
			f.runGit(".", "config", "remote.origin.url", f.pathOf("."))
			f.runGit(".", "config", "remote.origin.promisor", "true")
			f.runGit(".", "config", "remote.origin.uploadpack", program)
		},
	} {
		f := newFolder(t, webWith("volumes: [./app:/app]"))
		f.options.Development = true
		f.writeFile("app/main.py", "text")
		f.writeFile("app/notes.txt", "text")
		f.runGit(".", "init", "--object-format=sha1")
		f.runGit(".", "add", "app")
		marker := filepath.Join(t.TempDir(), "marker")
		configure(f, "touch "+marker+"; false")
		f.loadProject()
		if _, err := os.Stat(marker); err == nil {
			t.Errorf("Git has run the program of %s", name)
		}
	}
}

const missingObject = "1111111111111111111111111111111111111111"

// A clone can bring a folder that looks like a bare repository, with a configuration of its own.
func TestMountedFolderIsNoRepository(t *testing.T) {
	testtier.Long(t)
	f := newCheckout(t, "volumes: [./app:/app:ro]")
	f.runGit("app", "init", "--bare")
	f.runGit(".", "config", "--file", "app/config", "core.bare", "false")
	f.runGit(".", "config", "--file", "app/config", "core.worktree", ".")
	wantText(t, f.loadExpectingRefusal(), "it cannot be checked")
}

// Git sets these variables for its hooks. With GIT_DIR, it takes the folder in which it runs for the top of the checkout.
func TestIgnoredFilesAreFoundInAGitHook(t *testing.T) {
	testtier.Long(t)
	f := newCheckout(t, "volumes: [./app:/app:ro]")
	t.Setenv("GIT_DIR", f.pathOf(".git"))
	t.Setenv("GIT_INDEX_FILE", f.pathOf(".git/index"))
	wantText(t, f.loadExpectingRefusal(), "has app/local.py, which Git ignores")
}
