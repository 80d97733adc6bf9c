package guestimage

import (
	"bytes"
	"context"
	"crypto/pbkdf2"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/container"
	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const (
	receiptCache  = "published" // a directory in the user's cache
	receiptRounds = 600_000     // of PBKDF2, because a value may be a password
)

// secretValue is a production secret from the command line.
type secretValue struct {
	file      string
	format    string
	content   []byte
	variables []string // the names of its fields
}

// receipt records what this user has last published as a secret, because only a guest can read the value back.
type receipt struct {
	history.Write
	Hash      []byte   `json:"hash"`
	Variables []string `json:"variables,omitempty"`
}

// storedSecret is what is known about a secret in the cluster. Its zero value describes one that was never stored.
type storedSecret struct {
	api.SecretInfo
	policyID string
	receipt  receipt
}

func (s storedSecret) isPresent() bool { return s.Version > 0 && !s.Deleted }

// isAsPublished reports whether the stored version is that of the receipt. That also holds if neither exists.
func (s storedSecret) isAsPublished() bool { return s.receipt.Compare(s.SecretInfo) == 0 }

func (p *publisher) readSecretValues() error {
	p.values = map[string]*secretValue{}
	if p.envFile != "" {
		p.values[container.VariablesSecret] = &secretValue{file: p.envFile, format: api.SecretFields}
	}
	for _, flag := range p.secretFiles {
		name, file, _ := strings.Cut(flag, "=")
		// The messages do not quote the flag, which may have the value itself.
		if api.CheckSecretName(name) != nil || !exists(file) {
			return cli.Usagef("--secret takes a secret's name and an existing file, as in --secret token=$HOME/token.txt")
		}
		if name == container.VariablesSecret || p.values[name] != nil {
			return cli.Usagef("--secret %s: name each secret once, and pass the variables with --env-file", name)
		}
		p.values[name] = &secretValue{file: file, format: api.SecretBytes}
	}
	for _, name := range slices.Sorted(maps.Keys(p.values)) {
		if err := p.readSecretValue(p.values[name]); err != nil {
			return err
		}
	}
	return nil
}

func (p *publisher) readSecretValue(v *secretValue) error {
	if isInside(p.dir, v.file) || (p.project != nil && p.project.HasSecretsIn(v.file)) {
		return cli.Usagef("%s belongs to the guest's folder, whose files are for development and can be copied into the image.\n"+
			"Put new values for production into a file outside %s", v.file, p.dir)
	}
	content, warnings, err := secretadmin.ReadFile(p.s, v.file, v.format)
	if err != nil {
		return err
	}
	for _, warning := range warnings {
		p.warn(v.file + ": " + warning)
	}
	v.content = content
	if v.format != api.SecretFields {
		return nil
	}
	var fields map[string]string
	if err := json.Unmarshal(content, &fields); err != nil {
		return err
	}
	v.variables = slices.Sorted(maps.Keys(fields))
	for _, needed := range p.neededSecrets() {
		for _, name := range needed.Variables {
			if value, isSet := fields[name]; isSet && value == "" {
				p.warn(v.file + ": " + name + " is EMPTY")
			}
		}
	}
	return nil
}

// isInside reports whether an existing file is below a directory, after following links.
func isInside(dir, file string) bool {
	resolve := func(path string) string {
		path, _ = filepath.Abs(path)
		path, _ = filepath.EvalSymlinks(path) // empty for a pipe or a missing file
		return path
	}
	return strings.HasPrefix(resolve(file), resolve(dir)+string(filepath.Separator))
}

func receiptFile(policyID, name string) (string, error) {
	return cachePath(fmt.Sprintf("%s/%x", receiptCache, sha256.Sum256([]byte(policyID+name))))
}

func (p *publisher) listStoredSecrets(ctx context.Context, policyID string) (map[string]storedSecret, error) {
	team, _, _ := govern.SplitName(p.policy)
	list, _, err := secretadmin.List(ctx, p.reader, team, policyID)
	if err != nil {
		return nil, err
	}
	stored := map[string]storedSecret{}
	for _, info := range list.Secrets {
		file, err := receiptFile(policyID, info.Name)
		if err != nil {
			return nil, err
		}
		s := storedSecret{SecretInfo: info, policyID: policyID}
		// A receipt counts as missing if a recovery has lost its write, and nobody has stored the secret since.
		if r := readReceipt(file); r.Compare(info) <= 0 {
			s.receipt = r
		}
		stored[info.Name] = s
	}
	return stored, nil
}

// checkSecrets fails if a service would lack a secret or a variable, or if a deleted or replaced value would return.
func (p *publisher) checkSecrets(stored map[string]storedSecret) error {
	for _, name := range slices.Sorted(maps.Keys(p.values)) {
		if stored[name].Deleted {
			return fmt.Errorf("the secret %s/%s has been DELETED, so it was not stored again.\nTo store a new value on purpose, use 'claviger secret put'", p.policy, name)
		}
		if err := p.checkFileIsCurrent(p.values[name], stored[name]); err != nil {
			return err
		}
	}
	for _, needed := range p.neededSecrets() {
		if needed.Name == container.VariablesSecret {
			if err := p.checkVariables(needed, stored); err != nil {
				return err
			}
		} else if p.values[needed.Name] == nil && !stored[needed.Name].isPresent() {
			return cli.Usagef("a service needs the secret %s, which %s does not have.\nAdd --secret %[1]s=FILE, with a file outside the folder", needed.Name, p.policy)
		}
	}
	return nil
}

// checkFileIsCurrent refuses a file that would replace a version which this user has not published from this machine. The file
// could bring back a password that somebody has replaced.
func (p *publisher) checkFileIsCurrent(v *secretValue, s storedSecret) error {
	if p.replaceSecrets || !s.isPresent() || s.isAsPublished() {
		return nil
	}
	hash, err := v.receiptHash(s.policyID, s.Name)
	if err != nil {
		return err
	}
	if bytes.Equal(hash, s.receipt.Hash) { // it is not stored again
		return nil
	}
	return fmt.Errorf("%s could undo version %d of the secret %s/%s, because this machine has no record that you published that version.\n"+
		"To keep it, leave this file out of the command. To replace it, bring ALL values in the file up to date, and add --replace-secrets",
		v.file, s.Version, p.policy, s.Name)
}

func (v *secretValue) receiptHash(policyID, name string) ([]byte, error) {
	salt := []byte("claviger/publish-receipt/v1 " + policyID + name)
	return pbkdf2.Key(sha256.New, string(v.content), salt, receiptRounds, sha256.Size)
}

// singleVariables returns the variables that have a secret env.NAME, or are about to get one.
func (p *publisher) singleVariables(stored map[string]storedSecret) (variables []string) {
	for _, variable := range p.application().OverridableVariables() {
		name := container.VariablesSecret + "." + variable
		if p.values[name] != nil || stored[name].Format == api.SecretBytes {
			variables = append(variables, variable)
		}
	}
	return variables
}

func (p *publisher) checkVariables(needed neededSecret, stored map[string]storedSecret) error {
	present := stored[needed.Name]
	known := p.singleVariables(stored)
	listMissing := func(names []string) string {
		return strings.Join(slices.DeleteFunc(slices.Clone(names), func(name string) bool { return slices.Contains(known, name) }), ", ")
	}
	source := "the policy " + p.policy
	advice := "Pass --env-file, with a file outside the folder that has a line NAME=value for each variable"
	switch given := p.values[needed.Name]; {
	case given != nil:
		for _, name := range given.variables {
			if slices.Contains(known, name) {
				p.warn(fmt.Sprintf("%s in %s has NO EFFECT, until you delete the secret %s/%s.%[1]s", name, given.file, p.policy, needed.Name))
			}
		}
		known = append(known, given.variables...)
		if dropped := listMissing(present.receipt.Variables); dropped != "" {
			p.warn(given.file + " DROPS variables that the running guest or an earlier image may need: " + dropped)
		}
		source = given.file
		advice = "Add a line NAME=value for each, and repeat the command"
	case present.isAsPublished():
		known = append(known, present.receipt.Variables...)
	case present.isPresent():
		if unknown := listMissing(needed.Variables); unknown != "" {
			p.warnOfUnknownVariables(present, unknown)
		}
		return nil
	}
	if missing := listMissing(needed.Variables); missing != "" {
		return cli.Usagef("%s lacks %s, without which a service does not start.\n%s", source, missing, advice)
	}
	if len(known) == 0 {
		return cli.Usagef("%s has no variables, and the services wait for at least one of %s.\n%s", source, listMissing(needed.Optional), advice)
	}
	if missing := listMissing(needed.Optional); missing != "" {
		p.warn(source + " lacks these optional variables, which will be empty or have their defaults: " + missing)
	}
	return nil
}

func (p *publisher) warnOfUnknownVariables(s storedSecret, variables string) {
	p.warn(fmt.Sprintf("version %d of the secret %s was stored elsewhere, so check yourself that it has %s", s.Version, s.Name, variables))
}

// storeSecrets stores the values that have changed since this user last published them.
func (p *publisher) storeSecrets(ctx context.Context, target *deployment) error {
	// The build has taken minutes, so check the policy and its secrets again.
	state, err := p.session.PlanPublish(ctx, target.policyID())
	if err != nil {
		return err
	}
	stored, err := p.listStoredSecrets(ctx, state.Policy)
	if err != nil {
		return err
	}
	if err := p.checkSecrets(stored); err != nil {
		return err
	}
	imageIsAllowed := len(p.result.Waiting) == 0
	for _, name := range slices.Sorted(maps.Keys(p.values)) {
		v := p.values[name]
		old := stored[name]
		hash, err := v.receiptHash(state.Policy, name)
		if err != nil {
			return err
		}
		switch {
		case bytes.Equal(hash, old.receipt.Hash): // so an old file does not undo a later 'secret put'
			p.s.Notice(fmt.Sprintf("%s has not changed since you stored it as version %d, so the secret %s stays at version %d.", v.file, old.receipt.Version, name, old.Version))
			if v.format == api.SecretFields && !old.isAsPublished() {
				p.warnOfUnknownVariables(old, "the variables of "+v.file)
			}
		case state.InForce.MayWrite([][]byte{p.signer.Wire}) != nil:
			p.result.Waiting = append(p.result.Waiting, p.requestStep(target, name))
		case imageIsAllowed:
			if err := p.storeSecret(ctx, state.Policy, name, old, hash); err != nil {
				return fmt.Errorf("the image is allowed, but storing the secret %s failed: %w", name, err)
			}
		}
	}
	return nil
}

// requestStep returns the step that stores a secret with the signatures of several approvers.
func (p *publisher) requestStep(target *deployment, name string) waitingStep {
	v := p.values[name]
	source, flag := "--raw --file", "its --secret"
	if v.format == api.SecretFields {
		source, flag = "--env-file", "--env-file"
	}
	request := strings.ReplaceAll(name, "/", "-") + ".request.json"
	return waitingStep{
		Says:    fmt.Sprintf("The secret %s needs other approvers too. Once it is stored, leave out %s. This starts the request", name, flag),
		Command: fmt.Sprintf("claviger secret put %s/%s %s %s%s --out %s", p.policy, name, source, remedy.Path(v.file), target.commandFlags, remedy.Path(request)),
	}
}

func (p *publisher) storeSecret(ctx context.Context, policyID, name string, old storedSecret, hash []byte) error {
	v := p.values[name]
	says := []string{fmt.Sprintf("version %d is the content of %s, which every build that the policy allows can read", old.Version+1, v.file)}
	if old.isPresent() {
		says = append(says, fmt.Sprintf("it REPLACES all of version %d, also for the running guest when a service restarts", old.Version))
	}
	if old.isPresent() && !old.isAsPublished() {
		says = append(says, "that version was stored elsewhere, so check that your file does not bring back older values")
	}
	if err := p.confirm(ctx, "Store the secret "+p.policy+"/"+name, says); err != nil {
		return err
	}
	version, warnings, err := secretadmin.Put(ctx, p.cluster, p.key, secretadmin.Write{
		Policy: p.policy, PolicyID: policyID, Name: name, Format: v.format, Value: v.content, Expected: &old.Version,
	})
	if err != nil {
		return err
	}
	for _, warning := range warnings {
		p.warn(v.file + ": " + warning.Text)
	}
	if err := p.recordPublished(ctx, policyID, name, version, hash); err != nil {
		p.warn("the next run will not know that you have stored this secret: " + err.Error())
	}
	return nil
}

// recordPublished writes the receipt for a version that this command has just stored. Only the cluster knows its epoch and time.
func (p *publisher) recordPublished(ctx context.Context, policyID, name string, version uint64, hash []byte) error {
	stored, err := p.listStoredSecrets(ctx, policyID)
	if err != nil {
		return err
	}
	write := history.Write{Version: version, Epoch: stored[name].Epoch, Time: stored[name].Time}
	return writeReceipt(policyID, name, receipt{write, hash, p.values[name].variables})
}

// readReceipt returns the zero value for a missing or damaged file.
func readReceipt(file string) (r receipt) {
	text, _ := os.ReadFile(file)
	info, err := os.Stat(file)
	if err != nil || json.Unmarshal(text, &r) != nil {
		return receipt{}
	}
	if r.Time.IsZero() { // releases up to 0.13.0 have recorded only the version
		r.Time = info.ModTime()
	}
	return r
}

func writeReceipt(policyID, name string, r receipt) error {
	file, err := receiptFile(policyID, name)
	if err != nil {
		return err
	}
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
		return err
	}
	return durable.Replace(file, text, 0o600)
}
