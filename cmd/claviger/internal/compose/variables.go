package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
)

// marker encloses the number of a hidden reference. No argument or variable of a process can contain it.
const marker = "\x00"

// variables keeps the public variables, whose values enter the image, apart from the secret ones, whose values must not.
type variables struct {
	getenv func(string) string
	dotenv map[string]string
	lock   *lockFile
	report *report

	publicUses   map[string]string // a place that uses each name
	publicValues map[string]string // of those that are set

	hidden       []container.Part    // the references that compose-go sees as numbers between markers
	secretUses   map[string]string   // a place that uses each name
	required     container.Text      // the references that must expand for all services to start
	envFiles     map[string][]string // the names in each env_file
	envFileValue map[string]string
}

func newVariables(dotenvFile string, getenv func(string) string, lock *lockFile, report *report) (*variables, error) {
	v := &variables{
		getenv: getenv, lock: lock, report: report,
		publicUses: map[string]string{}, publicValues: map[string]string{},
		secretUses: map[string]string{}, envFiles: map[string][]string{}, envFileValue: map[string]string{},
	}
	if info, err := os.Stat(dotenvFile); err == nil && info.IsDir() { // a virtual environment of Python
		return v, nil
	}
	values, err := v.readFile(dotenvFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	v.dotenv = values
	return v, nil
}

// lookup returns a variable's value on this machine.
func (v *variables) lookup(name string) (string, bool) {
	if value := v.getenv(name); value != "" {
		return value, true
	}
	value, found := v.dotenv[name]
	return value, found
}

var lineNumber = regexp.MustCompile(`^line \d+`)

// readFile reads variables as Docker Compose does. Its messages quote nothing from the file, because any part can be a secret.
func (v *variables) readFile(file string) (map[string]string, error) {
	text, err := readText(file)
	if err != nil {
		return nil, err
	}
	var notFound []string
	values, err := dotenv.UnmarshalWithLookup(strings.ReplaceAll(string(text), "\r\n", "\n")+"\n", func(name string) (string, bool) {
		value, found := v.lookup(name)
		if !found {
			notFound = append(notFound, name)
		}
		return value, found
	})
	if err != nil {
		line := cmp.Or(lineNumber.FindString(err.Error()), "a line")
		return nil, fmt.Errorf("%s: %s is malformed; write NAME=value, close all quotes, and put a value with $ in single quotes", file, line)
	}
	for _, name := range notFound {
		if _, defined := values[name]; !defined {
			v.report.warn(file, "it refers to a variable that is not set; if a value contains a dollar sign, put it in single quotes")
		}
	}
	return values, nil
}

// substitute fills in the variables of a value, or hides the references if they are secret.
func (v *variables) substitute(value string, at position) (string, error) {
	if strings.Contains(value, marker) {
		return "", errors.New("the value contains a NUL character")
	}
	text, err := parseTemplate(value, 0)
	if err != nil {
		return "", err
	}
	if at.treatment == private {
		return v.hideReferences(text), nil
	}
	values := map[string]string{}
	var unset []string
	for _, name := range variableNames(text) {
		value, found := v.lookup(name)
		if at.treatment == public {
			value, found = v.usePublic(name, at.where)
		}
		if found {
			values[name] = value
		}
		if value == "" {
			unset = append(unset, name)
		}
	}
	expanded, err := text.Expand(values)
	if !errors.Is(err, container.ErrMissingVariable) {
		return expanded, err
	}
	// Even a build that reads no secret needs the path of its file, because copied folders must leave it out.
	return "", fmt.Errorf("there is no value for %s; set it in .env or in the environment", strings.Join(unset, ", "))
}

// usePublic falls back to the lock file, so that approvers can reproduce a build without the author's .env.
func (v *variables) usePublic(name, where string) (string, bool) {
	v.publicUses[name] = where
	value, found := v.lookup(name)
	if !found {
		value, found = v.lock.PublicVariables[name]
		if !found {
			return "", false
		}
		v.report.warn(name, "not set, so it keeps its value from %s; to unset it, delete it there", v.lock.path)
	}
	v.publicValues[name] = value
	return value, true
}

// hideReferences replaces references with words that stay intact when compose-go splits a command or a NAME=value.
func (v *variables) hideReferences(text container.Text) string {
	var result strings.Builder
	for _, part := range text {
		result.WriteString(part.Literal)
		if part.Variable != "" {
			result.WriteString(marker + strconv.Itoa(len(v.hidden)) + marker)
			v.hidden = append(v.hidden, part)
		}
	}
	return result.String()
}

// restoreReferences undoes hideReferences for a value of the model.
func (v *variables) restoreReferences(value, where string) container.Text {
	text := container.Text{}
	for i, piece := range strings.Split(value, marker) {
		if i%2 == 1 {
			number, _ := strconv.Atoi(piece) // substitute has refused all other markers
			text = append(text, v.requireSecret(v.hidden[number], where))
		} else if piece != "" {
			text = append(text, container.Part{Literal: piece})
		}
	}
	return text
}

func (v *variables) requireSecret(reference container.Part, where string) container.Part {
	v.required = append(v.required, reference)
	for _, name := range variableNames(container.Text{reference}) {
		v.secretUses[name] = where
	}
	return reference
}

// passThrough returns an environment variable that has the value of the secret variable of the same name.
func (v *variables) passThrough(name, where string, optional bool) container.Variable {
	reference := container.Part{Variable: name}
	v.secretUses[name] = where
	if !optional {
		v.requireSecret(reference, where)
	}
	return container.Variable{Name: name, Value: container.Text{reference}, Optional: optional}
}

// translateEnvironment merges env_file and environment. Later files override earlier ones, and environment overrides all.
func (p *Project) translateEnvironment(config types.ServiceConfig, where string) []container.Variable {
	fromFiles := map[string]*string{}
	for _, file := range config.EnvFiles {
		p.readEnvFile(file, where+".env_file", fromFiles)
	}
	var env []container.Variable
	for _, name := range sortedKeys(fromFiles) {
		if _, overridden := config.Environment[name]; !overridden {
			p.variables.keepEnvFileValue(name, fromFiles[name], where+".env_file")
			env = append(env, p.variables.passThrough(name, where+".env_file", false))
		}
	}
	where += ".environment"
	for _, name := range sortedKeys(config.Environment) {
		value := config.Environment[name]
		switch {
		case strings.ContainsAny(name, marker+" \t\n:"):
			p.report.refuse(where, "a name contains a variable, a space or a colon; write NAME=value or NAME: value")
		case value == nil:
			// Compose leaves a bare name unset if it has no value, but many servers would then start without a password.
			env = append(env, p.variables.passThrough(name, where, !looksSecret(name)))
		default:
			env = append(env, container.Variable{Name: name, Value: p.variables.restoreReferences(*value, where)})
		}
	}
	return env
}

// readEnvFile adds the variables of a file. If this machine lacks it, the names come from the lock file, and their values are nil.
func (p *Project) readEnvFile(file types.EnvFile, where string, into map[string]*string) {
	key := path.Clean(file.Path)
	values, err := p.variables.readFile(p.localPath(file.Path))
	missing := errors.Is(err, fs.ErrNotExist)
	names, locked := p.lock.EnvFiles[key]
	switch {
	case err == nil:
		p.variables.envFiles[key] = sortedKeys(values)
		for name, value := range values {
			into[name] = &value
		}
	case missing && locked:
		p.report.warn(key, "missing, so the names of its variables come from %s", p.lock.path)
		p.variables.envFiles[key] = names
		for _, name := range names {
			into[name] = nil
		}
	case !missing || bool(file.Required):
		p.report.refuse(where, "%v", err)
	}
}

const twoValues = "%s has another value in %s, but all services share one secret variable of each name; set it under environment, as ${ANOTHER_NAME}"

func (v *variables) keepEnvFileValue(name string, value *string, where string) {
	if value == nil {
		return
	}
	if earlier, found := v.envFileValue[name]; found && earlier != *value {
		v.report.refuse(where, twoValues, name, "the env_file of another service")
	}
	v.envFileValue[name] = *value
}

// checkVariables runs when all uses are known.
func (p *Project) checkVariables() {
	v := p.variables
	for _, name := range variableNames(v.hidden) {
		fromFile, inFile := v.envFileValue[name]
		value, isSet := v.lookup(name)
		if inFile && isSet && value != fromFile {
			p.report.refuse("env_file", twoValues, name, ".env or the environment")
		}
	}
	feedsSecret := map[string]string{}
	for _, name := range sortedKeys(p.model.Secrets) {
		feedsSecret[p.model.Secrets[name].Environment] = "secrets." + name
	}
	// These are refused in development too, because the lock file is meant to be committed.
	const consequence = "but here its value would enter the image and the lock file; use another variable, or add %q to x-claviger.public"
	for name, where := range v.publicUses {
		secretUse := cmp.Or(v.secretUses[name], feedsSecret[name])
		switch {
		case slices.Contains(p.report.public, name):
		case secretUse != "":
			p.report.refuse(where, "%s is secret in %s, "+consequence, name, secretUse, name)
		case looksSecret(name):
			p.report.refuse(where, "%s looks like a secret, "+consequence, name, name)
		}
	}
}
