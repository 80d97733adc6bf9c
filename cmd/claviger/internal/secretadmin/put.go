package secretadmin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// Write is the next version of a secret.
type Write struct {
	Policy   string // its name
	PolicyID string // if empty, the policy is looked up by its name
	Name     string
	Format   string // api.SecretBytes or api.SecretFields
	Value    []byte
	// Expected is the version that the secret must have now, or nil for any. A name that was never used has version 0.
	Expected *uint64
}

// Put stores a secret as 'claviger secret put' does, with one key that must suffice alone. Its warnings never quote the value.
func Put(ctx context.Context, cluster connect.Flags, key string, w Write) (version uint64, warnings gate.Warnings, err error) {
	f := WriteFlags{s: cluster.Streams, cluster: cluster, keys: []string{key}, id: w.PolicyID, expected: w.Expected}
	v := &value{format: w.Format, bytes: w.Value}
	if w.Format == api.SecretBytes {
		for _, oddity := range files.Oddities(w.Value) {
			v.notes = append(v.notes, "the value "+oddity)
		}
	}
	out, err := f.putValue(ctx, Path{w.Policy, w.Name}, v)
	if err != nil {
		return 0, nil, err
	}
	return out.Version, out.Warnings, nil
}

// Delete is like Put, but deletes the secret, and ignores w.Format and w.Value. If the secret has been deleted already,
// it signs nothing, and returns the version of that deletion.
func Delete(ctx context.Context, cluster connect.Flags, key string, w Write) (uint64, gate.Warnings, error) {
	f := WriteFlags{s: cluster.Streams, cluster: cluster, keys: []string{key}, id: w.PolicyID, expected: w.Expected}
	p := Path{w.Policy, w.Name}
	team, _, _ := govern.SplitName(w.Policy)
	list, _, err := List(ctx, &admin.Reader{Streams: f.s, Cluster: cluster, Key: key}, team, cmp.Or(f.id, w.Policy))
	if err != nil {
		return 0, nil, err
	}
	i := slices.IndexFunc(list.Secrets, func(info api.SecretInfo) bool { return info.Name == w.Name })
	switch {
	case list.Unconfirmed: // a lost write may have stored the secret, so the cluster decides
	case i < 0:
		return 0, nil, errorWithCode(admin.CodeNotFound, "%s has no secret %s", w.Policy, w.Name)
	case list.Secrets[i].Deleted:
		return list.Secrets[i].Version, nil, f.checkExpected(p, list.Secrets[i].Version)
	}
	out, err := f.deleteValue(ctx, p)
	if err != nil {
		return 0, nil, err
	}
	return out.Version, out.Warnings, nil
}

// checkExpected compares a secret's version with the expected one. No other write can come between this check and
// the write, because the signed statement names its version, and the cluster accepts only the next one.
func (f *WriteFlags) checkExpected(p Path, version uint64) error {
	if f.expected == nil || *f.expected == version {
		return nil
	}
	return errorWithCode(admin.CodeStale,
		"nothing was changed: %s is at version %d, and version %d was expected", p, version, *f.expected)
}

// codedError has one of the stable codes of package admin.
type codedError struct {
	error
	code string
}

func (e codedError) Reason() string { return e.code }

func (e codedError) Unwrap() error { return e.error }

func errorWithCode(code, format string, args ...any) error {
	return codedError{fmt.Errorf(format, args...), code}
}
