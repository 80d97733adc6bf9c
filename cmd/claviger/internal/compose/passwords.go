package compose

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/secretscan"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/lazyregexp"
)

// These patterns catch the usual accidents. They cannot recognize every secret.
var (
	secretName = lazyregexp.New(`(?i)PASSWORD|PASSWD|PASSPHRASE|SECRET|CREDENTIAL|(TOKEN|(^|_|DB|REQUIRE)PASS|_PWD|_PW)($|_)|` +
		`(API|APP|ACCESS|AUTH|PRIVATE|ENCRYPTION|MASTER|SIGNING|LICENSE|JWT)_?KEY`)
	nameOfLocation = lazyregexp.New(`(?i)_(FILE|PATH|DIR)$`)
	harmlessValue  = lazyregexp.New(`(?i)^(|yes|no|true|false|on|off|0|1|/run/secrets/.*)$`)
	// nameOfSetting matches a setting about a password, such as PASSWORD_MIN_LENGTH.
	nameOfSetting = lazyregexp.New(`(?i)_(URL|URI|ENDPOINT|LENGTH|SECONDS|MINUTES|HOURS|DAYS|TTL|LIFETIME|TIMEOUT|VALIDITY|EXPIR[A-Z]+(_IN)?|` +
		`TYPE|METHOD|ALGORITHM|ROUNDS|ITERATIONS|ENABLED|REQUIRED|POLICY|PROVIDER)$`)

	// These are wrong more often, so they only cause warnings.
	doubtfulName    = lazyregexp.New(`(?i)(KEYS?|_AUTH|SALT|PEPPER|MNEMONIC|SEED|PW|[^Y]PASS)$`)
	nameOfPublicKey = lazyregexp.New(`(?i)PUB(LIC|LISHABLE)?_?KEY|GPG|PGP`)
	doubtfulURL     = lazyregexp.New(`\w+://[^\s/:]+:[^\s/@$\x00]+@`) // with an email address as the user

	// In each of these, the first group names the password, and the second is its value.
	embeddedPasswords = []*lazyregexp.Regexp{
		lazyregexp.New(`(\w+://)[^\s/:@]*:([^\s/@$\x00][^\s/@\x00]*)@`),
		lazyregexp.New(`(\w+:)` + literalWord + `@tcp\(`), // Go's driver for MySQL
		lazyregexp.New(`(?i)([\w.-]*(?:password|passwd|requirepass|secret|token|api[_-]?key)|[;_]pwd)["']?(?: ?= ?|: )` + literalWord),
		lazyregexp.New(`(?i)(--[\w-]*(?:password|pass|secret|token|api-key)|requirepass|masterauth) +["']?([^\s"'$\x00\x60-]+)`),
		lazyregexp.New(`(?i)(Authorization): (?:Basic|Bearer) ` + literalWord),
		// The usual health checks have short flags.
		lazyregexp.New(`\b(mysql|mariadb)` + sameCommand + ` -p` + literalWord),
		lazyregexp.New(`\b(redis-cli|valkey-cli)` + sameCommand + ` -a +` + literalWord),
		lazyregexp.New(`\b(curl)` + sameCommand + ` (?:-u|--user) +[^\s:]+:` + literalWord),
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

func mayBeSecret(name string) bool {
	return doubtfulName.MatchString(name) && !nameOfPublicKey.MatchString(name)
}

// holdsPassword reports whether a literal value under a name is a password.
func holdsPassword(name string) bool { return looksSecret(name) && !nameOfSetting.MatchString(name) }

const useVariable = "write ${NAME} without a default, which the guest fills in from the cluster"

// checkLiteralVariable reports an environment variable with a password as its value, in its value, or as a default.
func (p *Project) checkLiteralVariable(variable container.Variable, where, remedy string) {
	_, found := findPassword(variable.Value)
	if found || (holdsPassword(variable.Name) && hasLiteral(variable.Value)) {
		p.report.exposed(where, variable.Name, variable.Name+" has a literal password or key", remedy)
	} else if doubtfulURL.MatchString(visibleText(variable.Value)) || (mayBeSecret(variable.Name) && hasLiteral(variable.Value)) {
		p.report.suspect(where, variable.Name, variable.Name+" may have a literal password or key")
	}
}

// checkLiterals reports a password in a command or in the content of a config.
func (p *Project) checkLiterals(where string, words ...container.Text) {
	if label, found := findPassword(joinWords(words)); found {
		p.report.exposed(where, where, "a literal password or key follows "+label, useVariable)
	}
}

// findPassword returns the label that precedes a password, such as a flag. It never returns the password.
func findPassword(text container.Text) (label string, found bool) {
	if name, found := findSecretDefault(text); found {
		return name, true
	}
	visible := visibleText(text)
	if secretscan.HasPrivateKey([]byte(visible)) {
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
		if holdsPassword(part.Variable) && strings.HasSuffix(part.Operator, "-") && hasLiteral(part.Operand) {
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

func joinWords(words []container.Text) container.Text {
	var joined container.Text
	for _, word := range words {
		joined = append(joined, word...)
		joined = append(joined, container.Part{Literal: " "})
	}
	return joined
}

// NewScanner returns a scanner that also knows the passwords of .env and the env files.
func (p *Project) NewScanner() *secretscan.Scanner {
	scanner := &secretscan.Scanner{}
	for _, values := range []map[string]string{p.variables.fields, p.variables.dotenv} {
		for _, name := range sortedKeys(values) {
			if holdsPassword(name) || mayBeSecret(name) {
				scanner.AddPassword(name, values[name])
			}
		}
	}
	return scanner
}

// scanCopies looks for secrets in bind mounts and configs.
func (p *Project) scanCopies() {
	scanner := p.NewScanner()
	named := newFileSet(p.namedSecretFiles)
	for _, t := range p.copies.trees {
		for _, name := range t.regularFiles() {
			file := filepath.Join(p.dir, name)
			finding, err := scanner.ScanFile(file)
			switch {
			case err != nil:
				p.report.refuse(t.where, "cannot copy %s into the image: %v", name, err)
			case finding == secretscan.PrivateKey:
				p.copiedKeys = append(p.copiedKeys, CopiedKey{File: file, InImage: t.pathInImage(name)})
			case finding != "":
				p.report.suspect(t.where, name, name+" has "+string(finding))
			case named.contains(file):
				p.report.suspect(t.where, name, "a Compose file in this folder keeps secrets in "+name)
			}
		}
	}
}

// CopiedKey is a file with a private key that would enter the image.
type CopiedKey struct{ File, InImage string }

// CopiedKeys returns the private keys in bind mounts and configs. The caller judges them, because image.conf can allow them.
func (p *Project) CopiedKeys() []CopiedKey { return p.copiedKeys }
