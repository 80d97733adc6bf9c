//go:build linux

package guest

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/claviger/claviger/kds/api"
)

// fetchMergedSecret reads a secret with fields, in which each plain secret NAME.FIELD adds or replaces one field. No person can read
// a secret, so this is the only way to change one field without knowing the others.
func (sess *session) fetchMergedSecret(ctx context.Context, name string) ([]byte, error) {
	var list api.SecretList
	err := sess.withTimeout(ctx, func(ctx context.Context) (err error) {
		list, err = sess.client.Secrets(ctx, api.SecretListRequest{Constraint: sess.policy})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", name, err)
	}
	if list.Unconfirmed { // the list may lack a secret that the approvers restore before the following reads
		return nil, fmt.Errorf("secret %s: a recovery has lost entries, perhaps a change of a secret; ask the approvers to run 'claviger repair'", name)
	}
	hasBase := slices.ContainsFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == name && !info.Deleted })
	singles := slices.DeleteFunc(list.Secrets, func(info api.SecretInfo) bool {
		return !strings.HasPrefix(info.Name, name+".") || info.Format != api.SecretBytes
	})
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
