package claviger

import (
	"context"

	"github.com/claviger/claviger/internal/sealing"
)

// Store keeps the one blob of a state, in a place that need not be trusted. [File] is a Store. A row of a database or an object in a
// bucket can be one too.
type Store interface {
	// Load returns the blob. It returns an empty one, and no error, if there is none yet.
	Load(ctx context.Context) ([]byte, error)
	// Replace stores next if the blob is still old, as UPDATE … WHERE blob = old does. If old is empty, it inserts the first blob.
	// The blob must be durable before it returns true, because the state accepts no older blob afterwards.
	Replace(ctx context.Context, old, next []byte) (replaced bool, err error)
}

// File returns a Store that keeps its blob in the named file, whose folder must exist. Several processes may share it. They lock a
// second file, whose name ends in .lock. If the name is a symbolic link, both files are at its target.
//
// Under EGo, an update fails with [ErrConfig] unless the file is in a hostfs mount, because all other paths are in the enclave's
// memory. The file must not be a link, which EGo cannot detect.
func File(name string) Store { return sealing.File(name) }

// ReadState returns the data of a state: up to 60 KiB that the host cannot roll back. If the store has an older blob, a clone's, or
// none any more, the error matches [ErrStale]. A state that was never updated has no data.
//
// The name has 1 to 128 visible ASCII characters, and must not come from the host. A policy has capacity for 16,384 states, and never
// frees one. So use a few, and none for each row. To protect a database, keep its root hash in a state.
//
// A stored blob whose writer has stopped before its commit is committed by this call, unless the keys were rotated meanwhile. A revoked
// build could have forged such a blob, so the error matches [ErrStale], and says how the approvers can accept it.
//
// Each call asks the cluster. After a restore of the cluster that lost entries, the call brings the cluster up to date by itself. Until
// the first such call, the host can present any blob from the time of the snapshot on.
func (k *Keys) ReadState(ctx context.Context, name string, store Store) ([]byte, error) {
	return (*sealing.Keys)(k).ReadState(ctx, name, store)
}

// UpdateState reads a state as [Keys.ReadState] does, passes its data to change, and makes the result the new data. It returns that
// data once the cluster has committed it.
//
// Act on the data only after UpdateState has returned it. The function change must have no other effects, because the host can
// stop the program before the commit, and because change runs again if another process has been faster. An error of change is returned
// as it is, and leaves the state alone. After any other error, the update may still take effect, until the next one is committed.
//
// Each update seals the data with the newest key version. Read every state before a rotation, and update it once afterwards.
func (k *Keys) UpdateState(ctx context.Context, name string, store Store, change func(data []byte) ([]byte, error)) ([]byte, error) {
	return (*sealing.Keys)(k).UpdateState(ctx, name, store, change)
}
