package adminapi

import (
	"bytes"
	"context"
	"unicode/utf8"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/kds/api"
)

type secretListReply struct {
	Secrets     []api.SecretInfo `json:"secrets"`
	Unconfirmed bool             `json:"unconfirmed"`
	withWarnings
}

func (r *request) listSecrets(ctx context.Context) (reply, error) {
	list, _, err := secretadmin.List(ctx, r.newReader(), r.team, r.nameOrID())
	return &secretListReply{Secrets: append([]api.SecretInfo{}, list.Secrets...), Unconfirmed: list.Unconfirmed}, err
}

// secretTarget names the secret that a request changes.
type secretTarget struct {
	Name     string  `json:"name"`
	Expected *uint64 `json:"expected_version"`
}

type secretRequest struct {
	secretTarget
	Value  string             `json:"value"`
	Base64 []byte             `json:"base64"`
	Fields map[string]*string `json:"fields"` // pointers, so that null is not stored as an empty text
}

type storedSecretReply struct {
	Name    string `json:"name"`
	Version uint64 `json:"version"`
	withWarnings
}

func (r *request) putSecret(ctx context.Context) (reply, error) {
	var in secretRequest
	if err := r.decodeBody(&in); err != nil {
		return nil, err
	}
	format, value, err := in.content()
	if err != nil {
		return nil, err
	}
	defer clear(value)
	// encoding/json replaces half of a surrogate pair without an error, and nobody can read a secret back to notice that.
	if len(in.Base64) == 0 && bytes.Contains(value, []byte(string(utf8.RuneError))) {
		return nil, invalidf("the value has U+FFFD or half of a surrogate pair, so it was probably damaged; send any bytes as base64")
	}

	return r.changeSecret(ctx, in.secretTarget, format, value)
}

func (r *request) deleteSecret(ctx context.Context) (reply, error) {
	var in secretTarget
	if err := r.decodeBody(&in); err != nil {
		return nil, err
	}
	return r.changeSecret(ctx, in, "", nil)
}

// changeSecret writes the next version of a secret. Without a format, that version is a deletion.
func (r *request) changeSecret(ctx context.Context, in secretTarget, format string, value []byte) (reply, error) {
	if err := api.CheckSecretName(in.Name); err != nil {
		return nil, err
	}
	change, command := secretadmin.Put, "put"
	if format == "" {
		change, command = secretadmin.Delete, "delete"
	}
	r.logged = append(r.logged, "secret", in.Name)
	version, warnings, err := change(ctx, r.cluster, r.srv.key, secretadmin.Write{
		Policy: r.name, PolicyID: r.id, Name: in.Name, Format: format, Value: value, Expected: in.Expected,
	})
	if admin.Code(err) == admin.CodeNotAuthorized {
		return nil, problemf(admin.CodeNotAuthorized, "nothing was changed: the key %s cannot change a secret of %s "+
			"alone. Use a writer's server, or collect the approvers' signatures with 'claviger secret %s --out'",
			r.srv.signer, r.name, command)
	}
	if err != nil {
		return nil, err
	}
	r.logged = append(r.logged, "version", version)
	out := &storedSecretReply{Name: in.Name, Version: version}
	out.addWarnings(warnings...)
	return out, nil
}

func (in *secretRequest) content() (format string, value []byte, err error) {
	switch {
	case !exactlyOne(in.Value != "", len(in.Base64) > 0, len(in.Fields) > 0):
		return "", nil, invalidf("give exactly one of value, base64 and fields; it must not be empty")
	case in.Value != "":
		return api.SecretBytes, []byte(in.Value), nil
	case len(in.Base64) > 0:
		return api.SecretBytes, in.Base64, nil
	}
	fields := map[string]string{}
	for name, text := range in.Fields {
		if name == "" || text == nil {
			return "", nil, invalidf("each of the fields needs a name, and a text that is not null")
		}
		fields[name] = *text
	}
	value, err = secretadmin.EncodeFields(fields)
	return api.SecretFields, value, err
}
