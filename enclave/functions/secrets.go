package functions

import (
	"context"
	"crypto"

	"github.com/claviger/claviger/enclave/functions/client"
)

// Secrets is [client.Client.Secrets].
func (c *Client) Secrets(ctx context.Context, owner crypto.Signer, project string) ([]client.SecretInfo, error) {
	list, err := c.twin().Secrets(ctx, owner, project)
	return list, errorOf(err)
}

// PutSecrets is [client.Client.PutSecrets].
func (c *Client) PutSecrets(ctx context.Context, owner crypto.Signer, project string, values map[string][]byte) error {
	return errorOf(c.twin().PutSecrets(ctx, owner, project, values))
}

// DeleteSecrets is [client.Client.DeleteSecrets].
func (c *Client) DeleteSecrets(ctx context.Context, owner crypto.Signer, project string, names ...string) error {
	return errorOf(c.twin().DeleteSecrets(ctx, owner, project, names...))
}
