package compose

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/compose/images"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/kds/api"
)

// Secret is a secret that the guest's policy must have.
type Secret struct {
	Name   string
	Fields []string // only for container.VariablesSecret: the variables without which a service does not start
}

// Secrets returns the secrets that the services need, sorted by name.
func (p *Project) Secrets() []Secret {
	var secrets []Secret
	for _, name := range p.manifest.Secrets() {
		secret := Secret{Name: name}
		if name == container.VariablesSecret {
			secret.Fields = p.variables.missingFrom(nil)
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
	fields := map[string]string{}
	for name := range v.secretUses {
		value, found := v.envFileValue[name]
		if !found {
			value, found = v.lookup(name)
		}
		if found {
			fields[name] = value
		}
	}
	if missing := v.missingFrom(fields); len(missing) > 0 {
		return nil, fmt.Errorf("there is no value for %s; "+
			"add a line such as %s=value to .env, beside %s", strings.Join(missing, ", "), missing[0], v.report.file)
	}
	return fields, nil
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

// These patterns catch the usual accidents. They cannot recognize every secret.
var (
	secretName = regexp.MustCompile(`(?i)PASSWORD|PASSWD|PASSPHRASE|SECRET|CREDENTIAL|(TOKEN|(^|_|DB|REQUIRE)PASS|_PWD|_PW)($|_)|` +
		`(API|APP|ACCESS|AUTH|PRIVATE|ENCRYPTION|MASTER|SIGNING|LICENSE|JWT)_?KEY`)
	nameOfLocation = regexp.MustCompile(`(?i)_(FILE|PATH|DIR)$`)
	harmlessValue  = regexp.MustCompile(`(?i)^(|yes|no|true|false|on|off|0|1|/run/secrets/.*)$`)

	// In each of these, the first group names the password, and the second is its value.
	embeddedPasswords = []*regexp.Regexp{
		regexp.MustCompile(`(\w+://)[^\s/:@]*:([^\s/@$\x00][^\s/@\x00]*)@`),
		regexp.MustCompile(`(\w+:)` + literalWord + `@tcp\(`), // Go's driver for MySQL
		regexp.MustCompile(`(?i)([\w.-]*(?:password|passwd|requirepass|secret|token|api[_-]?key)|[;_]pwd)["']?(?: ?= ?|: )` + literalWord),
		regexp.MustCompile(`(?i)(--[\w-]*(?:password|pass|secret|token|api-key)|requirepass|masterauth) +["']?([^\s"'$\x00\x60-]+)`),
		regexp.MustCompile(`(?i)(Authorization): (?:Basic|Bearer) ` + literalWord),
		// The usual health checks have short flags.
		regexp.MustCompile(`\b(mysql|mariadb)` + sameCommand + ` -p` + literalWord),
		regexp.MustCompile(`\b(redis-cli|valkey-cli)` + sameCommand + ` -a +` + literalWord),
		regexp.MustCompile(`\b(curl)` + sameCommand + ` (?:-u|--user) +[^\s:]+:` + literalWord),
	}
)

// Parts of embeddedPasswords.
const (
	literalWord = `["']?([^\s"'$\x00\x60;&]+)` // neither a secret variable nor a shell's substitution with $ or a backquote
	sameCommand = `[^;&|\n]*?`
)

func looksSecret(name string) bool {
	return secretName.MatchString(name) && !nameOfLocation.MatchString(name)
}

const useVariable = "write ${NAME} without a default, which the guest fills in from the cluster"

// checkLiteralVariable reports an environment variable with a password as its value, in its value, or as a default.
func (p *Project) checkLiteralVariable(variable container.Variable, where, remedy string) {
	_, found := findPassword(variable.Value)
	if found || (looksSecret(variable.Name) && hasLiteral(variable.Value)) {
		p.report.exposed(where, variable.Name, variable.Name+" has a literal password or key", remedy)
	}
}

// checkLiterals reports a password in a command or in the content of a config.
func (p *Project) checkLiterals(where string, words ...container.Text) {
	var joined container.Text
	for _, word := range words {
		joined = append(joined, word...)
		joined = append(joined, container.Part{Literal: " "})
	}
	if label, found := findPassword(joined); found {
		p.report.exposed(where, where, "a literal password or key follows "+label, useVariable)
	}
}

// findPassword returns the label that precedes a password, such as a flag. It never returns the password.
func findPassword(text container.Text) (label string, found bool) {
	if name, found := findSecretDefault(text); found {
		return name, true
	}
	visible := visibleText(text)
	if images.HasPrivateKey([]byte(visible)) {
		return "the header of a private key", true
	}
	for _, pattern := range embeddedPasswords {
		matches := pattern.FindAllStringSubmatch(visible, -1)
		i := slices.IndexFunc(matches, func(match []string) bool { return !harmlessValue.MatchString(match[2]) })
		if i >= 0 {
			return matches[i][1], true
		}
	}
	return "", false
}

func findSecretDefault(text container.Text) (name string, found bool) {
	for _, part := range text {
		if looksSecret(part.Variable) && strings.HasSuffix(part.Operator, "-") && hasLiteral(part.Operand) {
			return part.Variable, true
		}
		if name, found := findSecretDefault(part.Operand); found {
			return name, true
		}
	}
	return "", false
}

func hasLiteral(text container.Text) bool {
	return !harmlessValue.MatchString(strings.ReplaceAll(visibleText(text), marker, ""))
}
