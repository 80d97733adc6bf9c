package project

import (
	"bytes"
	"context"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist"
)

// Secrets are loaded together with the code, and deployed.matchesStore detects when they change. A function can therefore
// read them without a transaction, and without the project's write lock.

// SecretNames implements engine.Secrets.
func (i *invocation) SecretNames() (names []string) {
	for _, s := range i.current.secrets.List {
		names = append(names, s.Name)
	}
	return names
}

// Secret implements engine.Secrets.
func (i *invocation) Secret(name string) ([]byte, bool) { return i.current.secrets.Find(name) }

// refuseSecretsWithoutData returns the refusal for secrets in a project with "data: none". The untrusted host can
// replay such a deployment to an empty disk, and the code would then run there without its secrets.
func refuseSecretsWithoutData() *wire.CallError {
	return wire.Refuse(wire.CodeBadOrder,
		"a project with data: none cannot have secrets, because separate hosts share no store; use data: code, or no secrets")
}

// secretState is what an owner command about secrets needs from the store.
type secretState struct {
	records.Secrets
	deployment wire.Deployment
}

func readSecretState(tx *persist.Tx) (s secretState, err error) {
	hasCode, err := records.HasCode(tx)
	if err != nil {
		return s, err
	}
	if !hasCode {
		return s, wire.Refuse(wire.CodeProjectNotFound, "deploy the project first")
	}
	s.deployment, err = records.Deployment(tx)
	if err != nil {
		return s, err
	}
	s.Secrets, err = records.ReadSecrets(tx)
	return s, err
}

// version returns the value of wire.SecretList.Version. It includes the sequence number, so that it also increases when a
// deleted project is deployed again, whichever software release the host runs.
func (s *secretState) version() uint64 { return s.Changes + s.deployment.Sequence }

func (o order) listSecrets(ctx context.Context) (any, error) {
	s, err := records.Read(ctx, o.store.Map, readSecretState)
	return wire.SecretList{Version: s.version(), Secrets: append([]wire.SecretInfo{}, s.Info...)}, err
}

func (o order) putSecrets(ctx context.Context) (any, error) {
	return o.changeSecrets(ctx, func(tx *persist.Tx, before *secretState) error {
		if settings, _ := wire.ParseSettings(before.deployment.Settings); settings.Data == wire.DataNone {
			return refuseSecretsWithoutData()
		}
		// KeyEnv matches the deployment only if it was made with support for env, through which functions read secrets.
		envSequence, _, err := tx.Get([]byte(records.KeyEnv))
		if err != nil {
			return err
		}
		if !bytes.Equal(envSequence, records.SequenceMark(&before.deployment)) {
			return wire.Refuse(wire.CodeBadOrder, "the code was deployed by an older software release, so it has no env; deploy it again first")
		}

		for _, s := range o.Secrets {
			if err := records.PutSecret(tx, s, o.project.pool.clock()); err != nil {
				return err
			}
		}
		after, err := records.ReadSecrets(tx)
		if err != nil {
			return err
		}
		if err := wire.CheckSecrets(after.List); err != nil {
			return wire.Refuse(wire.CodeQuota, "%v", err)
		}
		return nil
	})
}

func (o order) deleteSecrets(ctx context.Context) (any, error) {
	return o.changeSecrets(ctx, func(tx *persist.Tx, before *secretState) error {
		for _, s := range o.Secrets {
			if _, found := before.Find(s.Name); !found {
				return wire.Refuse(wire.CodeBadOrder, "the project has no secret %s", s.Name)
			}
			if err := records.DeleteSecret(tx, s.Name); err != nil {
				return err
			}
		}
		return nil
	})
}

// changeSecrets applies a change in one transaction, provided that the secrets still have the version that the owner has
// signed (o.After).
func (o order) changeSecrets(ctx context.Context, change func(*persist.Tx, *secretState) error) (any, error) {
	if err := wire.CheckSecrets(o.Secrets); err != nil {
		return nil, wire.Refuse(wire.CodeBadOrder, "%v", err)
	}
	_, err := o.store.commitChange(ctx, func(tx *persist.Tx) error {
		before, err := readSecretState(tx)
		if err != nil {
			return err
		}
		if before.version() != o.After {
			return wire.Refuse(wire.CodeStaleSequence, "the project's secrets or code have changed since this command was signed; run it again")
		}
		return change(tx, &before)
	})
	return struct{}{}, err
}
