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

// kv serves a path below secret/.
func (s *server) kv(r *http.Request, path string) (reply, error) {
	kind, name, _ := strings.Cut(path, "/")
	query := r.URL.Query()
	list, badList := strconv.ParseBool(cmp.Or(query.Get("list"), "false"))
	version, badVersion := strconv.ParseInt(cmp.Or(query.Get("version"), "0"), 10, 64)
	list = list || r.Method == "LIST"
	for option := range query {
		if option != "list" && (option != "version" || kind != "data") {
			return reply{}, badRequest("the Claviger agent does not support the option %.64q here", option)
		}
	}
	switch {
	case r.Method != http.MethodGet && r.Method != "LIST":
		return reply{}, refuse(http.StatusForbidden, "permission denied: a guest only reads secrets. "+
			"A writer of the policy changes them with 'claviger secret put' and 'claviger secret delete'")
	case badList != nil:
		return reply{}, badRequest("list is neither true nor false")
	case badVersion != nil:
		return reply{}, badRequest("version is not a number")
	case kind == "metadata" && list:
		if name != "" && !strings.HasSuffix(name, "/") {
			name += "/"
		}
		return s.resolve(r.Context(), name, s.list)
	case (kind != "data" && kind != "metadata") || list:
		return reply{}, badRequest("secret/ is KV version 2: read secret/data/NAME or secret/metadata/NAME, or list secret/metadata/")
	}
	return s.resolve(r.Context(), name, func(ctx context.Context, name string) (reply, error) {
		switch {
		case api.CheckSecretName(name) != nil: // Spring asks for names such as application,prod, and goes on after a 404
			return reply{}, cmp.Or(s.agent.Status(), agent.ErrNotFound)
		case kind == "metadata":
			return s.metadata(ctx, name)
		}
		return s.read(ctx, name, uint64(max(version, 0)))
	})
}

// resolve looks up a secret, or a folder with its last slash. The path may begin with the name of the guest's policy, as in
// 'claviger secret put'. Below the name of another policy, a missing secret is a refusal.
func (s *server) resolve(ctx context.Context, path string, look func(context.Context, string) (reply, error)) (reply, error) {
	parts := strings.SplitN(path, "/", 3)
	if len(parts) < 3 {
		return look(ctx, path)
	}
	first, below := parts[0]+"/"+parts[1], parts[2]
	if _, _, ok := govern.SplitName(first); !ok {
		return look(ctx, path)
	}
	own, err := s.agent.PolicyName(ctx, s.agent.Policy)
	if err != nil {
		return reply{}, err
	}
	if first == own {
		if answer, err := look(ctx, below); !errors.Is(err, agent.ErrNotFound) {
			return answer, err
		}
	}
	if answer, err := look(ctx, path); first == own || !errors.Is(err, agent.ErrNotFound) {
		return answer, err
	}
	switch other, err := s.agent.PolicyName(ctx, first); {
	case err != nil:
		return reply{}, err
	case other != "":
		return reply{}, refuse(http.StatusForbidden, "permission denied: %s is another policy, and this guest reads only the secrets of %s", other, own)
	}
	return reply{}, agent.ErrNotFound
}

// read answers for a version, or for the newest with 0.
func (s *server) read(ctx context.Context, name string, version uint64) (reply, error) {
	secret, err := s.agent.SecretAtLeast(ctx, name, version)
	switch {
	case errors.Is(err, agent.ErrNotFound):
		if info, _ := s.info(ctx, name); info != nil && info.Deleted && version <= info.Version { // without the list, the plain 404 is still true
			return reply{http.StatusNotFound, &envelope{Data: secretData{nil, metadataOf(info)}}}, nil
		}
		return reply{}, err
	case err != nil:
		return reply{}, err
	case version != 0 && version < secret.Version:
		return reply{}, badRequest("the cluster keeps only the newest version of a secret, which is %d", secret.Version)
	}
	return data(secretData{fieldsOf(secret.Value), metadataOf(&secret.SecretInfo)}), nil
}

// fieldsOf gives a value the form of Vault's secrets, which are JSON objects.
func fieldsOf(value []byte) any {
	if text, err := textfile.Text(value); err == nil && bytes.HasPrefix(bytes.TrimSpace(text), []byte("{")) && utf8.Valid(text) && json.Valid(text) {
		return json.RawMessage(text)
	}
	if !utf8.Valid(value) { // a JSON string would change it
		return struct {
			Value []byte `json:"value_base64"`
		}{value}
	}
	return struct {
		Value string `json:"value"`
	}{string(value)}
}

// secrets is the list of all secrets. A list that may lack some is refused, because a missing name means 404.
func (s *server) secrets(ctx context.Context) ([]api.SecretInfo, error) {
	list, err := s.agent.Secrets(ctx)
	if err == nil && list.Unconfirmed {
		err = refuse(http.StatusServiceUnavailable, "a recovery of the cluster has lost entries, so secrets may be missing: "+
			"the approvers confirm them with 'claviger policy registers'")
	}
	return list.Secrets, err
}

// info describes a secret, also a deleted one.
func (s *server) info(ctx context.Context, name string) (*api.SecretInfo, error) {
	all, err := s.secrets(ctx)
	if err != nil {
		return nil, err
	}
	i := slices.IndexFunc(all, func(info api.SecretInfo) bool { return info.Name == name })
	if i < 0 {
		return nil, agent.ErrNotFound
	}
	return &all[i], nil
}

func (s *server) metadata(ctx context.Context, name string) (reply, error) {
	info, err := s.info(ctx, name)
	if err != nil {
		return reply{}, err
	}
	m := metadataOf(info)
	return data(object{"current_version": m.Version, "oldest_version": m.Version, "max_versions": 1, "cas_required": false, "custom_metadata": nil,
		"delete_version_after": "0s", "created_time": m.CreatedTime, "updated_time": m.CreatedTime, "versions": object{strconv.FormatUint(m.Version, 10): m}}), nil
}

// list names the secrets and folders in a folder.
func (s *server) list(ctx context.Context, folder string) (reply, error) {
	all, err := s.secrets(ctx)
	if err != nil {
		return reply{}, err
	}
	var keys []string
	for _, info := range all {
		if below, ok := strings.CutPrefix(info.Name, folder); ok && !info.Deleted {
			keys = append(keys, strings.SplitAfterN(below, "/", 2)[0])
		}
	}
	if len(keys) == 0 {
		return reply{}, agent.ErrNotFound
	}
	slices.Sort(keys)
	return data(object{"keys": slices.Compact(keys)}), nil
}
