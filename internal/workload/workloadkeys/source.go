package workloadkeys

import (
	"context"
	"errors"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// Span is the range of a constraint's key versions that are not retired, from Oldest to Newest. The first version is 1.
type Span struct {
	Oldest, Newest uint64
	// Disabled is the newest version that is disabled, or 0. All older versions are disabled too. Request such a version only
	// if data needs it, because the cluster lists each caller that it refuses as a holder.
	Disabled uint64
}

// SpanOf returns the span that a reply of the cluster describes.
func SpanOf(live api.LiveVersions) Span {
	return Span{Oldest: live.Retired + 1, Newest: live.Counter, Disabled: live.Disabled}
}

// OldestEnabled returns the oldest version that the cluster releases now.
func (s Span) OldestEnabled() uint64 { return max(s.Oldest, s.Disabled+1) }

// First is the span of keys that were never rotated.
var First = Span{Oldest: 1, Newest: 1}

// Kind is the kind of a Holder.
type Kind string

// The kinds of holders.
const (
	Store   Kind = "store"   // all stores of one app or function host
	Disk    Kind = "disk"    // an encrypted disk
	Program Kind = "program" // a key that application code has received; the holder's name is the key's name
	Named   Kind = "named"   // the oldest version of such a key that the code has asked for by its number
	Backup  Kind = "backup"  // a backup; approvers are warned that a retirement makes it unreadable
)

// Holder is something that needs a version of a key. Approvers see its name, which has 1 to 256 visible ASCII characters.
type Holder struct {
	Kind Kind
	Name string
}

// Source provides the versions of the keys of one constraint, and records which of them are needed. It is safe for concurrent use.
//
// A Source asks for the first root generation, because stored data must stay readable after a recovery. The cluster derives each
// counter from the root that was current when the counter was added.
type Source interface {
	// Live returns the versions that the last Refresh has seen. It does not wait.
	Live() Span
	// Refresh asks the cluster for the live versions. The answer includes all changes from before the call.
	Refresh(ctx context.Context) (Span, error)
	// At returns one version of a key. The caller destroys it.
	At(ctx context.Context, name, purpose string, version uint64) (secret.Key, error)

	// Held returns the oldest version that a holder needs, or 0 if the cluster does not know the holder.
	Held(ctx context.Context, h Holder) (uint64, error)
	// Hold records the oldest version that a holder needs. Version 0 removes the holder.
	Hold(ctx context.Context, h Holder, version uint64) error
	// MoveHold is like Hold, but fails with ErrLowered if the present hold is on a version older than from.
	MoveHold(ctx context.Context, h Holder, from, to uint64) error
	// Pin returns the version that application code gets for a key name. If the name has no version yet, Pin atomically gives it the
	// proposed first version. To change the name's version, call Hold with the kind Program.
	Pin(ctx context.Context, name string, first uint64) (uint64, error)
}

// ErrLowered is the error of MoveHold if the cluster has a hold on an older version.
var ErrLowered = errors.New("another process has recorded that it needs an older key version")
