package access

import (
	"encoding/json"
	"fmt"
	"slices"

	"github.com/claviger/claviger/internal/period"
	"github.com/claviger/claviger/kds/govern"
)

// SameEntry reports whether two entries differ at most in their names, in the order of their lists and in the spelling of a period.
func SameEntry(a, b govern.Alternative) bool {
	return canonicalEntry(a.Unnamed()) == canonicalEntry(b.Unnamed())
}

// SameKey reports whether two public SSH keys differ at most in their comments.
func SameKey(a, b string) bool { return withoutComment(a) == withoutComment(b) }

// SameDocument reports whether replacing one document by the other would change nothing, not even the name of a build or
// the comment of a key. Either may be nil.
func SameDocument(a, b *govern.Document) bool {
	if a == nil || b == nil {
		return a == b
	}
	return canonicalDocument(*a) == canonicalDocument(*b)
}

func canonicalDocument(d govern.Document) string {
	var parts []string
	for _, entry := range d.Allow {
		parts = append(parts, canonicalEntry(entry))
	}
	for _, rule := range d.Keys {
		rule.Purposes = sorted(rule.Purposes)
		parts = append(parts, jsonText(rule))
	}
	d.Allow = nil
	d.Keys = nil
	d.Approvers.Keys = sorted(d.Approvers.Keys)
	d.Writers = sorted(d.Writers)
	if d.Certificates != nil {
		d.Certificates = new(*d.Certificates)
		d.Certificates.DNS = sorted(d.Certificates.DNS)
		if lifetime, err := d.Certificates.Life(); err == nil {
			d.Certificates.Lifetime = lifetime.String()
		}
	}
	return fmt.Sprint(jsonText(d), sorted(parts))
}

func canonicalEntry(entry govern.Alternative) string {
	if entry.TCB != nil {
		tcb := *entry.TCB
		tcb.Accept = sorted(tcb.Accept)
		tcb.Advisories = sorted(tcb.Advisories)
		if age, err := period.Parse(tcb.MaxAge); err == nil {
			tcb.MaxAge = age.String()
		}
		entry.TCB = &tcb
	}
	if entry.SNP != nil {
		snp := *entry.SNP
		snp.Processors = sorted(snp.Processors)
		snp.MinTCB = sorted(snp.MinTCB)
		entry.SNP = &snp
	}
	return jsonText(entry)
}

func sorted(list []string) []string { return slices.Sorted(slices.Values(list)) }

func jsonText(v any) string {
	text, _ := json.Marshal(v) // cannot fail for the parts of a statement
	return string(text)
}

// Differences is like govern.Differences, but does not take another spelling of an entry or a key for its replacement.
func Differences(old, d *govern.Document) []string {
	if old == nil {
		return d.Describe()
	}
	respelled := *old
	respelled.Allow = spellLike(old.Allow, d.Allow, SameEntry)
	for i := range respelled.Allow {
		respelled.Allow[i].Name = old.Allow[i].Name
	}
	respelled.Approvers.Keys = spellLike(old.Approvers.Keys, d.Approvers.Keys, SameKey)
	respelled.Writers = spellLike(old.Writers, d.Writers, SameKey)
	lines := govern.Differences(&respelled, d)
	oldKeys := slices.Concat(old.Approvers.Keys, old.Writers)
	for i, key := range slices.Concat(respelled.Approvers.Keys, respelled.Writers) {
		if key != oldKeys[i] {
			lines = append(lines, fmt.Sprintf("renames   the key %s to %s", oldKeys[i], key))
		}
	}
	return lines
}

func spellLike[T any](list, model []T, same func(a, b T) bool) []T {
	list = slices.Clone(list)
	for i := range list {
		if at := slices.IndexFunc(model, func(other T) bool { return same(list[i], other) }); at >= 0 {
			list[i] = model[at]
		}
	}
	return list
}

// Without returns a copy of d that lacks the given builds, approvers and writers.
func Without(d *govern.Document, removed Rights) *govern.Document {
	next := *d
	for _, r := range removed {
		isKey := func(key string) bool { return SameKey(key, r.Key) }
		switch r.Kind {
		case Build:
			next.Allow = deleteFromCopy(next.Allow, func(a govern.Alternative) bool { return SameEntry(a, r.Entry) })
		case Approver:
			next.Approvers.Keys = deleteFromCopy(next.Approvers.Keys, isKey)
		case Writer:
			next.Writers = deleteFromCopy(next.Writers, isKey)
		}
	}
	return &next
}

// deleteFromCopy returns nil for an empty list, as the normal form of a document requires.
func deleteFromCopy[T any](list []T, del func(T) bool) []T {
	return append([]T(nil), slices.DeleteFunc(slices.Clone(list), del)...)
}

// Narrow returns d with the revocations that a change to wanted would make, and with none of its grants. It keeps the
// approvers if too few would be left.
func Narrow(d, wanted *govern.Document) *govern.Document {
	before := Of(d)
	narrow := Without(d, before.Beyond(Of(wanted)))
	kept := Of(narrow)
	for _, entry := range wanted.Allow {
		rights := OfEntry(entry)
		if isStricterForm := len(rights.Beyond(before)) == 0 && len(rights.Beyond(kept)) > 0; isStricterForm {
			narrow.Allow = append(slices.Clip(narrow.Allow), entry)
		}
	}
	if uint64(len(narrow.Approvers.Keys)) < narrow.Approvers.Threshold {
		narrow.Approvers = d.Approvers
	}
	return narrow
}
