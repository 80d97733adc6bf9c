package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// normalizeTags turns a value with the tag !reset or !override into a mapping with one of these keys, which survives decoding.
const (
	resetKey    = marker + "!reset"
	overrideKey = marker + "!override"
)

// maxComposeFiles bounds a merge, which compares each file with all earlier ones.
const maxComposeFiles = 32

// The values of lockFile.ChosenInDevelopment.
const (
	choiceOfFiles    = "files"
	choiceOfProfiles = "profiles"
)

// document is one Compose file.
type document struct {
	file    string
	content map[string]any
}

func asMapping(value any) map[string]any {
	mapping, _ := value.(map[string]any)
	return mapping
}

// asList also accepts a single item.
func asList(value any) []any {
	if list, isList := value.([]any); isList || value == nil {
		return list
	}
	return []any{value}
}

// selectFiles takes the further files and the profiles from the options, or else from the lock file.
func (p *Project) selectFiles(first string) error {
	p.files = []string{filepath.Base(first)}
	p.profiles = slices.Compact(slices.Sorted(slices.Values(p.options.Profiles)))
	if !p.options.FilesNamed {
		p.files = append(p.files, p.lock.MergedFiles...)
		if len(p.profiles) == 0 {
			p.profiles = p.lock.Profiles
		}
		return nil
	}
	for _, file := range p.options.MergedFiles {
		dir, err := resolveParent(file)
		if err != nil {
			return err
		}
		relative, err := filepath.Rel(p.dir, filepath.Join(dir, filepath.Base(file)))
		if err != nil {
			return err
		}
		p.files = append(p.files, filepath.ToSlash(relative))
	}
	for _, name := range slices.Concat(p.lock.MergedFiles, p.lock.Profiles) {
		if !slices.Contains(p.files, name) && !slices.Contains(p.profiles, name) {
			p.report.warn(name, "no longer used, because --file replaces the files and profiles in %s", p.lock.path)
		}
	}
	return nil
}

// listDevelopmentChoices returns the choices that a production command must not take from the new lock file. Dropping a file counts
// too, because it may be the one that closes a port.
func (p *Project) listDevelopmentChoices() []string {
	if !p.options.Development {
		return nil
	}
	choices := slices.Clone(p.lock.ChosenInDevelopment)
	if !slices.Equal(p.files[1:], p.lock.MergedFiles) {
		choices = append(choices, choiceOfFiles)
	}
	if !slices.Equal(p.profiles, p.lock.Profiles) {
		choices = append(choices, choiceOfProfiles)
	}
	slices.Sort(choices)
	return slices.Compact(choices)
}

// checkRecordedChoices keeps a command such as 'guest up --profile debug' from deciding the next production image.
func (p *Project) checkRecordedChoices() error {
	if p.options.Development || p.options.FilesNamed {
		return nil
	}
	for _, choice := range p.lock.ChosenInDevelopment {
		if choice == choiceOfProfiles && len(p.options.Profiles) > 0 {
			continue
		}
		recorded := "-f " + strings.Join(p.files, " -f ")
		for _, profile := range p.lock.Profiles {
			recorded += " --profile " + profile
		}
		return fmt.Errorf("the %s in %s were chosen in development (%s); run 'claviger guest check' once "+
			"with -f for each Compose file of production, and --profile for any profile that it needs", choice, p.lock.path, recorded)
	}
	return nil
}

// readDocuments reads the files, and removes from each what a later one replaces. A key that the user has replaced thus causes
// no refusal, and its variables need no values. compose-go does the rest of the merge.
func (p *Project) readDocuments(first string) error {
	if len(p.files) > maxComposeFiles {
		return fmt.Errorf("cannot merge more than %d Compose files", maxComposeFiles)
	}
	for i, name := range p.files {
		file := first
		if i > 0 {
			file = p.localPath(name)
		}
		content, err := readDocument(file)
		if errors.Is(err, fs.ErrNotExist) && i > 0 && !p.options.FilesNamed {
			return fmt.Errorf("%s lists the Compose file %q, which is missing; restore it, or name the files with --file", p.lock.path, name)
		}
		if err != nil {
			return err
		}
		p.applyTags(content, nil)
		p.noteSecretFiles(content)
		for service, keys := range asMapping(content["services"]) {
			for key, value := range asMapping(keys) {
				if replacesEarlierValue(key, value) {
					p.removeFromEarlierFiles([]string{"services", service, key})
				}
			}
		}
		p.documents = append(p.documents, document{name, content})
	}
	return nil
}

func replacesEarlierValue(key string, value any) bool {
	switch value.(type) {
	case nil, []any, map[string]any:
		return key == "command" || key == "entrypoint"
	}
	return key != "env_file" && key != "tmpfs" // for these, a string is a list of one
}

func (p *Project) applyTags(mapping map[string]any, parent []string) {
	for _, key := range sortedKeys(mapping) {
		keys := append(parent, key) // no callee keeps the slice
		tagged := asMapping(mapping[key])
		if _, isReset := tagged[resetKey]; isReset {
			p.removeFromEarlierFiles(keys)
			delete(mapping, key)
		} else if value, isOverride := tagged[overrideKey]; isOverride {
			p.removeFromEarlierFiles(keys)
			mapping[key] = value
		}
		p.applyTags(asMapping(mapping[key]), keys)
	}
}

func (p *Project) removeFromEarlierFiles(keys []string) {
	for _, d := range p.documents {
		p.removeKey(d.content, keys)
	}
}

// removeKey also handles the mappings that can be written as lists: depends_on, networks and environment.
func (p *Project) removeKey(mapping map[string]any, keys []string) {
	list, isList := mapping[keys[0]].([]any)
	switch {
	case len(keys) == 1:
		delete(mapping, keys[0])
	case len(keys) == 2 && isList:
		mapping[keys[0]] = slices.DeleteFunc(list, func(item any) bool {
			text, _ := item.(string)
			return strings.HasPrefix(text+"=", keys[1]+"=")
		})
		if keys[0] == "environment" {
			p.report.warn(keys[1], "its earlier value is removed, although Docker ignores !reset for an environment that is written as a list")
		}
	default:
		p.removeKey(asMapping(mapping[keys[0]]), keys[1:])
	}
}

// serviceValues returns what all files have for one key of a service.
func (p *Project) serviceValues(service, key string) []any {
	var values []any
	for _, d := range p.documents {
		keys := asMapping(asMapping(d.content["services"])[service])
		values = append(values, asList(keys[key])...)
	}
	return values
}

// isEnabled reports whether a service has no profile, or a selected one.
func (p *Project) isEnabled(service string) bool {
	values := p.serviceValues(service, "profiles")
	at := position{"services." + service + ".profiles", "services.*.profiles", public}
	enabled := len(values) == 0 || slices.Contains(p.profiles, "*")
	var names []string
	for _, value := range values {
		if len(p.profiles) > 0 { // otherwise its variables do not affect the image
			value, _ = p.filterValue(value, at)
		}
		name, _ := value.(string)
		names = append(names, name)
		p.knownProfiles[name] = true
		enabled = enabled || slices.Contains(p.profiles, name)
	}
	if !enabled {
		p.report.warn("services."+service, "ignored, because it has profiles; to run it, pass --profile %s", strings.Join(names, " or "))
	}
	return enabled
}

// checkSelection refuses a choice of profiles that cannot be meant.
func (p *Project) checkSelection() {
	for _, name := range p.profiles {
		if name != "*" && !p.knownProfiles[name] {
			p.report.refuse("", "no service has the profile %q; choose others with --profile, or none with --file alone", name)
		}
	}
	if len(p.model.Services) == 0 {
		p.report.refuse("services", "all of them have profiles, so the guest would run nothing; choose one with --profile")
	}
}

// warnOfUnreadFiles names what Docker would read without being asked. Such files and variables often describe a developer's
// machine, so they must not decide a production image.
func (p *Project) warnOfUnreadFiles() {
	warnIfSet := func(name string, applies bool, remedy string) {
		if value, _ := p.variables.lookup(name); value != "" && applies {
			p.report.warn(name, "ignored; %s", remedy)
		}
	}
	warnIfSet("COMPOSE_FILE", len(p.files) == 1, "name each Compose file with --file")
	warnIfSet("COMPOSE_PROFILES", len(p.profiles) == 0, "name each profile with --profile")
	warnIfSet("COMPOSE_ENV_FILES", true, "variables come from .env and the environment")
	warnIfSet("COMPOSE_DISABLE_ENV_FILE", true, "variables come from .env and the environment")

	for _, name := range slices.Concat(fileNames, overrideNames) {
		if _, err := os.Stat(p.localPath(name)); err != nil || slices.Contains(p.files, name) {
			continue
		}
		if content, err := readDocument(p.localPath(name)); err == nil {
			p.noteSecretFiles(content)
		}
		if len(p.files) == 1 && slices.Contains(fileNames, p.files[0]) {
			p.report.warn(name, "ignored; to merge it, pass -f %s -f %s", p.files[0], name)
		}
	}
}

// noteSecretFiles remembers the files of secrets and variables that a document names, even if the guest does not use them.
func (p *Project) noteSecretFiles(content map[string]any) {
	var names []any
	for _, secret := range asMapping(content["secrets"]) {
		names = append(names, asMapping(secret)["file"])
	}
	for _, service := range asMapping(content["services"]) {
		for _, file := range asList(asMapping(service)["env_file"]) {
			names = append(names, file, asMapping(file)["path"])
		}
	}
	for _, name := range names {
		text, _ := name.(string)
		if file, err := p.variables.substitute(text, position{treatment: local}); err == nil && file != "" {
			p.namedSecretFiles = append(p.namedSecretFiles, p.localPath(file))
		}
	}
}
