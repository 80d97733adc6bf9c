package secret

import (
	"context"
	"fmt"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/kds/api"
)

// Write is the next version of a secret.
type Write struct {
	Policy   string // its name
	PolicyID string // if empty, the policy is looked up by its name
	Name     string
	Format   string // api.SecretBytes or api.SecretFields
	Value    []byte
}

// Put stores a secret as 'claviger secret put' does, with one key that must suffice alone. Its warnings never quote the value.
func Put(ctx context.Context, cluster connect.Flags, key string, w Write) (version uint64, warnings []string, err error) {
	f := writeFlags{s: cluster.Streams, cluster: cluster, keys: []string{key}, id: w.PolicyID}
	v := &value{format: w.Format, bytes: w.Value}
	if w.Format == api.SecretBytes {
		for _, oddity := range files.Oddities(w.Value) {
			v.notes = append(v.notes, "the value "+oddity)
		}
	}
	out, err := f.putValue(ctx, path{w.Policy, w.Name}, v)
	if err != nil {
		return 0, nil, err
	}
	return out.Version, out.Notes, nil
}

// codedError has one of the stable codes of package admin.
type codedError struct {
	error
	code string
}

func (e codedError) Reason() string { return e.code }
func (e codedError) Unwrap() error  { return e.error }

func errorWithCode(code, format string, args ...any) error {
	return codedError{fmt.Errorf(format, args...), code}
}
