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

// ErrOtherKey refuses a key whose bytes differ from those that the workload's data was encrypted with.
var ErrOtherKey = errors.New("the cluster would release a different key than the one that encrypted the data")

const (
	checkLabel = "claviger/key-check/v1"
	checkSize  = 16 // bytes
)

// Record is what a workload stores beside its data about one key name. The zero Record means that there is none.
type Record struct {
	Version api.Version `json:"version,omitzero"`
	// Revision is that of the hold when it last agreed with the record. If the hold had none, only the epoch is set.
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
	return r.Version == o.Version && r.Revision == o.Revision && r.HandedOver == o.HandedOver && r.Conflict == o.Conflict && slices.Equal(r.Keys, o.Keys)
}

// HasReceived reports whether the workload has received a key of this version.
func (r *Record) HasReceived(v api.Version) bool {
	return slices.ContainsFunc(r.Keys, func(k KeyCheck) bool { return k.Version == v })
}

// mayHaveMoved reports whether the workload has had a later version, and so could have re-encrypted its data.
func (r *Record) mayHaveMoved() bool {
	return slices.ContainsFunc(r.Keys, func(k KeyCheck) bool { return k.Version.Counter > r.Version.Counter })
}

// Follow makes the record agree with a hold. It never changes the elements of Keys in place, so copies of a Record are independent.
func (r *Record) Follow(h *HoldView) {
	r.Keys = slices.DeleteFunc(slices.Clone(r.Keys), func(k KeyCheck) bool {
		return k.Version.Counter <= h.Live.Retired && k.Version != h.Version
	})
	r.Version, r.Revision, r.Conflict, r.HandedOver = h.Version, h.revision(), 0, r.HandedOver || h.HandedOver
}

// Follow is like Record.Follow. An authentic record also accepts a handed-over key that has replaced its own. A record file keeps
// refusing that key until somebody removes the file.
func (w *Workload) Follow(h *HoldView) {
	if r := &w.Record; w.Authentic && h.HandedOver && h.Stamp.Moved && r.Revision.Before(h.Stamp.Revision) {
		r.Keys = slices.DeleteFunc(slices.Clone(r.Keys), func(k KeyCheck) bool { return k.Version.Counter == 1 })
	}
	w.Record.Follow(h)
}

// Key is like Name.Key. It refuses a key that differs from the workload's record, and adds a new key to the record. The caller
// stores the record before it uses the key.
func (w *Workload) Key(ctx context.Context, n *Name, purpose string, v api.Version) (secret.Key, error) {
	needed := w.Record.rootOf(v)
	var demanded api.ID
	if w.Authentic { // the host must not choose the root
		demanded = needed
	}
	key, root, err := n.fetchKey(ctx, purpose, v, demanded)
	if err != nil {
		return secret.Key{}, fmt.Errorf("%s: %w", describe(v, needed), err)
	}
	at := slices.IndexFunc(w.Record.Keys, func(k KeyCheck) bool { return k.Version == v && k.Purpose == purpose })
	got := KeyCheck{v, purpose, root, CheckValue(key)}
	if otherRoot := !needed.IsZero() && !root.IsZero() && root != needed; otherRoot || (at >= 0 && got.Value != w.Record.Keys[at].Value) {
		key.Destroy()
		reason := api.WantedConflict
		if otherRoot {
			reason = api.WantedRoot
		}
		return secret.Key{}, reportRefusal(ctx, n, fmt.Errorf("%w: it needs %s", ErrOtherKey, describe(v, needed)), reason, v, needed)
	}
	if w.Record.Keys = slices.Clone(w.Record.Keys); at < 0 {
		w.Record.Keys = append(w.Record.Keys, got)
	} else if !root.IsZero() {
		w.Record.Keys[at] = got
	}
	return key, nil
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

func describe(v api.Version, root api.ID) string {
	if root.IsZero() {
		return "version " + VersionText(v)
	}
	return fmt.Sprintf("version %s from root %.16s", VersionText(v), root)
}
