package register

import (
	"context"
	"errors"
)

// ErrUnchecked means that a store in files could not read its register, and so does not know whether it is outdated. The store keeps
// running, and nothing was committed.
var ErrUnchecked = errors.New("persist: the cluster did not confirm that this copy of the store is the newest")

type deferredKey struct{}

// Deferred returns a context in which transactions on files begin without reading the register. They may then see an outdated copy.
// The caller must reveal nothing of it until a commit, persist.Tx.Confirm or persist.Map.Confirm has succeeded. Never pass this
// context to an app's code.
func Deferred(ctx context.Context) context.Context {
	return context.WithValue(ctx, deferredKey{}, true)
}

// IsDeferred reports whether ctx comes from Deferred.
func IsDeferred(ctx context.Context) bool { return ctx.Value(deferredKey{}) != nil }
