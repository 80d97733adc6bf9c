package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/dotenv"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// marker encloses the number of a hidden reference. No argument or variable of a process can contain it.
const marker = "\x00"

var hiddenReference = lazyregexp.New(marker + `(\d+)` + marker)

// maxExpanded bounds the bytes that variables and env files add to a project, counted for each use.
const maxExpanded = 16 << 20

var errTooMuchText = fmt.Errorf("the variables of .env and the env files expand to more than %d MiB", maxExpanded>>20)

// variables keeps the public variables, whose values enter the image, apart from the secret ones, whose values must not.
type variables struct {
	lookupEnv func(string) (string, bool)
	dotenv    map[string]string
	lock      *lockFile
	report    *report
	expanded  int64 // bytes; see maxExpanded

	publicUses   map[string]string // a place that uses each name
	publicValues map[string]string // of those that are set

	hidden       []container.Part    // the references that compose-go sees as numbers between markers
	secretUses   map[string]string   // a place that uses each name
	required     container.Text      // the references that must expand for all services to start
	envFiles     map[string][]string // the names in each env_file
	interpolated map[string]bool     // the secret names that Docker would look up in the environment and .env
	fromFiles    []fileVariable

	// assignFields sets these.
	fields    map[string]string // the secret's fields, with their values on this machine
	ownFields []string          // those of the form SERVICE.NAME
}

func newVariables(dotenvFile string, lookupEnv func(string) (string, bool), lock *lockFile, report *report) (*variables, error) {
	v := &variables{
		lookupEnv: lookupEnv, lock: lock, report: report,
		publicUses: map[string]string{}, publicValues: map[string]string{},
		secretUses: map[string]string{}, envFiles: map[string][]string{}, interpolated: map[string]bool{}, fields: map[string]string{},
	}
	if info, err := os.Stat(dotenvFile); err == nil && info.IsDir() { // a virtual environment of Python
		return v, nil
	}
	values, err := v.readFile(dotenvFile, lookupEnv, nil)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	v.dotenv = values
	return v, nil
}

// lookup returns a variable's value on this machine.
func (v *variables) lookup(name string) (string, bool) {
	if value, found := v.lookupEnv(name); found {
		return value, true
	}
	value, found := v.dotenv[name]
	return value, found
}

// localValues returns the values on this machine of the variables in a text.
func (v *variables) localValues(text container.Text) map[string]string {
	values := map[string]string{}
	for _, name := range variableNames(text) {
		if value, found := v.lookup(name); found {
			values[name] = value
		}
	}
	return values
}

func (v *variables) expand(text container.Text, values map[string]string) (string, error) {
	for _, name := range variableNames(text) {
		v.expanded += int64(len(values[name]))
		if v.expanded > maxExpanded {
			v.report.refuse("", "%v", errTooMuchText)
			return "", errTooMuchText
		}
	}
	return text.Expand(values)
}

// readFile reads variables as Docker Compose does. Its messages quote nothing from the file, because any part can be a secret.
func (v *variables) readFile(file string, lookup func(string) (string, bool), earlier map[string]string) (map[string]string, error) {
	if v.expanded > maxExpanded {
		return nil, errTooMuchText
	}
	text, err := readText(file)
	if err != nil {
		return nil, err
	}
	read, err := dotenv.Expand(text, lookup, earlier)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if read.UsesUnset {
		v.report.warn(file, "it refers to a variable that is not set; if a value contains a dollar sign, put it in single quotes")
	}
	for name, value := range read.Values {
		v.expanded += int64(len(name) + len(value))
	}
	return read.Values, nil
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
	expanded, err := v.expand(text, values)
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
	if value == "" && !v.report.development { // the list of public values leaves it out
		v.report.warn(where, "the image is built with an empty value of %s", name)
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

// restoreReferences reveals the references in a value of the model, and records that the guest needs them.
func (v *variables) restoreReferences(value, where string) container.Text {
	text := v.revealReferences(value)
	for _, part := range text {
		if part.Variable != "" {
			v.requireSecret(part, where)
		}
	}
	return text
}

// revealReferences undoes hideReferences.
func (v *variables) revealReferences(value string) container.Text {
	text := container.Text{}
	for i, piece := range strings.Split(value, marker) {
		if i%2 == 1 {
			number, _ := strconv.Atoi(piece) // substitute has refused all other markers
			text = append(text, v.hidden[number])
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
		v.interpolated[name] = true
	}
	return reference
}

// passThrough returns an environment variable that has the value of the secret variable of the same name.
func (v *variables) passThrough(name, where string, optional bool) container.Variable {
	reference := container.Part{Variable: name}
	v.secretUses[name] = where
	v.interpolated[name] = true
	if !optional {
		v.requireSecret(reference, where)
	}
	return container.Variable{Name: name, Value: container.Text{reference}, Optional: optional}
}
