package vault

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/claviger/claviger/cmd/internal/agent"
	"github.com/claviger/claviger/internal/textfile"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// versionMetadata describes one version of a secret.
type versionMetadata struct {
	Version        uint64    `json:"version"`
	CreatedTime    time.Time `json:"created_time"`
	DeletionTime   string    `json:"deletion_time"`
	Destroyed      bool      `json:"destroyed"`
	CustomMetadata *struct{} `json:"custom_metadata"`
}

type secretData struct {
	Data     any             `json:"data"`
	Metadata versionMetadata `json:"metadata"`
}

func metadataOf(info *api.SecretInfo) versionMetadata {
	m := versionMetadata{Version: info.Version, CreatedTime: info.Time.UTC()}
	if info.Deleted {
		m.DeletionTime = m.CreatedTime.Format(time.RFC3339Nano)
	}
	return m
}

// serveKV serves a path below secret/.
func (s *server) serveKV(r *http.Request, path string) (reply, error) {
	kind, name, _ := strings.Cut(path, "/")
	query := r.URL.Query()
	isList, listErr := strconv.ParseBool(cmp.Or(query.Get("list"), "false"))
	version, versionErr := strconv.ParseInt(cmp.Or(query.Get("version"), "0"), 10, 64)
	isList = isList || r.Method == "LIST"
	for option := range query {
		supported := option == "list" || (option == "version" && kind == "data")
		if !supported {
			return reply{}, badRequest("the Claviger agent does not support the option %.64q here", option)
		}
	}
	switch {
	case r.Method != http.MethodGet && r.Method != "LIST":
		return reply{}, httpErrorf(http.StatusForbidden, "permission denied: a guest only reads secrets. "+
			"A writer of the policy changes them with 'claviger secret put' and 'claviger secret delete'")
	case listErr != nil:
		return reply{}, badRequest("list is neither true nor false")
	case versionErr != nil:
		return reply{}, badRequest("version is not a number")
	case kind == "metadata" && isList:
		if name != "" && !strings.HasSuffix(name, "/") {
			name += "/"
		}
		return s.resolveSecretPath(r.Context(), name, s.listFolder)
	case (kind != "data" && kind != "metadata") || isList:
		return reply{}, badRequest("secret/ is KV version 2: read secret/data/NAME or secret/metadata/NAME, or list secret/metadata/")
	}
	return s.resolveSecretPath(r.Context(), name, func(ctx context.Context, name string) (reply, error) {
		switch {
		case api.CheckSecretName(name) != nil: // Spring asks for names such as application,prod, and continues only after a 404
			return reply{}, cmp.Or(s.agent.Status(), agent.ErrNotFound)
		case kind == "metadata":
			return s.readMetadata(ctx, name)
		}
		return s.readSecret(ctx, name, uint64(max(version, 0))) // a negative version, like 0, means the newest
	})
}

// resolveSecretPath calls lookUp for the path of a secret, or of a folder, which ends with a slash. As with 'claviger secret put',
// the path may begin with the name of the guest's policy. If it begins with the name of another policy and nothing is found, the
// result is 403 instead of 404.
func (s *server) resolveSecretPath(ctx context.Context, path string, lookUp func(context.Context, string) (reply, error)) (reply, error) {
	parts := strings.SplitN(path, "/", 3)
	if len(parts) < 3 {
		return lookUp(ctx, path)
	}
	prefix := parts[0] + "/" + parts[1] // possibly the name of a policy, as team/name
	below := parts[2]
	if _, _, ok := govern.SplitName(prefix); !ok {
		return lookUp(ctx, path)
	}

	own, err := s.agent.PolicyName(ctx, s.agent.Policy)
	if err != nil {
		return reply{}, err
	}
	// Try the path without the name of the guest's own policy first, and then the whole path.
	if prefix == own {
		if answer, err := lookUp(ctx, below); !errors.Is(err, agent.ErrNotFound) {
			return answer, err
		}
	}
	if answer, err := lookUp(ctx, path); prefix == own || !errors.Is(err, agent.ErrNotFound) {
		return answer, err
	}

	// Nothing was found, and the prefix is not the guest's own policy. Check whether it names another one.
	other, err := s.agent.PolicyName(ctx, prefix)
	if err != nil {
		return reply{}, err
	}
	if other != "" {
		return reply{}, httpErrorf(http.StatusForbidden, "permission denied: %s is another policy, and this guest reads only the secrets of %s", other, own)
	}
	return reply{}, agent.ErrNotFound
}

// readSecret answers a read of one version of a secret, or of the newest one if version is 0.
func (s *server) readSecret(ctx context.Context, name string, version uint64) (reply, error) {
	secret, err := s.agent.SecretAtLeast(ctx, name, version)
	switch {
	case errors.Is(err, agent.ErrNotFound):
		// For a deleted secret, Vault's 404 includes the metadata. If the list is unavailable, a plain 404 is still correct.
		info, _ := s.secretInfo(ctx, name)
		if info != nil && info.Deleted && version <= info.Version {
			return reply{status: http.StatusNotFound, body: &envelope{Data: secretData{Metadata: metadataOf(info)}}}, nil
		}
		return reply{}, err
	case err != nil:
		return reply{}, err
	case version != 0 && version < secret.Version:
		return reply{}, badRequest("the cluster keeps only the newest version of a secret, which is %d", secret.Version)
	}
	agent.TraceVersion(ctx, secret.Version)
	return dataReply(secretData{Data: fieldsOf(secret.Value), Metadata: metadataOf(&secret.SecretInfo)}), nil
}

// fieldsOf converts a secret's value into a JSON object, as Vault's clients expect. A value that is already a JSON object is
// returned as it is. Any other value becomes the member "value", or "value_base64" if it is not UTF-8.
func fieldsOf(value []byte) any {
	if text, err := textfile.Text(value); err == nil && isJSONObject(text) {
		return json.RawMessage(text)
	}
	if !utf8.Valid(value) { // a JSON string would corrupt it
		return struct {
			Value []byte `json:"value_base64"`
		}{value}
	}
	return struct {
		Value string `json:"value"`
	}{string(value)}
}

func isJSONObject(text []byte) bool {
	return bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) && utf8.Valid(text) && json.Valid(text)
}

// allSecrets lists all secrets. It refuses a list that may be incomplete, because a missing name would result in a false 404.
func (s *server) allSecrets(ctx context.Context) ([]api.SecretInfo, error) {
	list, err := s.agent.Secrets(ctx)
	if err != nil {
		return list.Secrets, err
	}
	if list.Unconfirmed {
		return list.Secrets, httpErrorf(http.StatusServiceUnavailable, "a recovery of the cluster has lost entries, so secrets may be missing: "+
			"the approvers confirm them with 'claviger repair'")
	}
	return list.Secrets, nil
}

// secretInfo describes a secret, even if it is deleted.
func (s *server) secretInfo(ctx context.Context, name string) (*api.SecretInfo, error) {
	all, err := s.allSecrets(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(info api.SecretInfo) bool { return info.Name == name })
	if i < 0 {
		return nil, agent.ErrNotFound
	}
	return &all[i], nil
}

func (s *server) readMetadata(ctx context.Context, name string) (reply, error) {
	info, err := s.secretInfo(ctx, name)
	if err != nil {
		return reply{}, err
	}
	m := metadataOf(info)
	return dataReply(object{
		"current_version":      m.Version,
		"oldest_version":       m.Version,
		"max_versions":         1,
		"cas_required":         false,
		"custom_metadata":      nil,
		"delete_version_after": "0s",
		"created_time":         m.CreatedTime,
		"updated_time":         m.CreatedTime,
		"versions":             object{strconv.FormatUint(m.Version, 10): m},
	}), nil
}

// listFolder answers with the names of the secrets and subfolders in a folder.
func (s *server) listFolder(ctx context.Context, folder string) (reply, error) {
	all, err := s.allSecrets(ctx)
	if err != nil {
		return reply{}, err
	}
	var keys []string
	for _, info := range all {
		if below, ok := strings.CutPrefix(info.Name, folder); ok && !info.Deleted {
			keys = append(keys, strings.SplitAfterN(below, "/", 2)[0]) // a secret's name, or a subfolder's with its slash
		}
	}
	if len(keys) == 0 {
		return reply{}, agent.ErrNotFound
	}
	slices.Sort(keys)
	return dataReply(object{"keys": slices.Compact(keys)}), nil
}
