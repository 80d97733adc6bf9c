package project

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/claviger/claviger/enclave/functions/internal/records"
	"github.com/claviger/claviger/enclave/persist"
	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/internal/lifecycle/workloadkeys"
)

// A project without data runs at several sites that share no store. They agree on its keys through holds in the cluster, which stay until
// the project is deleted.

const userKeyPurpose = "raw/32"

// pin agrees on a key with the other sites, and sets its version. If the key is derived and withKey is set, it may also return the key.
func (s *keySource) pin(ctx context.Context, store *storage, withKey bool) (key secret.Key, err error) {
	shared := &workloadkeys.Shared{Source: store.project.pool.Local.Keys, Name: s.name, Purpose: userKeyPurpose, First: s.version}
	if !workloadkeys.Rotates(shared.Source) || records.IsRetired(s.copy) {
		return key, nil
	}
	place := []byte(records.PrefixKeyRecord + s.name)
	before, err := records.Read(ctx, store.Map, func(tx *persist.Tx) (r workloadkeys.Record, _ error) {
		raw, found, err := tx.Get(place)
		if found {
			err = json.Unmarshal(raw, &r)
		}
		return r, err
	})
	if shared.Record = before; err != nil {
		return key, err
	}
	if len(s.copy) > 0 {
		return key, s.publishCopy(ctx, store.project, shared)
	}
	version, key, err := shared.Derive(ctx, withKey)
	if errors.Is(err, workloadkeys.ErrNoHolds) {
		return secret.Key{}, nil
	} else if err != nil { // a key without a hold would be another one after the next rotation
		return secret.Key{}, fmt.Errorf("functions: looking up a key version: %w", err)
	}
	if s.version = version; !shared.Record.Equal(&before) { // calls need no writable store, and the hold still protects the key
		store.project.warn("storing a key record failed", store.Update(ctx, func(tx *persist.Tx) error {
			raw, err := json.Marshal(shared.Record)
			tx.Exceed(records.Reserve)
			return errors.Join(err, tx.Put(place, raw))
		}))
	}
	return key, nil
}

// publishCopy fails only if another site has another copy. This site's copy is right for its callers even while the cluster is away.
func (s *keySource) publishCopy(ctx context.Context, p *Project, shared *workloadkeys.Shared) error {
	own, err := secret.New(s.copy)
	if err != nil {
		return err
	}
	defer own.Destroy()
	if err = shared.Publish(ctx, own, s.copyOf); errors.Is(err, workloadkeys.ErrOtherKey) {
		return err
	}
	p.warn("publishing the check value of a key failed", err)
	return nil
}

// publish pins the keys that functions may have used without a hold, or whose hold a recovery may have lost. It runs when the code is
// loaded, because this site may get no call before another site does.
func (k *userKeys) publish(ctx context.Context) (err error) {
	for _, locate := range []func(*persist.Tx, *keySource) error{k.locateProjectKey, k.codeKeyLocator(k.code)} {
		used := false
		from, failed := k.source(ctx, func(tx *persist.Tx, from *keySource) error {
			err := locate(tx, from)
			used = len(from.copy) > 0 || records.Any(tx, records.KeyHadData) || records.Any(tx, records.PrefixKeyRecord+from.name)
			return err
		})
		if failed == nil && used {
			_, failed = from.pin(ctx, k.store, false)
		}
		err = errors.Join(err, failed)
	}
	return err
}

// unpinKeys lets go of the keys of a project without data that is being deleted.
func unpinKeys(ctx context.Context, store *storage) error {
	p := store.project
	names := []string{records.ProjectKeyName(p.id), records.ProjectKeyName(store.named)}
	codes, err := records.Read(ctx, store.Map, records.Codes)
	for code := range codes {
		names = append(names, records.CodeKeyName(p.id, code))
	}
	for i := 0; err == nil && i < len(names); i++ {
		err = p.pool.Local.Keys.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Program, Name: names[i]}, 0)
	}
	if err == nil {
		err = p.pool.Local.Keys.Hold(ctx, workloadkeys.Holder{Kind: workloadkeys.Named, Name: records.ProjectKeyName(store.named)}, 0)
	}
	if err == nil {
		err = store.Update(ctx, func(tx *persist.Tx) error { return records.DeleteAll(tx, records.PrefixKeyRecord) })
	}
	if errors.Is(err, workloadkeys.ErrNoHolds) {
		return nil
	}
	return err
}
