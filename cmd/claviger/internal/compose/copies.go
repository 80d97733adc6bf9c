package compose

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// Limits of all copies together.
const (
	maxCopiedBytes   = 2 << 30
	maxCopiedEntries = 200_000
)

// omittedName matches what no copy has, at any depth.
var omittedName = lazyregexp.New(`^(` + strings.Join([]string{
	`\.git|claviger-dev`,
	`\.envrc|.*\.env#?|\.env[._-].*`,
	`(docker-)?compose([._-].*)?\.ya?ml`, // those of other environments may have literal passwords
	`\.(aws|kube|netrc|npmrc|pypirc|pgpass|git-credentials)|.*\.(tfvars|tfstate(\.backup)?)`, // logins of other tools
	`.*(~|\.swp|\.bak|\.orig)`, // backups, which may be those of a secret's file
}, "|") + `)$`)

var errOutside = errors.New("it is outside the Compose file's folder, and a guest cannot mount files of its host; " +
	"use a named volume for data, or a relative path within the folder")

// copies lists the files of bind mounts and configs.
type copies struct {
	dir     string
	omit    fileSet
	trees   []*tree
	bytes   int64
	entries int
}

// tree is one copied file or folder. The names in it are relative to its source.
type tree struct {
	source      string // relative to copies.dir, and without symbolic links
	destination string // relative to container.CopiesDir
	entries     []entry
	omitted     []string
	where       string // in the Compose file
}

// pathInImage returns the place in the guest of one of regularFiles.
func (t *tree) pathInImage(file string) string {
	name, _ := filepath.Rel(t.source, file) // both are relative to one folder
	return filepath.ToSlash(filepath.Join(container.CopiesDir, t.destination, name))
}

type entry struct {
	name string
	mode fs.FileMode
	link string
}

// secretFiles returns the paths of the files that have variables or secrets, also of those that no running service uses.
func (p *Project) secretFiles() []string {
	paths := []string{p.localPath(".env")}
	for _, secret := range p.model.Secrets {
		if secret.File != "" {
			paths = append(paths, p.localPath(secret.File))
		}
	}
	for _, services := range []types.Services{p.model.Services, p.model.DisabledServices} {
		for _, config := range services {
			for _, file := range config.EnvFiles {
				paths = append(paths, p.localPath(file.Path))
			}
		}
	}
	return paths
}

// HasSecretsIn reports whether a file is .env, an env_file or the file of a secret.
func (p *Project) HasSecretsIn(file string) bool { return newFileSet(p.secretFiles()).contains(file) }

// omittedFiles returns the files that may have secrets or data, and those that a build writes.
func (p *Project) omittedFiles() fileSet {
	ownFiles := []string{p.lock.path, p.options.Cache, p.localPath("out"), p.localPath("out-dev")}
	for _, name := range slices.Concat(p.files, sortedKeys(p.dataFolders)) {
		ownFiles = append(ownFiles, p.localPath(name))
	}
	return newFileSet(slices.Concat(p.secretFiles(), p.options.Omit, ownFiles))
}

// fileSet compares files by identity, so that no link or other spelling gets around it.
type fileSet []fs.FileInfo

func newFileSet(paths []string) fileSet {
	var set fileSet
	for _, name := range paths {
		if info, err := os.Stat(name); err == nil {
			set = append(set, info)
		}
	}
	return set
}

func (s fileSet) contains(file string) bool {
	info, err := os.Stat(file)
	return err == nil && slices.ContainsFunc(s, func(member fs.FileInfo) bool { return os.SameFile(member, info) })
}

func (c *copies) isOmitted(file string) bool {
	return c.omit.contains(file) || omittedName.MatchString(filepath.Base(file))
}

// resolveSource follows the links in a source's own path, as long as the result is in the folder.
func (c *copies) resolveSource(source string) (string, error) {
	if strings.HasSuffix(source, "docker.sock") {
		return "", errors.New("a guest has no Docker daemon")
	}
	if isOutside(source) {
		return "", errOutside
	}
	resolved, err := filepath.EvalSymlinks(filepath.Join(c.dir, source))
	if errors.Is(err, fs.ErrNotExist) {
		return "", errors.New("it does not exist; create it, or use a named volume for data")
	}
	if err != nil {
		return "", err
	}
	relative, err := filepath.Rel(c.dir, resolved)
	if err != nil || !filepath.IsLocal(relative) {
		return "", errOutside
	}
	for name := relative; name != "."; name = filepath.Dir(name) {
		if c.isOmitted(filepath.Join(c.dir, name)) {
			return "", fmt.Errorf("%s may have secrets, data or the build's own output, and the host can read the image; "+
				"use secrets or env_file, or another path", name)
		}
	}
	return relative, nil
}

// add lists and checks the files of a source.
func (c *copies) add(source, destination string) (*tree, error) {
	source, err := c.resolveSource(source)
	if err != nil {
		return nil, err
	}
	t := &tree{source: source, destination: destination}
	if err := c.addEntry(t, "."); err != nil {
		return nil, err
	}
	isContent := func(e entry) bool {
		return !e.mode.IsDir() && !slices.Contains(placeholders, e.name)
	}
	if !slices.ContainsFunc(t.entries, isContent) {
		return nil, errors.New("the folder is empty; use a named volume for data")
	}
	c.trees = append(c.trees, t)
	return t, nil
}

func (c *copies) addEntry(t *tree, name string) error {
	file := filepath.Join(c.dir, t.source, name)
	if name != "." && c.isOmitted(file) {
		t.omitted = append(t.omitted, name)
		return nil
	}
	info, err := os.Lstat(file)
	if err != nil {
		return err
	}
	c.entries++
	c.bytes += info.Size()
	if c.entries > maxCopiedEntries || c.bytes > maxCopiedBytes {
		return fmt.Errorf("the copies have more than %d GiB or %d files; put them into a container image", maxCopiedBytes>>30, maxCopiedEntries)
	}
	if info.Mode().Type() == fs.ModeSymlink {
		return t.addLink(name, file)
	}
	t.entries = append(t.entries, entry{name: name, mode: info.Mode()})
	if info.Mode().IsRegular() {
		return nil
	}
	if !info.IsDir() {
		return fmt.Errorf("%s is a socket, a pipe or a device", file)
	}
	children, err := os.ReadDir(file)
	if err != nil {
		return err
	}
	for _, child := range children {
		if err := c.addEntry(t, filepath.Join(name, child.Name())); err != nil {
			return err
		}
	}
	return nil
}

// addLink keeps a link as a link. A cleaned target has ".." only at its start, so even a chain of links stays in the tree.
func (t *tree) addLink(name, file string) error {
	target, err := os.Readlink(file)
	if err != nil {
		return err
	}
	if filepath.IsAbs(target) || !filepath.IsLocal(filepath.Join(filepath.Dir(name), target)) {
		return fmt.Errorf("%s links to %s, outside the copy; replace the link with the file", name, target)
	}
	t.entries = append(t.entries, entry{name: name, mode: fs.ModeSymlink, link: filepath.Clean(target)})
	return nil
}

// Stage copies the files that Load has listed to container.CopiesDir below root, which stands for the guest's root directory.
func (p *Project) Stage(root string) error {
	folder, err := os.OpenRoot(p.dir) // a link that has appeared since Load cannot lead outside
	if err != nil {
		return err
	}
	defer folder.Close()
	for _, t := range p.copies.trees {
		destination := filepath.Join(root, container.CopiesDir, t.destination)
		if err := os.MkdirAll(filepath.Dir(destination), 0o755); err != nil {
			return err
		}
		for _, e := range t.entries {
			if err := e.copy(folder, filepath.Join(t.source, e.name), filepath.Join(destination, e.name)); err != nil {
				return fmt.Errorf("cannot copy %s into the image: %w", t.source, err)
			}
		}
	}
	return nil
}

// copy keeps as much of the mode as Git does, so that each checkout gives the same measurement.
func (e entry) copy(folder *os.Root, from, to string) error {
	mode := fs.FileMode(0o644)
	switch {
	case e.link != "":
		return os.Symlink(e.link, to)
	case e.mode.IsDir():
		return os.Mkdir(to, 0o755)
	case e.mode&0o100 != 0:
		mode = 0o755
	}
	source, err := folder.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	destination, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	_, err = io.Copy(destination, source)
	return errors.Join(err, destination.Close())
}
