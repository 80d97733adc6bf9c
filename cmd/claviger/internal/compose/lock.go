package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/claviger/claviger/cmd/claviger/internal/compose/images"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/internal/lazyregexp"
)

const (
	// lockVersion is the newest format. A file is written with the lowest version that has its fields, so that earlier releases read it.
	lockVersion = 3
	lockHeader  = "# Written by 'claviger guest'. Commit this file, and review its changes: it decides which images run.\n"
	// movedTagsTimeout bounds the search for newer images, which is not needed for a build.
	movedTagsTimeout = 5 * time.Second
)

var digestPattern = lazyregexp.New(`^sha256:[0-9a-f]{64}$`)

// lockFile has all that a build takes from outside the committed files.
type lockFile struct {
	path string

	Version         int                      `yaml:"version"` // zero if the file does not exist
	Services        map[string]lockedService `yaml:"services"`
	PublicVariables map[string]string        `yaml:"public_variables,omitempty"`
	SecretVariables []string                 `yaml:"secret_variables,omitempty"` // only their names
	EnvFiles        map[string][]string      `yaml:"env_files,omitempty"`        // the names in each file

	// Version 2 adds these.
	MergedFiles      []string          `yaml:"merged_files,omitempty"`
	Profiles         []string          `yaml:"profiles,omitempty"`
	DataFolders      map[string]string `yaml:"data_folders,omitempty"`      // the volume of each
	ServiceVariables []string          `yaml:"service_variables,omitempty"` // the fields SERVICE.NAME; they do not affect the image
	AbandonedVolumes map[string]string `yaml:"abandoned_volumes,omitempty"` // the last mount of each, as SERVICE:PATH
	// ChosenInDevelopment has choiceOfFiles and choiceOfProfiles, if a development command was the last to change them.
	ChosenInDevelopment []string `yaml:"chosen_in_development,omitempty"`

	// Version 3 adds this.
	Copies lockedCopies `yaml:"copies,omitempty"`
}

type lockedService struct {
	Image  string `yaml:"image"`
	Digest string `yaml:"digest"` // as the registry reports it, so often that of an index
	// Volumes has the name of the volume at each path. It only serves to warn of an update that leaves data behind.
	Volumes map[string]string `yaml:"volumes,omitempty"`
}

// lockPath gives a file with an unusual name, such as staging.yaml, its own lock file.
func lockPath(composeFile string) string {
	if slices.Contains(fileNames, filepath.Base(composeFile)) {
		return filepath.Join(filepath.Dir(composeFile), "compose.lock")
	}
	return strings.TrimSuffix(strings.TrimSuffix(composeFile, ".yaml"), ".yml") + ".lock"
}

func readLock(file string) (*lockFile, error) {
	lock := &lockFile{path: file}
	text, err := readText(file)
	if errors.Is(err, fs.ErrNotExist) {
		return lock, nil
	}
	if err != nil {
		return nil, err
	}
	err = lock.decode(text)
	if lock.Version > lockVersion {
		return nil, fmt.Errorf("%s has the format version %d, which needs a newer release; update claviger", file, lock.Version)
	}
	if err != nil {
		return nil, fmt.Errorf("%s is damaged (%w); restore it from version control, or delete it to resolve all tags again", file, err)
	}
	return lock, nil
}

func (l *lockFile) decode(text []byte) error {
	if bytes.Contains(text, []byte("\n>>>>>>> ")) {
		return errors.New("it has a merge conflict")
	}
	if _, err := parseYAML(text); err != nil {
		return err
	}
	if err := decodeYAML(text, l); err != nil {
		return err
	}
	if l.Version < 1 {
		return errors.New("it has no valid version")
	}
	if !l.Copies.isValid() {
		return fmt.Errorf("the date of its copies is not between the years %d and %d", earliestDate.Year(), latestDate.Year())
	}
	for _, name := range sortedKeys(l.Services) {
		if !digestPattern.MatchString(l.Services[name].Digest) {
			return fmt.Errorf("the digest of %q is not sha256: with 64 hexadecimal digits", name)
		}
	}
	return nil
}

func (l *lockFile) write() error {
	l.Version = 1
	if len(l.MergedFiles)+len(l.Profiles)+len(l.DataFolders)+len(l.ServiceVariables)+len(l.AbandonedVolumes)+len(l.ChosenInDevelopment) > 0 {
		l.Version = 2
	}
	if l.Copies.Digest != "" {
		l.Version = 3
	}
	text := bytes.NewBufferString(lockHeader)
	encoder := yaml.NewEncoder(text)
	encoder.SetIndent(2)
	if err := errors.Join(encoder.Encode(l), encoder.Close()); err != nil {
		return err
	}
	return files.Replace(l.path, text.Bytes())
}

// digestOf returns the digest of a service's image, or "". A new or renamed service gets that of another with the same image.
func (l *lockFile) digestOf(s *service) string {
	if s.pinned != "" {
		return s.pinned
	}
	for _, name := range append([]string{s.base.Name}, sortedKeys(l.Services)...) {
		if l.Services[name].Image == s.image {
			return l.Services[name].Digest
		}
	}
	return ""
}

// difference names what keeps two lock files from describing the same build, or returns "".
func (l *lockFile) difference(other *lockFile) string {
	if !slices.Equal(l.MergedFiles, other.MergedFiles) || !slices.Equal(l.Profiles, other.Profiles) {
		return "the choice of files and profiles"
	}
	if !maps.Equal(l.DataFolders, other.DataFolders) {
		return "the list of data folders"
	}
	for _, name := range slices.Concat(sortedKeys(l.Services), sortedKeys(other.Services)) {
		if l.Services[name].Image != other.Services[name].Image || l.Services[name].Digest != other.Services[name].Digest {
			return fmt.Sprintf("the image of the service %q", name)
		}
	}
	for _, name := range slices.Concat(sortedKeys(l.PublicVariables), sortedKeys(other.PublicVariables)) {
		value, isSet := l.PublicVariables[name]
		otherValue, otherIsSet := other.PublicVariables[name]
		if value != otherValue || isSet != otherIsSet {
			return fmt.Sprintf("the variable %q", name)
		}
	}
	if !slices.Equal(l.SecretVariables, other.SecretVariables) || !maps.EqualFunc(l.EnvFiles, other.EnvFiles, slices.Equal) {
		return "the list of secret variables"
	}
	return ""
}

// newLock returns a lock file with the current variables, and without services.
func (p *Project) newLock() *lockFile {
	return &lockFile{
		path:            p.lock.path,
		Services:        map[string]lockedService{},
		PublicVariables: p.variables.publicValues,
		SecretVariables: sortedKeys(p.variables.secretUses),
		EnvFiles:        p.variables.envFiles,

		MergedFiles:      p.files[1:],
		Profiles:         p.profiles,
		DataFolders:      p.dataFolders,
		ServiceVariables: p.variables.ownFields,
		AbandonedVolumes: map[string]string{},

		ChosenInDevelopment: p.listDevelopmentChoices(),
	}
}

// checkLock refuses a lock file that is missing or stale.
func (p *Project) checkLock() error {
	remedy := "run 'claviger guest check', and commit the lock file"
	if p.options.FilesNamed || len(p.options.Profiles) > 0 {
		remedy = "run 'claviger guest check' with the same --file and --profile, and commit the lock file"
	}
	if p.lock.Version == 0 {
		return fmt.Errorf("%s is missing; %s", p.lock.path, remedy)
	}
	wanted := p.newLock()
	for _, s := range p.services {
		wanted.Services[s.base.Name] = lockedService{Image: s.image, Digest: p.lock.digestOf(s)}
	}
	if changed := p.lock.difference(wanted); changed != "" {
		return fmt.Errorf("%s is out of date, because %s has changed; %s", p.lock.path, changed, remedy)
	}
	return nil
}

// Lock brings the lock file up to date. A tag keeps its recorded digest, unless update is set. The update applies to the named
// services, or to all if none is named. After an error, the file is unchanged.
func (p *Project) Lock(ctx context.Context, update bool, only ...string) error {
	for _, name := range only {
		if _, found := p.model.Services[name]; !found {
			return fmt.Errorf("there is no service %q to update; the services are %s", name, strings.Join(sortedKeys(p.model.Services), ", "))
		}
	}
	next := p.newLock()
	resolved := map[string]string{}
	for _, s := range p.services {
		selected := len(only) == 0 || slices.Contains(only, s.base.Name)
		if err := p.lockService(ctx, s, next, resolved, update && selected); err != nil {
			p.refuseImage(s, err)
		}
	}
	if err := p.failure(ctx); err != nil {
		return err
	}
	p.warnOfMovedTags(ctx, next, resolved)
	p.trackVolumes(next)
	copies, err := p.lockCopies()
	if err != nil {
		return err
	}
	next.Copies = copies
	// The missing date alone does not replace the file of an earlier release, which that release could then no longer read.
	staysUndated := p.lock.Copies.Digest == "" && !update
	sameCopies := staysUndated || p.options.KeepDate || p.lock.Copies.equal(next.Copies)
	sameVolumes := maps.EqualFunc(p.lock.Services, next.Services, func(a, b lockedService) bool { return maps.Equal(a.Volumes, b.Volumes) })
	sameRecords := maps.Equal(p.lock.AbandonedVolumes, next.AbandonedVolumes) && slices.Equal(p.lock.ServiceVariables, next.ServiceVariables)
	sameOrigin := slices.Equal(p.lock.ChosenInDevelopment, next.ChosenInDevelopment)
	if sameVolumes && sameRecords && sameOrigin && sameCopies && p.lock.difference(next) == "" {
		return nil
	}
	if err := next.write(); err != nil {
		return err
	}
	p.options.Progress("Wrote " + next.path)
	p.lock = next
	return nil
}

// lockService resolves each tag at most once, and keeps the digest in resolved.
func (p *Project) lockService(ctx context.Context, s *service, next *lockFile, resolved map[string]string, update bool) error {
	previous := p.lock.digestOf(s)
	digest := previous
	if update || digest == "" {
		digest = cmp.Or(s.pinned, resolved[s.image])
	}
	if digest == "" {
		p.options.Progress("Resolving " + s.image)
		current, err := images.Resolve(ctx, s.image)
		if err != nil {
			return err
		}
		digest = current
		resolved[s.image] = current
	}
	if previous != "" && digest != previous {
		p.options.Progress(fmt.Sprintf("Updating %s from %.19s to %.19s", s.base.Name, previous, digest))
	}
	image, err := p.openImage(ctx, s, digest)
	if err != nil {
		return err
	}
	next.Services[s.base.Name] = lockedService{Image: s.image, Digest: digest, Volumes: volumesByTarget(s.withImage(image))}
	return nil
}

// warnOfMovedTags ignores a registry that does not answer, because the cache may have all that a build needs.
func (p *Project) warnOfMovedTags(ctx context.Context, next *lockFile, resolved map[string]string) {
	ctx, cancel := context.WithTimeout(ctx, movedTagsTimeout)
	defer cancel()
	for _, s := range p.services {
		locked := next.digestOf(s)
		if locked == resolved[s.image] {
			continue
		}
		if current, err := images.Resolve(ctx, s.image); err == nil && current != locked {
			p.report.warn(s.image, "the tag has moved to %.19s, but %s keeps %.19s; "+
				"to use the new image, run 'claviger guest check --update %s'", current, p.lock.path, locked, s.base.Name)
		}
	}
}

// trackVolumes records in next the volumes that nothing mounts any more. A guest cannot list its volumes, so the lock file may be
// the only place that still has their names.
func (p *Project) trackVolumes(next *lockFile) {
	maps.Copy(next.AbandonedVolumes, p.lock.AbandonedVolumes)
	for _, name := range sortedKeys(p.lock.Services) {
		volumes := p.lock.Services[name].Volumes
		for _, target := range sortedKeys(volumes) {
			next.AbandonedVolumes[volumes[target]] = name + ":" + target
		}
	}
	for _, s := range next.Services {
		for _, volume := range s.Volumes {
			delete(next.AbandonedVolumes, volume)
		}
	}
	for _, volume := range sortedKeys(next.AbandonedVolumes) {
		name, target, _ := strings.Cut(next.AbandonedVolumes[volume], ":")
		p.report.warn("services."+name, "the volume %s is no longer mounted at %s, and its data stays on the disk; "+
			"mount it by that name, or delete it from abandoned_volumes in %s", volume, target, p.lock.path)
	}
	p.warnOfChangedVolumes(next)
}

// warnOfChangedVolumes finds data that a service would no longer see. For example, PostgreSQL's image moved its VOLUME in version 18.
func (p *Project) warnOfChangedVolumes(next *lockFile) {
	for _, name := range sortedKeys(p.lock.Services) {
		before := p.lock.Services[name].Volumes
		after := next.Services[name].Volumes
		for _, target := range sortedKeys(before) {
			if after[target] != before[target] && next.AbandonedVolumes[before[target]] == "" {
				p.report.warn("services."+name, "the volume %s is no longer mounted at %s; "+
					"its data stays on the disk, and you can mount it by that name", before[target], target)
			}
		}
		for _, target := range sortedKeys(after) {
			if len(before) > 0 && before[target] == "" && after[target] == anonymousVolume(name, target) {
				p.report.warn("services."+name, "it has a new anonymous volume at %s; check that the image still keeps its data in the old volumes", target)
			}
		}
	}
}
