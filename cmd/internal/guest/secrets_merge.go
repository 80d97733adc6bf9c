//go:build linux

package guest

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/claviger/claviger/internal/durable"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
)

const maxMergeList = 16 << 20

// fetchMergedSecret reads a secret with fields, in which each plain secret NAME.FIELD adds or replaces one field. No person can read
// a secret, so this is the only way to change one field without knowing the others.
//
// Only the fields that listFile names are merged, so an unrelated secret such as env.gpg is never read. The names are in a file because
// those of a large Compose project would not fit into an argument.
func (sess *session) fetchMergedSecret(ctx context.Context, name, listFile string) ([]byte, error) {
	listed, err := durable.Read(listFile, maxMergeList)
	if err != nil {
		return nil, fmt.Errorf("secret %s: the list of fields to merge: %w", name, err)
	}
	listed, err = textfile.Text(listed)
	if err != nil {
		return nil, fmt.Errorf("secret %s: the list of fields to merge: %w", name, err)
	}
	isListed := map[string]bool{}
	for field := range strings.FieldsSeq(string(listed)) {
		isListed[name+"."+field] = true
	}
	hasBase, singles, err := sess.findMergedSecrets(ctx, name, isListed)
	if err != nil {
		return nil, err
	}
	if len(singles) == 0 {
		return sess.fetchSecretValue(ctx, secretSpec{name: name})
	}

	fields := map[string]string{}
	if hasBase {
		fields, err = sess.fetchFields(ctx, name)
		if err != nil {
			return nil, err
		}
	}
	for _, single := range singles {
		if err := sess.mergeField(ctx, fields, strings.TrimPrefix(single.Name, name+"."), single.Name); err != nil {
			return nil, err
		}
	}
	return json.Marshal(fields)
}

// findMergedSecrets reports whether the named secret exists, and returns the listed secrets that have a plain value.
func (sess *session) findMergedSecrets(ctx context.Context, name string, isListed map[string]bool) (hasBase bool, singles []api.SecretInfo, err error) {
	var list api.SecretList
	err = sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		list, err = sess.client.Secrets(ctx, api.SecretListRequest{Constraint: sess.policy})
		return err
	})
	if err != nil {
		return false, nil, fmt.Errorf("secret %s: %w", name, err)
	}
	if list.Unconfirmed { // the list may lack a secret that the approvers restore before the following reads
		return false, nil, fmt.Errorf("secret %s: a recovery has lost entries, perhaps a change of a secret; ask the approvers to run 'claviger repair'", name)
	}
	hasBase = slices.ContainsFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == name && !info.Deleted })
	singles = slices.DeleteFunc(list.Secrets, func(info api.SecretInfo) bool {
		return !isListed[info.Name] || info.Format != api.SecretBytes
	})
	return hasBase, singles, nil
}

func (sess *session) fetchFields(ctx context.Context, name string) (map[string]string, error) {
	s, err := sess.fetchSecret(ctx, name)
	if err != nil {
		return nil, err
	}
	defer clear(s.Value)
	return s.Fields()
}

// mergeField sets a field to the value of a secret. JSON cannot carry binary data, and falling back to the old value or to a default
// could leave a leaked or empty password in use. So such a value is an error.
func (sess *session) mergeField(ctx context.Context, fields map[string]string, field, name string) error {
	s, err := sess.fetchSecret(ctx, name)
	if err != nil {
		return err
	}
	defer clear(s.Value)
	if !utf8.Valid(s.Value) {
		return fmt.Errorf("the secret %s is not UTF-8 text, so it cannot be the field %s: store it as text, or under another name", name, field)
	}
	fields[field] = string(s.Value)
	return nil
}
