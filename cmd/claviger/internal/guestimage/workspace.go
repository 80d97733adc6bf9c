package guestimage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/deploy"
)

// Directories in the user's cache.
const (
	layoutCache    = "images" // an OCI layout with the container images
	workspaceCache = "builds" // not in /tmp, where scripts may not be executable
)

// Directories of a workspace.
const (
	recipeDir   = "deploy"
	programsDir = "bin"
	stagedDir   = "guest"
)

// buildVariables are the environment variables that deploy/image/build reads, and that sudo would drop.
var buildVariables = []string{"CLAVIGER_IMAGE_TOOLS", "DEBIAN_SNAPSHOT", "DEBIAN_SNAPSHOT_URL", "http_proxy"}

func cachePath(name string) (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("cannot find the cache directory: %w", err)
	}
	return filepath.Abs(filepath.Join(cache, "claviger", name))
}

// workspace is a temporary directory with the inputs of a build: the recipe, links to the programs, and the translated folder.
type workspace struct {
	dir    string
	folder *folder
}

// newWorkspace stages a folder whose images have been pulled. programs has the path of each binary by its name, and configuration
// has the content of further files by their path in the guest. The caller must call remove.
func newWorkspace(f *folder, programs map[string]string, configuration map[string][]byte) (*workspace, error) {
	parent, err := cachePath(workspaceCache)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(parent, 0o700); err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, "")
	if err != nil {
		return nil, err
	}
	w := &workspace{dir: dir, folder: f}
	if err := errors.Join(w.writeRecipe(), w.linkPrograms(programs), w.stageFolder(configuration)); err != nil {
		w.remove()
		return nil, err
	}
	return w, nil
}

func (w *workspace) remove() {
	if err := os.RemoveAll(w.dir); err != nil {
		w.folder.warn(err.Error())
	}
}

func (w *workspace) writeRecipe() error {
	recipe := deploy.GuestRecipe()
	return fs.WalkDir(recipe, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(recipe, name)
		if err != nil {
			return err
		}
		return w.writeFile(filepath.Join(recipeDir, name), content)
	})
}

// writeFile creates a file of the workspace with its directories. A script becomes executable.
func (w *workspace) writeFile(name string, content []byte) error {
	file := filepath.Join(w.dir, name)
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	if bytes.HasPrefix(content, []byte("#!")) {
		return os.WriteFile(file, content, 0o755)
	}
	return os.WriteFile(file, content, 0o644)
}

func (w *workspace) linkPrograms(programs map[string]string) error {
	if err := os.Mkdir(filepath.Join(w.dir, programsDir), 0o755); err != nil {
		return err
	}
	for name, file := range programs {
		if err := os.Symlink(file, w.program(name)); err != nil {
			return err
		}
	}
	return nil
}

func (w *workspace) program(name string) string { return filepath.Join(w.dir, programsDir, name) }
func (w *workspace) script(name string) string  { return filepath.Join(w.dir, recipeDir, "image", name) }

// stageFolder writes the image.conf and files/ that deploy/image/build reads.
func (w *workspace) stageFolder(configuration map[string][]byte) error {
	f := w.folder
	tree := filepath.Join(w.dir, stagedDir, filesDir)
	if err := os.MkdirAll(tree, 0o755); err != nil {
		return err
	}
	conf := f.settings.String()
	if f.project != nil {
		conf += settings{"packages": {f.application().Packages()}}.String()
		if err := f.project.Stage(tree); err != nil {
			return err
		}
		if err := f.application().WriteFiles(tree, f.development); err != nil {
			return err
		}
	}
	for name, content := range configuration {
		if err := w.writeFile(filepath.Join(stagedDir, filesDir, name), content); err != nil {
			return err
		}
	}
	if err := f.copyFiles(tree); err != nil {
		return err
	}
	return w.writeFile(filepath.Join(stagedDir, settingsFile), []byte(conf))
}

// buildImage runs deploy/image/build as root, with further options.
func (w *workspace) buildImage(ctx context.Context, options ...string) error {
	s := w.folder.s
	out, err := createOutput(w.folder.out)
	if err != nil {
		return err
	}
	layout, err := cachePath(layoutCache)
	if err != nil {
		return err
	}
	args := []string{w.script("build"), "./" + stagedDir, "--build-only", "--programs", programsDir, "--out", out}
	if w.folder.project != nil {
		args = append(args, "--layout", layout)
	}
	if date := w.folder.fileDate(); !date.IsZero() {
		args = append(args, "--date", fmt.Sprint(date.Unix()))
	}
	for _, digest := range w.folder.application().Images() {
		args = append(args, "--container", digest)
	}

	cmd := newProcess(ctx, s, asRoot(s, append(args, options...))...)
	cmd.Dir = w.dir
	cmd.Stdout = &noticeWriter{s: s}
	cmd.Stderr = cmd.Stdout
	began := time.Now()
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("no image was built: %w", err)
	}
	s.Notice(fmt.Sprintf("Built the image in %v.", time.Since(began).Round(time.Second)))
	return nil
}

// createOutput creates the directory for an image, so that it belongs to the user and git ignores it. It returns the absolute path.
func createOutput(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err != nil || exists(dir) {
		return dir, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	return dir, os.WriteFile(filepath.Join(dir, ".gitignore"), []byte("*\n"), 0o644)
}

// asRoot returns a command line that runs args as root.
func asRoot(s *cli.Streams, args []string) []string {
	if os.Geteuid() == 0 {
		return args
	}
	s.Notice("Building an image needs root, so this step runs with sudo.")
	sudo := []string{"sudo"}
	for _, name := range buildVariables {
		if s.Getenv(name) != "" {
			sudo = append(sudo, "--preserve-env="+name)
		}
	}
	return append(sudo, args...)
}

// newProcess prepares a program that gets time to clean up when ctx ends.
func newProcess(ctx context.Context, s *cli.Streams, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = append([]string{}, s.Env...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 30 * time.Second
	return cmd
}

// noticeWriter prints each line of the build script as a notice, so that standard output has only the command's result.
type noticeWriter struct {
	s       *cli.Streams
	pending string
}

func (n *noticeWriter) Write(b []byte) (int, error) {
	n.pending += string(b)
	for {
		line, rest, complete := strings.Cut(n.pending, "\n")
		if !complete {
			return len(b), nil
		}
		n.s.Notice(strings.TrimPrefix(line, "deploy/image/build: "))
		n.pending = rest
	}
}
