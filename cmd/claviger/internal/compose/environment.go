package compose

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/kds/api"
)

// maxFileVariables bounds the variables that all services together take from env files.
const maxFileVariables = 50_000

// fileVariable is a variable that a service takes from its env files.
type fileVariable struct {
	service, name string
	value         string
	known         bool // false if this machine lacks the file
}

// ownField is the field of the secret that only this service reads.
func (f fileVariable) ownField() string { return f.service + "." + f.name }

// reference is ${SERVICE.NAME-${NAME}}. It is the same whatever the values are, so approvers can reproduce it without them.
func (f fileVariable) reference() container.Text {
	return container.Text{{Variable: f.ownField(), Operator: "-", Operand: container.Text{{Variable: f.name}}}}
}

// translateEnvironment merges env_file and environment. Later files override earlier ones, and environment overrides all.
func (p *Project) translateEnvironment(config types.ServiceConfig, service string) []container.Variable {
	var env []container.Variable
	where := service + ".environment"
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
	return append(p.translateEnvFiles(config, env, service+".env_file"), env...)
}

func (p *Project) translateEnvFiles(config types.ServiceConfig, explicit []container.Variable, where string) []container.Variable {
	v := p.variables
	lookup := v.lookupWith(explicit)
	values := map[string]string{}
	names := map[string]bool{}
	for _, file := range config.EnvFiles {
		if len(v.fromFiles)+len(names) > maxFileVariables {
			p.report.refuse("env_file", "the services have more than %d variables in all", maxFileVariables)
			return nil
		}
		inFile, err := p.readEnvFile(file, lookup, values)
		if err != nil {
			p.report.refuse(where, "%v", err)
		}
		for _, name := range inFile {
			names[name] = true
		}
	}
	var env []container.Variable
	for _, name := range sortedKeys(names) {
		if _, overridden := config.Environment[name]; overridden {
			continue
		}
		variable := fileVariable{service: config.Name, name: name}
		variable.value, variable.known = values[name]
		v.fromFiles = append(v.fromFiles, variable)
		v.secretUses[name] = where
		env = append(env, container.Variable{Name: name, Value: variable.reference()})
	}
	return env
}

// lookupWith returns what a service's env files can refer to: the project's variables, and then the service's environment.
func (v *variables) lookupWith(explicit []container.Variable) func(string) (string, bool) {
	texts := map[string]container.Text{}
	for _, variable := range explicit {
		texts[variable.Name] = variable.Value
	}
	return func(name string) (string, bool) {
		value, found := v.lookup(name)
		if text, isExplicit := texts[name]; isExplicit && !found {
			value, err := v.expand(text, v.localValues(text))
			return value, err == nil
		}
		return value, found
	}
}

// readEnvFile adds a file's variables to values, and returns their names. If this machine lacks it, they come from the lock file.
func (p *Project) readEnvFile(file types.EnvFile, lookup func(string) (string, bool), values map[string]string) ([]string, error) {
	key := path.Clean(file.Path)
	inFile, err := p.variables.readFile(p.localPath(file.Path), lookup, values)
	missing := errors.Is(err, fs.ErrNotExist)
	names, locked := p.lock.EnvFiles[key]
	switch {
	case err == nil:
		names = sortedKeys(inFile)
		maps.Copy(values, inFile)
	case missing && locked:
		p.report.warn(key, "missing, so the names of its variables come from %s", p.lock.path)
		for _, name := range names {
			delete(values, name)
		}
	case missing && !bool(file.Required):
		return nil, nil
	default:
		return nil, err
	}
	p.variables.envFiles[key] = names
	return names, nil
}

// assignFields gives each use of a secret variable a field with the value that Docker would give it. The field NAME has the value
// of ${NAME}, which may be unset, or else the one on which all env files agree. Each other value gets the field SERVICE.NAME.
func (v *variables) assignFields() {
	disputed := map[string]bool{}
	for name := range v.interpolated {
		if value, isSet := v.lookup(name); isSet {
			v.fields[name] = value
		}
	}
	for _, f := range v.fromFiles {
		if f.known && !v.interpolated[f.name] {
			earlier, found := v.fields[f.name]
			disputed[f.name] = disputed[f.name] || (found && earlier != f.value)
			v.fields[f.name] = f.value
		}
	}
	maps.DeleteFunc(v.fields, func(name, _ string) bool { return disputed[name] })

	for _, f := range v.fromFiles {
		field := f.name
		if v.needsOwnField(f) {
			field = f.ownField()
			v.ownFields = append(v.ownFields, field)
			v.report.warn("services."+f.service+".env_file", "%s has another value, or none, elsewhere in the project; "+
				"store this one as %s in the secret env, because all services that use %[1]s can get the field %[1]s", f.name, field)
		}
		if v.secretUses[f.ownField()] != "" {
			v.report.warn("services."+f.service+".env_file", "%s gets the value of the variable %s; rename one of them", f.name, f.ownField())
		}
		if f.known {
			v.fields[field] = f.value
		}
		v.required = append(v.required, container.Part{Variable: field})
	}
}

func (v *variables) needsOwnField(f fileVariable) bool {
	if !f.known {
		return slices.Contains(v.lock.ServiceVariables, f.ownField())
	}
	shared, isSet := v.fields[f.name]
	return !isSet || shared != f.value
}

// optionalFields returns the sorted names of the secret variables without which all services start.
func (v *variables) optionalFields() []string {
	optional := maps.Clone(v.interpolated)
	for _, name := range v.missingFrom(nil) {
		delete(optional, name)
	}
	return sortedKeys(optional)
}

// checkVariables runs when all uses are known.
func (p *Project) checkVariables() {
	v := p.variables
	sensitive := p.findSensitiveVariables()
	var usedBothWays []string
	// These are refused in development too, because the lock file is meant to be committed.
	const consequence = "but here its value would enter the image and the lock file; use another variable, or add %q to x-claviger.public"
	for _, name := range sortedKeys(v.publicUses) {
		where := v.publicUses[name]
		_, hasPassword := findPassword(container.Literal(v.publicValues[name]))
		isSecretToo := v.secretUses[name] != ""
		switch {
		case slices.Contains(p.report.public, name):
		case looksSecret(name), isSecretToo && (hasPassword || mayBeSecret(name)):
			p.report.refuse(where, "%s looks like a secret, "+consequence, name, name)
		case sensitive[name] != "":
			p.report.refuse(where, "%s is secret in %s, "+consequence, name, sensitive[name], name)
		case isSecretToo:
			usedBothWays = append(usedBothWays, name)
		}
	}
	if len(usedBothWays) > 0 {
		p.report.warn(strings.Join(usedBothWays, ", "), "public, because of a use in a key such as image, ports or volumes; "+
			"a service's environment and command still take the value from the secret env, so store the same one there")
	}
	v.warnOfFields(sensitive)
}

// findSensitiveVariables returns a place for each variable that is used as a password, whatever its own name is.
func (p *Project) findSensitiveVariables() map[string]string {
	sensitive := map[string]string{}
	for _, s := range p.services {
		for _, variable := range s.base.Env {
			if !holdsPassword(variable.Name) {
				continue
			}
			for _, name := range variableNames(variable.Value) {
				sensitive[name] = s.where + ".environment"
			}
		}
	}
	for _, name := range sortedKeys(p.model.Secrets) {
		sensitive[p.model.Secrets[name].Environment] = "secrets." + name
	}
	return sensitive
}

func (v *variables) warnOfFields(sensitive map[string]string) {
	atRisk := slices.DeleteFunc(v.optionalFields(), func(name string) bool {
		isPassword := holdsPassword(name) || sensitive[name] != ""
		return (!isPassword && v.fields[name] == "") || slices.Contains(v.report.public, name)
	})
	if len(atRisk) > 0 && !v.report.development {
		v.report.warn(strings.Join(atRisk, ", "), "optional, so production silently uses the default or an empty value unless the secret env has one; "+
			"write ${NAME:?} to require a password")
	}
	if missing := v.missingFrom(v.fields); len(missing) > 0 && v.report.development {
		v.report.warn(strings.Join(missing, ", "), "not set; unlike Docker, a guest needs a value, even if it is empty")
	}
	const project = "COMPOSE_PROJECT_NAME"
	if _, isSet := v.lookup(project); !isSet && (v.interpolated[project] || v.publicUses[project] != "") {
		v.report.warn(project, "only Docker sets this variable by itself; set it in .env")
	}
	if exceedsSecret(v.fields) {
		v.report.warn("", "the secret variables take more than the %d KiB of a secret; pass large values as files under secrets", api.MaxSecret>>10)
	}
}

func exceedsSecret(fields map[string]string) bool {
	size := 0
	for name, value := range fields {
		encoded, _ := json.Marshal(value) // a string always has an encoding
		size += len(name) + len(encoded) + len(`"":,`)
	}
	return size >= api.MaxSecret
}
