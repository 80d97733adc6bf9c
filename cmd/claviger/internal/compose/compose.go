// Package compose translates a Compose file into the manifest of a guest's containers. See DESIGN.md.
//
//	project, err := compose.Load(ctx, file, options) // checks the file, without a registry
//	err = project.Lock(ctx, false)                   // records the digests of new images in compose.lock
//	err = project.Pull(ctx)                          // completes project.Manifest()
//	err = project.Stage(root)                        // copies the bind mounts
//
// The host can read everything that these steps produce. Only DevelopmentSecrets returns the values of secrets.
package compose

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
)

// fileNames are in Docker's order of preference.
var fileNames = []string{"compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"}

// overrideNames are the files that Docker merges into a Compose file without being asked.
var overrideNames = []string{"compose.override.yaml", "compose.override.yml", "docker-compose.override.yml", "docker-compose.override.yaml"}

// Find returns the Compose file of a directory.
func Find(dir string) (file string, found bool) {
	for _, name := range fileNames {
		file := filepath.Join(dir, name)
		if _, err := os.Lstat(file); err == nil {
			return file, true
		}
	}
	return "", false
}

// Options are the settings of Load. The functions may be nil.
type Options struct {
	// Development turns the refusals of literal passwords and private keys into warnings.
	Development bool
	// Getenv reads the user's environment, which takes precedence over .env.
	Getenv func(name string) string
	// Warn receives each warning once, and Progress each step that can take long.
	Warn, Progress func(message string)
	// Cache is the directory for pulled images.
	Cache string
	// Omit has more paths to leave out of copied folders, such as the output directory.
	Omit []string
}

// Project is a Compose file that a guest can run.
type Project struct {
	options   Options
	dir       string // the Compose file's directory: absolute, and without symbolic links
	report    *report
	variables *variables
	lock      *lockFile
	model     *types.Project
	copies    *copies
	services  []*service // sorted by name
	manifest  *container.Application
}

// Load reads and checks a Compose file. It contacts no registry and writes nothing. Its error lists all refusals, one on each line.
func Load(ctx context.Context, file string, options Options) (*Project, error) {
	document, err := readDocument(file)
	if err != nil {
		return nil, err
	}
	p, err := newProject(file, options)
	if err != nil {
		return nil, err
	}
	p.warnOfUnreadFiles(filepath.Base(file))
	p.model, err = loadModel(ctx, p.filterDocument(document))
	if err != nil {
		p.report.refuse("", "%v", err)
		return nil, p.report.err()
	}
	p.copies = &copies{dir: p.dir, omit: p.omittedFiles(file)}
	for _, name := range sortedKeys(p.model.Services) {
		p.services = append(p.services, p.translateService(p.model.Services[name]))
	}
	p.checkVariables()
	p.assembleManifest(nil)
	if err := p.report.err(); err != nil {
		return nil, err
	}
	return p, nil
}

func newProject(file string, options Options) (*Project, error) {
	if options.Getenv == nil {
		options.Getenv = func(string) string { return "" }
	}
	if options.Warn == nil {
		options.Warn = func(string) {}
	}
	if options.Progress == nil {
		options.Progress = func(string) {}
	}
	dir, err := filepath.Abs(filepath.Dir(file))
	if err != nil {
		return nil, err
	}
	p := &Project{options: options}
	p.report = &report{file: file, development: options.Development, onWarning: options.Warn, seen: map[string]bool{}}
	p.dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return nil, err
	}
	p.lock, err = readLock(lockPath(file))
	if err != nil {
		return nil, err
	}
	p.variables, err = newVariables(p.localPath(".env"), options.Getenv, p.lock, p.report)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Manifest describes the containers. Until Pull has succeeded, it lacks all that comes from images.
func (p *Project) Manifest() *container.Application { return p.manifest }

func (p *Project) warnOfUnreadFiles(read string) {
	if !slices.Contains(fileNames, read) {
		return
	}
	for _, name := range slices.Concat(fileNames, overrideNames) {
		if _, err := os.Stat(p.localPath(name)); err == nil && name != read {
			p.report.warn(name, "ignored, because a guest is built from %s alone", read)
		}
	}
}

// localPath returns the place on this machine of a path in the Compose file.
func (p *Project) localPath(name string) string {
	if rest, found := strings.CutPrefix(name, "~/"); found {
		return filepath.Join(p.options.Getenv("HOME"), rest)
	}
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(p.dir, name)
}

// report collects the refusals, so that the user sees all of them at once.
type report struct {
	file        string
	development bool
	public      []string // x-claviger.public: the names and paths that look secret, but that the host may read
	onWarning   func(string)
	refusals    []string
	seen        map[string]bool
}

func (r *report) refuse(where, format string, args ...any) {
	r.refusals = append(r.refusals, formatFinding(where, format, args...))
}

func (r *report) warn(where, format string, args ...any) {
	message := formatFinding(where, format, args...)
	if !r.seen[message] {
		r.seen[message] = true
		r.onWarning(message)
	}
}

// exposed reports something that looks secret and would be in the image, unless x-claviger.public lists its name.
func (r *report) exposed(where, name, problem, remedy string) {
	const format = "%s, and the host can read the image; %s, or add %q to x-claviger.public if it is no secret"
	switch {
	case slices.Contains(r.public, name):
	case r.development:
		r.warn(where, format+" (a production build refuses this)", problem, remedy, name)
	default:
		r.refuse(where, format, problem, remedy, name)
	}
}

func (r *report) err() error {
	if len(r.refusals) == 0 {
		return nil
	}
	slices.Sort(r.refusals)
	return fmt.Errorf("a guest cannot run %s:\n  %s", r.file, strings.Join(slices.Compact(r.refusals), "\n  "))
}

// formatFinding returns one line. Names from files and images may have control characters, which must not reach a terminal.
func formatFinding(where, format string, args ...any) string {
	message := fmt.Sprintf(format, args...)
	if where != "" {
		message = where + ": " + message
	}
	return strings.Join(strings.FieldsFunc(message, unicode.IsControl), " ")
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
