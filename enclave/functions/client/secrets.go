package client

import (
	"context"
	"crypto"
	"errors"
	"maps"
	"slices"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
)

// SecretInfo describes a secret of a project, without its value.
type SecretInfo = wire.SecretInfo

// MaxSecret is the size of the largest secret, in bytes. A project has up to 128 secrets, with 256 KiB in all.
const MaxSecret = wire.MaxSecret

// CheckSecret returns ErrFormat for an invalid name, and ErrTooLarge for a value that exceeds MaxSecret.
func CheckSecret(name string, value []byte) error {
	return wire.CheckSecret(wire.Secret{Name: name, Value: value})
}

// Secrets lists the secrets of a project by name.
func (c *Client) Secrets(ctx context.Context, owner crypto.Signer, project string) ([]SecretInfo, error) {
	list, err := sendOrder[wire.SecretList](ctx, c, owner, wire.OrderMessage{Do: wire.OrderSecrets, Project: project})
	return list.Secrets, err
}

// PutSecrets atomically sets secrets of a deployed project, and leaves its other secrets unchanged. From the next call on,
// functions can read them as env.NAME, and so can all code that the owner deploys later. A project with DataNone cannot have
// secrets.
func (c *Client) PutSecrets(ctx context.Context, owner crypto.Signer, project string, values map[string][]byte) error {
	m := wire.OrderMessage{Do: wire.OrderPutSecrets, Project: project}
	for _, name := range slices.Sorted(maps.Keys(values)) {
		m.Secrets = append(m.Secrets, wire.Secret{Name: name, Value: values[name]})
	}
	return c.changeSecrets(ctx, owner, m)
}

// DeleteSecrets atomically deletes secrets of a project. It fails if one of them does not exist.
func (c *Client) DeleteSecrets(ctx context.Context, owner crypto.Signer, project string, names ...string) error {
	m := wire.OrderMessage{Do: wire.OrderDeleteSecrets, Project: project}
	for _, name := range names {
		m.Secrets = append(m.Secrets, wire.Secret{Name: name})
	}
	return c.changeSecrets(ctx, owner, m)
}

// changeSecrets signs a change for the current version of the secrets, and sends it. If a concurrent change came first, it
// retries with the new version. That is safe, because the refused command can never run.
func (c *Client) changeSecrets(ctx context.Context, owner crypto.Signer, m wire.OrderMessage) error {
	const attempts = 8
	if err := wire.CheckSecrets(m.Secrets); err != nil {
		return wire.NotSent(err)
	}
	for attempt := 1; ; attempt++ {
		list, err := sendOrder[wire.SecretList](ctx, c, owner, wire.OrderMessage{Do: wire.OrderSecrets, Project: m.Project})
		if err != nil {
			return wire.BeforeRequest(err)
		}
		m.After = list.Version // the version to which the change applies
		_, err = sendOrder[struct{}](ctx, c, owner, m)
		if !errors.Is(err, ErrStaleSequence) || attempt == attempts {
			return err
		}
	}
}
