// Package access compares states of a policy by what they permit, and not by their texts. It splits a state into rights,
// such as one build, one approver or one key name, and says which rights a statement takes away, brings back or weakens.
// The design of package gate has the rules and their reasons.
package access

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/govern"
)

// Kind is the part of a policy that a right belongs to. The kinds of a document are named after its fields.
type Kind string

// The kinds of rights.
const (
	Build        Kind = "build"
	Approver     Kind = "approver"
	Writer       Kind = "writer"
	Threshold    Kind = "threshold"
	Keys         Kind = "keys"
	Freshness    Kind = "freshness"
	Limits       Kind = "limits"
	Certificates Kind = "certificates"
	Lifetime     Kind = "lifetime"
	Unfrozen     Kind = "frozen"
	KeyVersions  Kind = "key versions"
)

// Holders are the kinds whose rights somebody holds. Taking one away is a revocation.
var Holders = []Kind{Build, Approver, Writer}

// Right is one thing that a policy permits.
type Right struct {
	Kind  Kind
	Entry govern.Alternative // of a Build
	Key   string             // of an Approver or Writer, as the document writes it

	build   *build
	name    string // tells apart the rights of one kind
	purpose string // of Keys; empty for all
	level   int64  // among rights of one name, a higher level permits more
	text    string
}

func (r Right) String() string {
	if r.Kind == Build {
		return r.Entry.String()
	}
	return r.Key + r.text
}

// covers reports whether r permits everything that other does.
func (r Right) covers(other Right) bool {
	switch {
	case r.Kind != other.Kind:
		return false
	case r.Kind == Build:
		return r.build.covers(other.build)
	case r.Kind == Keys:
		prefix, isPattern := strings.CutSuffix(r.name, "*")
		coversName := r.name == other.name || (isPattern && strings.HasPrefix(other.name, prefix))
		return coversName && (r.purpose == "" || r.purpose == other.purpose)
	}
	return r.name == other.name && r.level >= other.level
}

// Equal reports whether both rights permit the same.
func (r Right) Equal(other Right) bool { return r.covers(other) && other.covers(r) }

// Rights is a set of rights.
type Rights []Right

// Covers reports whether one of the rights permits everything that r does.
func (rights Rights) Covers(r Right) bool {
	return slices.ContainsFunc(rights, func(own Right) bool { return own.covers(r) })
}

// Beyond returns the rights that others do not cover.
func (rights Rights) Beyond(others Rights) Rights {
	return slices.DeleteFunc(slices.Clone(rights), others.Covers)
}

// Only returns the rights of the given kinds.
func (rights Rights) Only(kinds ...Kind) Rights {
	return slices.DeleteFunc(slices.Clone(rights), func(r Right) bool { return !slices.Contains(kinds, r.Kind) })
}

// Has reports whether there is a right of one of the kinds.
func (rights Rights) Has(kinds ...Kind) bool { return len(rights.Only(kinds...)) > 0 }

// Equal reports whether both sets permit the same.
func (rights Rights) Equal(others Rights) bool {
	return len(rights.Beyond(others)) == 0 && len(others.Beyond(rights)) == 0
}

// State is the part of a policy that decides who obtains what. The zero value is a policy that does not exist.
type State struct {
	Document          *govern.Document
	Disabled, Retired uint64 // the last such key version
}

// After returns the state once a statement has been applied.
func (s State) After(st *govern.Statement) State {
	switch st.Kind {
	case govern.Create, govern.Change:
		s.Document = st.Document
	case govern.DisableKeys:
		s.Disabled = max(s.Disabled, st.Counter)
	case govern.EnableKeys:
		s.Disabled = 0
	case govern.RetireKeys:
		s.Retired = max(s.Retired, st.Counter)
	}
	return s
}

// Rights returns all rights of the state.
func (s State) Rights() Rights {
	if s.Document == nil {
		return nil
	}
	unusable := max(s.Disabled, s.Retired)
	usable := fmt.Sprintf("the use of key version %d", unusable+1)
	existing := fmt.Sprintf("key version %d", s.Retired+1)
	return append(Of(s.Document),
		Right{Kind: KeyVersions, name: "usable", level: -int64(unusable), text: usable},
		Right{Kind: KeyVersions, name: "existing", level: -int64(s.Retired), text: existing})
}

// Of returns the rights of a document. TestEveryFieldChangesTheRights fails if it omits a field.
func Of(d *govern.Document) (rights Rights) {
	for _, entry := range d.Allow {
		rights = append(rights, OfEntry(entry)...)
	}
	for _, key := range d.Approvers.Keys {
		rights = append(rights, Right{Kind: Approver, Key: key, name: withoutComment(key)})
	}
	for _, key := range d.Writers {
		rights = append(rights, Right{Kind: Writer, Key: key, name: withoutComment(key)})
	}
	return slices.Concat(rights, keyRights(d.Keys), settingRights(d))
}

func keyRights(rules []govern.KeyRule) (rights Rights) {
	if len(rules) == 0 {
		return Rights{{Kind: Keys, name: "*", text: "has keys of every name and purpose"}}
	}
	for _, rule := range rules {
		text := "has keys " + rule.Name
		if len(rule.Purposes) == 0 {
			rights = append(rights, Right{Kind: Keys, name: rule.Name, text: text})
		}
		for _, purpose := range rule.Purposes {
			rights = append(rights, Right{Kind: Keys, name: rule.Name, purpose: purpose, text: text + " for " + purpose})
		}
	}
	return rights
}

func settingRights(d *govern.Document) (rights Rights) {
	add := func(kind Kind, name string, level int64, format string, args ...any) {
		rights = append(rights, Right{Kind: kind, name: name, level: level, text: fmt.Sprintf(format, args...)})
	}
	threshold := int64(d.Approvers.Threshold)
	add(Threshold, "", -threshold, "changes need %d of %d approvers", threshold, len(d.Approvers.Keys))
	if d.Freshness == govern.FreshKey {
		add(Freshness, "", 0, "evidence may be as old as the client's TLS key")
	}
	if d.Limits == nil {
		add(Limits, "", math.MaxInt64, "unlimited key releases")
	} else {
		add(Limits, "", int64(d.Limits.ReleasesPerMinute), "%d key releases per minute", d.Limits.ReleasesPerMinute)
	}
	if d.Certificates != nil {
		lifetime, _ := d.Certificates.Life() // the document has been checked
		add(Certificates, "", 0, "certificates")
		add(Lifetime, "", int64(lifetime), "certificates that are valid for %s", lifetime)
	}
	for _, name := range d.Certificates.Names() {
		add(Certificates, name, 0, "certificates for %s", name)
	}
	if !d.Frozen {
		add(Unfrozen, "", 0, "changes of the document")
	}
	return rights
}

func withoutComment(key string) string {
	parsed, err := govern.ParseKey(key)
	if err != nil {
		return key
	}
	return string(parsed.Wire)
}
