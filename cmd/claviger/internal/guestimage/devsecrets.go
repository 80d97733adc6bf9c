package guestimage

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/compose"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/devpolicy"
	"github.com/claviger/claviger/cmd/claviger/internal/files"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/cmd/claviger/internal/secretadmin"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// updateSecret stores a secret if its local value differs from the one that 'guest up' stored last. A value from 'claviger secret put'
// therefore stays until then. Only a guest can read a secret, so a file beside the simulator's world records a hash of the value.
// A secret that has been deleted is stored again.
func (u *upFlags) updateSecret(ctx context.Context, v *connect.View, approver *admin.Reader, secret compose.SecretValue) error {
	p, err := v.Client.Policy(ctx, devpolicy.Name(u.name))
	if err != nil {
		return err
	}
	format, value, err := encodeSecret(secret)
	if err != nil {
		return err
	}
	path := devpolicy.Name(u.name) + "/" + secret.Name
	dir := filepath.Dir(u.world)
	record := filepath.Join(dir, fmt.Sprintf("guest-secret-%.8x", sha256.Sum256([]byte(path))))
	stamp := fmt.Sprintf("%s %s %x\n", p.ID, format, sha256.Sum256(value)) // a new cluster gives the policy a new ID
	if recorded, err := os.ReadFile(record); err == nil && string(recorded) == stamp {
		present, err := u.clusterHasSecret(ctx, approver, secret.Name)
		if err != nil {
			return err
		}
		if present {
			u.s.Notice("The local value of the secret " + path + " has not changed, so it is not stored again.")
			return nil
		}
	}

	tomorrow := v.Target.Now().UTC().AddDate(0, 0, 1)
	write, err := v.Client.DraftSecret(ctx, p.ID, secret.Name, format, value, tomorrow)
	if err != nil {
		return err
	}
	signature, err := u.signSecret(ctx, v, &p, approver.Key, write)
	if err != nil {
		return err
	}
	write.Signatures = [][]byte{signature}
	stored, err := v.Client.WriteSecret(ctx, write)
	if err != nil {
		return err
	}
	u.s.Notice(fmt.Sprintf("Stored the local value of the secret %s as version %d.", path, stored.Version))
	return files.ReplaceBelow(dir, record, []byte(stamp))
}

func (u *upFlags) signSecret(ctx context.Context, v *connect.View, p *api.Policy, key string, write api.SecretWrite) ([]byte, error) {
	statement, err := govern.ParseSecret([]byte(write.Statement))
	if err != nil {
		return nil, err
	}
	g, err := gate.Open(ctx, v, p, gate.Signer{Streams: u.s, KeyFiles: []string{key}})
	if err != nil {
		return nil, err
	}
	verdict := g.CheckSecret(statement)
	for _, warning := range verdict.Warnings {
		u.s.Notice("warning: " + warning.Text)
	}
	cleared, err := verdict.Clearance()
	if err != nil {
		return nil, err
	}
	return gate.Sign(ctx, u.s, key, cleared)
}

func (u *upFlags) clusterHasSecret(ctx context.Context, approver *admin.Reader, name string) (bool, error) {
	overview, err := secretadmin.OverviewOf(ctx, approver, devpolicy.Name(u.name))
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(overview.List, func(info api.SecretInfo) bool { return info.Name == name && !info.Deleted }), nil
}

func encodeSecret(secret compose.SecretValue) (format string, value []byte, err error) {
	if secret.Fields == nil {
		return api.SecretBytes, secret.Value, nil
	}
	value, err = json.Marshal(secret.Fields)
	return api.SecretFields, value, err
}
