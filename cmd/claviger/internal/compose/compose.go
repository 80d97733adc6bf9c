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
	"time"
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
	// KeepDate keeps Lock from writing the lock file only because a copy has changed. The new date would come from the clock, so
	// nobody could reproduce the image from the files that are already committed.
	KeepDate bool
	// LookupEnv reads the user's environment, which takes precedence over .env.
	LookupEnv func(name string) (string, bool)
	// FilesNamed says that the user has named the files. Otherwise, MergedFiles and the default of Profiles come from the lock file.
	FilesNamed bool
	// MergedFiles are merged into the first file, in this order.
	MergedFiles []string
	Profiles    []string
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
	date      time.Time

	files            []string // relative to dir
	documents        []document
	profiles         []string
	knownProfiles    map[string]bool
	namedSecretFiles []string // also those of replaced keys and of files that are not merged
	copiedKeys       []CopiedKey
	dataFolders      map[string]string // the volume for each cleaned source of a bind mount
}

// Load reads and checks a Compose file. It contacts no registry and writes nothing. Its error lists all refusals, one on each line.
func Load(ctx context.Context, file string, options Options) (*Project, error) {
	p, err := newProject(file, options)
	if err != nil {
		return nil, err
	}
	if err := p.readDocuments(file); err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(p.documents, func(d document) bool { return len(asMapping(d.content["services"])) > 0 }) {
		return nil, fmt.Errorf("%s has no services; put them below a line 'services:', indented with spaces", file)
	}
	p.warnOfUnreadFiles()
	p.model, err = loadModel(ctx, p.filterDocuments())
	if err != nil {
		p.report.refuse("", "%v", err)
		return nil, p.failure(ctx)
	}
	p.checkSelection()
	p.findDataFolders()
	p.copies = &copies{dir: p.dir, omit: p.omittedFiles()}
	for _, name := range sortedKeys(p.model.Services) {
		p.services = append(p.services, p.translateService(p.model.Services[name]))
	}
	p.addLinkAliases()
	p.checkVolumeNames()
	p.variables.assignFields()
	p.checkVariables()
	p.scanCopies()
	p.assembleManifest(nil)
	if err := p.failure(ctx); err != nil {
		return nil, err
	}
	return p, nil
}

func newProject(file string, options Options) (*Project, error) {
	if options.LookupEnv == nil {
		options.LookupEnv = func(string) (string, bool) { return "", false }
	}
	if options.Warn == nil {
		options.Warn = func(string) {}
	}
	if options.Progress == nil {
		options.Progress = func(string) {}
	}
	dir, err := resolveParent(file)
	if err != nil {
		return nil, err
	}
	p := &Project{options: options, dir: dir, knownProfiles: map[string]bool{}, dataFolders: map[string]string{}}
	p.report = &report{file: file, development: options.Development, onWarning: options.Warn, seen: map[string]bool{}}
	p.lock, err = readLock(lockPath(file))
	if err != nil {
		return nil, err
	}
	if err := p.selectFiles(file); err != nil {
		return nil, err
	}
	if err := p.checkRecordedChoices(); err != nil {
		return nil, err
	}
	p.variables, err = newVariables(p.localPath(".env"), options.LookupEnv, p.lock, p.report)
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Manifest describes the containers. Until Pull has succeeded, it lacks all that comes from images.
func (p *Project) Manifest() *container.Application { return p.manifest }

// resolveParent returns a file's directory: absolute, and without symbolic links.
func resolveParent(file string) (string, error) {
	dir, err := filepath.Abs(filepath.Dir(file))
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(dir)
}

// localPath returns the place on this machine of a path in the Compose file.
func (p *Project) localPath(name string) string {
	if rest, found := strings.CutPrefix(name, "~/"); found {
		home, _ := p.options.LookupEnv("HOME")
		return filepath.Join(home, rest)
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
	case r.isPublic(where, name):
	case r.development:
		r.warn(where, format+" (a production build refuses this)", problem, remedy, name)
	default:
		r.refuse(where, format, problem, remedy, name)
	}
}

// suspect is like exposed for a weaker sign of a secret, and only warns.
func (r *report) suspect(where, name, problem string) {
	if !r.isPublic(where, name) {
		r.warn(where, "%s, and the host can read the image; use a secret instead, or add %q to x-claviger.public if it is none", problem, name)
	}
}

// isPublic reports whether x-claviger.public lists a name. In a container image, a directory or services.NAME.image covers all in it.
func (r *report) isPublic(where, name string) bool {
	inImage := strings.HasSuffix(where, ".image")
	return slices.ContainsFunc(r.public, func(entry string) bool {
		isParent := entry != "" && strings.HasPrefix(name, strings.TrimSuffix(entry, "/")+"/")
		return entry == name || (inImage && (entry == where || isParent))
	})
}

func (r *report) err() error {
	if len(r.refusals) == 0 {
		return nil
	}
	const maxLines = 200
	lines := slices.Compact(slices.Sorted(slices.Values(r.refusals)))
	if len(lines) > maxLines {
		lines = append(lines[:maxLines], fmt.Sprintf("and %d more", len(lines)-maxLines))
	}
	return fmt.Errorf("a guest cannot run %s:\n  %s", r.file, strings.Join(lines, "\n  "))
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
