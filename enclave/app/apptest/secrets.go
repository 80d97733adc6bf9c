package apptest

import (
	"context"
	"encoding/json"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
	"github.com/claviger/claviger/kds/govern/governtest"
)

// PutSecret stores the next version of a secret, which the app can read with [app.App.Secret].
func (p *Policy) PutSecret(name string, value []byte) {
	p.site.t.Helper()
	p.writeSecret(name, func(ctx context.Context, c *client.Client, lastDay time.Time) (api.SecretWrite, error) {
		return c.DraftSecret(ctx, p.id, name, api.SecretBytes, value, lastDay)
	})
}

// PutSecretFields is like PutSecret, but stores named fields, such as the variables of a .env file.
func (p *Policy) PutSecretFields(name string, fields map[string]string) {
	p.site.t.Helper()
	p.writeSecret(name, func(ctx context.Context, c *client.Client, lastDay time.Time) (api.SecretWrite, error) {
		value, err := json.Marshal(fields)
		if err != nil {
			return api.SecretWrite{}, err
		}
		return c.DraftSecret(ctx, p.id, name, api.SecretFields, value, lastDay)
	})
}

// DeleteSecret deletes a secret.
func (p *Policy) DeleteSecret(name string) {
	p.site.t.Helper()
	p.writeSecret(name, func(ctx context.Context, c *client.Client, lastDay time.Time) (api.SecretWrite, error) {
		return c.DraftDeletion(ctx, p.id, name, lastDay)
	})
}

// writeSecret signs a write as the approver, and submits it. draft prepares the write, and receives the time at which its
// statement expires.
func (p *Policy) writeSecret(name string, draft func(context.Context, *client.Client, time.Time) (api.SecretWrite, error)) {
	p.site.t.Helper()
	err := p.site.withClient(func(ctx context.Context, c *client.Client) error {
		write, err := draft(ctx, c, p.site.world.Now().Add(statementLifetime))
		if err != nil {
			return err
		}
		write.Signatures = governtest.Signatures([]byte(write.Statement), approver)
		_, err = c.WriteSecret(ctx, write)
		return err
	})
	if err != nil {
		p.site.t.Fatalf("writing the secret %s of policy %s: %v", name, p.name, err)
	}
}
