package workloadkeys

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"github.com/claviger/claviger/enclave/secret"
	"github.com/claviger/claviger/kds/api"
)

// ErrOtherKey means that a key's bytes differ from those that the workload's data was encrypted with.
var ErrOtherKey = errors.New("the cluster would release a different key than the one that encrypted the data")

const (
	checkLabel = "claviger/key-check/v1"
	checkSize  = 16 // bytes
)

// Record is what a workload stores beside its data about one key name. Its counterpart in the cluster is the name's hold. The zero
// Record means that there is none.
type Record struct {
	Version api.Version `json:"version,omitzero"`
	// Revision is the hold's revision at the time when the hold last agreed with the record. If the hold had no revision, only
	// the epoch is set.
	Revision   api.HoldRevision `json:"revision,omitzero"`
	HandedOver bool             `json:"handed_over,omitempty"` // counter 1 is a key that a build has handed over
	Conflict   uint64           `json:"conflict,omitempty"`    // the counter that restored data needs instead of Version
	Keys       []KeyCheck       `json:"keys,omitempty"`        // the keys that the workload has received
}

// KeyCheck identifies the bytes of one key without revealing them.
type KeyCheck struct {
	Version api.Version `json:"version"`
	Purpose string      `json:"purpose"`
	Root    api.ID      `json:"root,omitzero"`   // absent for a key that was handed over, and below feature level 17
	Value   string      `json:"check,omitempty"` // see CheckValue
}

// CheckValue returns the key check value of a key. A key below 16 bytes has none, because the host could find it by brute force.
func CheckValue(key secret.Key) string {
	value, err := key.Derive(checkLabel, checkSize)
	if err != nil || key.Len() < checkSize {
		return ""
	}
	return base64.RawURLEncoding.EncodeToString(value.Reveal())
}

// Equal reports whether two records are the same.
func (r *Record) Equal(o *Record) bool {
	return r.Version == o.Version &&
		r.Revision == o.Revision &&
		r.HandedOver == o.HandedOver &&
		r.Conflict == o.Conflict &&
		slices.Equal(r.Keys, o.Keys)
}

// HasReceived reports whether the workload has received a key of this version.
func (r *Record) HasReceived(v api.Version) bool {
	return slices.ContainsFunc(r.Keys, func(k KeyCheck) bool { return k.Version == v })
}

// mayHaveMoved reports whether the workload has received a later version than the record's, and so could have re-encrypted
// its data.
func (r *Record) mayHaveMoved() bool {
	return slices.ContainsFunc(r.Keys, func(k KeyCheck) bool { return k.Version.Counter > r.Version.Counter })
}

// Follow makes the record agree with a hold. It drops the KeyChecks of retired versions, except those of the hold's version. It never
// changes the elements of Keys in place, so copies of a Record are independent.
func (r *Record) Follow(h *HoldView) {
	r.Keys = slices.DeleteFunc(slices.Clone(r.Keys), func(k KeyCheck) bool {
		return k.Version.Counter <= h.Live.Retired && k.Version != h.Version
	})
	r.Version = h.Version
	r.Revision = h.revision()
	r.Conflict = 0
	r.HandedOver = r.HandedOver || h.HandedOver
}

// Follow is like Record.Follow. In addition, if a handover has replaced the workload's key, an authentic record drops its
// checks for counter 1, and so accepts the new key. A record in a file that the host can write keeps refusing the new key
// until the file is removed.
func (w *Workload) Follow(h *HoldView) {
	r := &w.Record
	handedOverSinceRecord := h.HandedOver && h.Stamp.Moved && r.Revision.Before(h.Stamp.Revision)
	if w.Authentic && handedOverSinceRecord {
		r.Keys = slices.DeleteFunc(slices.Clone(r.Keys), func(k KeyCheck) bool { return k.Version.Counter == 1 })
	}
	r.Follow(h)
}

// Key is like Name.Key. It refuses a key that differs from the workload's record, and adds a new key to the record. The caller
// stores the record before it uses the key.
func (w *Workload) Key(ctx context.Context, n *Name, purpose string, v api.Version) (secret.Key, error) {
	recordedRoot := w.Record.rootOf(v)
	key, root, err := n.fetchKey(ctx, purpose, v, w.requiredRoot(v))
	if err != nil {
		return secret.Key{}, fmt.Errorf("%s: %w", describeVersion(v, recordedRoot), err)
	}

	index := slices.IndexFunc(w.Record.Keys, func(k KeyCheck) bool { return k.Version == v && k.Purpose == purpose })
	got := KeyCheck{Version: v, Purpose: purpose, Root: root, Value: CheckValue(key)}
	otherRoot := !recordedRoot.IsZero() && !root.IsZero() && root != recordedRoot
	otherBytes := index >= 0 && got.Value != w.Record.Keys[index].Value
	if otherRoot || otherBytes {
		key.Destroy()
		reason := api.WantedConflict
		if otherRoot {
			reason = api.WantedRoot
		}
		cause := fmt.Errorf("%w: it needs %s", ErrOtherKey, describeVersion(v, recordedRoot))
		return secret.Key{}, reportRefusal(ctx, n, cause, reason, v, recordedRoot)
	}

	w.Record.Keys = slices.Clone(w.Record.Keys)
	if index < 0 {
		w.Record.Keys = append(w.Record.Keys, got)
	} else if !root.IsZero() { // the record may not have known the root yet
		w.Record.Keys[index] = got
	}
	return key, nil
}

// requiredRoot returns the root that a request for version v names, or zero. The host must not choose it.
func (w *Workload) requiredRoot(v api.Version) api.ID {
	if !w.Authentic {
		return api.ID{}
	}
	return w.Record.rootOf(v)
}

// rootOf returns the root of a version, or zero if the record does not know it.
func (r *Record) rootOf(v api.Version) api.ID {
	for _, k := range r.Keys {
		if k.Version == v && !k.Root.IsZero() {
			return k.Root
		}
	}
	return api.ID{}
}

// describeVersion formats a version for an error message, together with its root if that is known.
func describeVersion(v api.Version, root api.ID) string {
	if root.IsZero() {
		return "version " + VersionText(v)
	}
	return fmt.Sprintf("version %s from root %.16s", VersionText(v), root)
}
