package workloadkeys

import (
	"context"

	"github.com/claviger/claviger/enclave/secret"
)

// Unversioned provides one key for each name, without versions. An example is the KeySource of an embedded function host.
type Unversioned interface {
	Key(ctx context.Context, name, purpose string) (secret.Key, error)
}

// Of returns keys as a Source. Keys without versions always have version 1, and need no holders.
func Of(keys Unversioned) Source {
	if versioned, ok := keys.(Source); ok {
		return versioned
	}
	return singleVersionSource{keys}
}

type singleVersionSource struct{ keys Unversioned }

func (singleVersionSource) Live() Span                                             { return First }
func (singleVersionSource) Refresh(context.Context) (Span, error)                  { return First, nil }
func (singleVersionSource) Held(context.Context, Holder) (uint64, error)           { return 1, nil }
func (singleVersionSource) Hold(context.Context, Holder, uint64) error             { return nil }
func (singleVersionSource) MoveHold(context.Context, Holder, uint64, uint64) error { return nil }
func (singleVersionSource) Pin(context.Context, string, uint64) (uint64, error)    { return 1, nil }

func (f singleVersionSource) At(ctx context.Context, name, purpose string, _ uint64) (secret.Key, error) {
	return f.keys.Key(ctx, name, purpose)
}
