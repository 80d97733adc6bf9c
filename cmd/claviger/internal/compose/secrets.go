package compose

import (
	"errors"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// Secret is a secret that the guest's policy must have.
type Secret struct {
	Name     string
	Fields   []string // only for container.VariablesSecret: the variables without which a service does not start
	Optional []string // its other variables
}

// Secrets returns the secrets that the services need, sorted by name.
func (p *Project) Secrets() []Secret {
	var secrets []Secret
	for _, name := range p.manifest.Secrets() {
		secret := Secret{Name: name}
		if name == container.VariablesSecret {
			secret.Fields = p.variables.missingFrom(nil)
			secret.Optional = p.variables.optionalFields()
		}
		secrets = append(secrets, secret)
	}
	return secrets
}

// missingFrom returns the sorted names of the secret variables that are needed in addition to the given ones.
func (v *variables) missingFrom(fields map[string]string) []string {
	missing := map[string]bool{}
	for _, reference := range v.required {
		if _, err := (container.Text{reference}).Expand(fields); err != nil {
			missing[reference.Variable] = true
		}
	}
	return sortedKeys(missing)
}

// SecretValue is a secret for the development cluster. container.VariablesSecret has Fields, and all others have a Value.
type SecretValue struct {
	Name   string
	Value  []byte
	Fields map[string]string
}

// DevelopmentSecrets reads the values that Docker Compose would use on this machine. It leaves out the external secrets.
func (p *Project) DevelopmentSecrets() ([]SecretValue, error) {
	var values []SecretValue
	var problems []error
	for _, name := range p.manifest.Secrets() {
		secret := SecretValue{Name: name}
		var err error
		switch {
		case name == container.VariablesSecret:
			secret.Fields, err = p.variables.readSecretFields()
		case bool(p.model.Secrets[name].External):
			p.report.warn("secrets."+name, "it is external, so store it yourself with 'claviger secret put'")
			continue
		default:
			secret.Value, err = p.readSecret(name)
		}
		values = append(values, secret)
		problems = append(problems, err)
	}
	if err := errors.Join(problems...); err != nil {
		return nil, err
	}
	return values, nil
}

func (v *variables) readSecretFields() (map[string]string, error) {
	if missing := v.missingFrom(v.fields); len(missing) > 0 {
		return nil, fmt.Errorf("there is no value for %s; "+
			"add a line such as %s=value to .env, beside %s", strings.Join(missing, ", "), missing[0], v.report.file)
	}
	return v.fields, nil
}

func (p *Project) readSecret(name string) ([]byte, error) {
	source := p.model.Secrets[name]
	if source.Environment == "" {
		value, err := durable.Read(p.localPath(source.File), api.MaxSecret)
		if err != nil {
			return nil, fmt.Errorf("cannot read the secret %s: %w", name, err)
		}
		return value, nil
	}
	value, found := p.variables.lookup(source.Environment)
	if !found {
		return nil, fmt.Errorf("the secret %s has no value; set %s in .env or in the environment", name, source.Environment)
	}
	return []byte(value), nil
}
