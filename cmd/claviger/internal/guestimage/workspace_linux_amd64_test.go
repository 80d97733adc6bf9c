package guestimage

import (
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
)

func stageWorkingDirectory(t *testing.T) *workspace {
	t.Helper()
	f := &folder{s: &cli.Streams{Err: io.Discard}, development: true}
	must(t, f.load(t.Context(), nil))
	program, err := filepath.Abs("program")
	must(t, err)
	w, err := newWorkspace(f, map[string]string{ownProgram: program}, nil)
	must(t, err)
	t.Cleanup(w.remove)
	return w
}

func TestRecipeMatchesTheCheckout(t *testing.T) {
	checkout, err := filepath.Abs("../../../../deploy")
	must(t, err)
	enterFolder(t, tree{"image.conf": ""})
	w := stageWorkingDirectory(t)
	compare := func(name string, entry fs.DirEntry, err error) error {
		must(t, err)
		original, err := entry.Info()
		must(t, err)
		written, err := os.Lstat(filepath.Join(w.dir, recipeDir, name))
		must(t, err)
		const typeAndExecutable = fs.ModeType | 0o100
		if written.Mode()&typeAndExecutable != original.Mode()&typeAndExecutable {
			t.Errorf("%s has the mode %v, but %v in the checkout", name, written.Mode(), original.Mode())
		}
		return nil
	}
	for _, part := range []string{"image/build", "image/pack", "image/guest", "image/dev", "image/folder", "systemd/guest"} {
		must(t, fs.WalkDir(os.DirFS(checkout), part, compare))
	}
}

func TestImageIsReusedUntilAnInputChanges(t *testing.T) {
	write := func(name, text string) func() error {
		return func() error { return os.WriteFile(name, []byte(text), 0o644) }
	}
	for name, c := range map[string]struct {
		change func() error
		reused bool
	}{
		"comment":    {write("image.conf", "# nothing"), true},
		"other file": {write("README", "b"), true},
		"setting":    {write("image.conf", "packages = nginx"), false},
		"file":       {write("files/etc/a", "b"), false},
		"program":    {write("program", "b"), false},
		"image":      {write("out-dev/"+diskImage, "b"), false},
		"mode":       {func() error { return os.Chmod("files/etc/a", 0o755) }, false},
		"link":       {func() error { return os.Symlink("/dev/null", "files/etc/b") }, false},
	} {
		t.Run(name, func(t *testing.T) {
			enterFolder(t, tree{"image.conf": "", "files/etc/a": "a", "program": "a", "out-dev/" + diskImage: ""})
			before, err := stageWorkingDirectory(t).hashInputs()
			must(t, err)
			stamp, err := stampOf("out-dev", before)
			must(t, err)
			clitest.Write(t, "out-dev/"+stampFile, stamp)

			must(t, c.change())
			after, err := stageWorkingDirectory(t).hashInputs()
			must(t, err)
			if reused := isBuiltFrom("out-dev", after); reused != c.reused {
				t.Errorf("after the change, the image is reused = %v, want %v", reused, c.reused)
			}
		})
	}
}

func TestLinkOutOfFilesIsRefused(t *testing.T) {
	enterFolder(t, tree{"image.conf": "", "files/etc/a": ""})
	must(t, os.Symlink("../../image.conf", "files/etc/b"))
	expectOutput(t, "check", 2, "Replace the link with a copy")
}

func TestMissingProgramsAreNamedTogether(t *testing.T) {
	enterFolder(t, tree{"image.conf": ""})
	expectOutput(t, "up", 1, " mmdebstrap qemu-system-x86")
}
