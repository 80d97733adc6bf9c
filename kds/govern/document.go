package govern

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/derive"
)

// Limits of a document.
const (
	MaxAlternatives = 32
	MaxKeyRules     = 32
	MaxApprovers    = 16
	maxPerMinute    = 1 << 20
)

// ErrDocument means that a document is invalid. The error's text names the field.
var ErrDocument = errors.New("policy refused")

// Document is a policy. It specifies which code gets the policy's keys, and who may change the policy.
type Document struct {
	Policy    string        `json:"policy" yaml:"policy"`                           // the name, as team/name; only a label, which grants no rights
	Allow     []Alternative `json:"allow,omitempty" yaml:"allow,omitempty"`         // evidence must satisfy one alternative; empty: nobody gets a key
	Keys      []KeyRule     `json:"keys,omitempty" yaml:"keys,omitempty"`           // the keys that may be requested; empty: all keys
	Freshness string        `json:"freshness,omitempty" yaml:"freshness,omitempty"` // FreshKey, or empty for FreshChannel (see Normal)
	Approvers Approvers     `json:"approvers" yaml:"approvers"`
	Limits    *Limits       `json:"limits,omitempty" yaml:"limits,omitempty,flow"`
	Frozen    bool          `json:"frozen,omitempty" yaml:"frozen,omitempty"` // the document can never be replaced

	// Writers are public SSH keys. One writer alone can store and delete the policy's secrets. A threshold of approvers can do that
	// too.
	Writers      []string      `json:"writers,omitempty" yaml:"writers,omitempty"`
	Certificates *Certificates `json:"certificates,omitempty" yaml:"certificates,omitempty"`
}

// Values of Document.Freshness. They specify what the evidence must be bound to.
const (
	FreshChannel = "channel" // evidence must be bound to its connection; the default
	FreshKey     = "key"     // evidence may also be bound to the app's TLS key, as in EGo; it may then be as old as that key
)

// KeyRule allows requests for keys by name and purpose.
type KeyRule struct {
	Name     string   `json:"name" yaml:"name"`                                  // a final * makes it a prefix
	Purposes []string `json:"purposes,omitempty" yaml:"purposes,omitempty,flow"` // empty: all purposes
}

// Limits restricts how often apps may ask for keys.
type Limits struct {
	ReleasesPerMinute uint64 `json:"releases_per_minute" yaml:"releases_per_minute"` // per node; a burst may use the whole allowance
}

// Approvers are the people who change a policy.
type Approvers struct {
	Threshold uint64   `json:"threshold" yaml:"threshold"` // how many of them must sign
	Keys      []string `json:"keys" yaml:"keys"`           // public SSH keys, as in authorized_keys
}

// documentError returns an ErrDocument about one field of the document.
func documentError(field, format string, args ...any) error {
	return fmt.Errorf("%w: %s: %s", ErrDocument, field, fmt.Sprintf(format, args...))
}

// Normal returns the document in canonical form, with lower-case hexadecimal and single spaces in keys. It also runs Check.
func (d *Document) Normal() (*Document, error) {
	n := *d
	if n.Freshness == FreshChannel {
		n.Freshness = ""
	}
	n.Allow = orNil(slices.Clone(d.Allow))
	n.Keys = orNil(slices.Clone(d.Keys))
	if d.Limits != nil {
		limits := *d.Limits
		n.Limits = &limits
	}
	n.Certificates = d.Certificates.normalForm()
	for i := range n.Allow {
		n.Allow[i] = n.Allow[i].normalForm()
	}
	for i := range n.Keys {
		n.Keys[i].Purposes = orNil(n.Keys[i].Purposes)
	}

	var err error
	n.Approvers.Keys, err = normalKeys("approvers.keys", d.Approvers.Keys)
	if err != nil {
		return nil, err
	}
	n.Writers, err = normalKeys("writers", d.Writers)
	if err != nil {
		return nil, err
	}
	return &n, n.Check()
}

// normalKeys returns public SSH keys in canonical form. An error names the given field of the document.
func normalKeys(field string, list []string) (normal []string, err error) {
	for i, text := range list {
		key, err := ParseKey(text)
		if err != nil {
			return nil, documentError(fmt.Sprintf("%s, entry %d", field, i+1), "%v", err)
		}
		normal = append(normal, key.String())
	}
	return normal, nil
}

func orNil[S ~[]E, E any](s S) S {
	if len(s) == 0 {
		return nil
	}
	return s
}

// Check returns the first fault of a document. The document must be in canonical form; see Normal.
func (d *Document) Check() error {
	if _, _, ok := SplitName(d.Policy); !ok {
		return documentError("policy", "%.80q is not a name; write team/name, each of a-z, 0-9 and -, up to %d", d.Policy, api.MaxSlot)
	}
	if len(d.Allow) > MaxAlternatives {
		return documentError("allow", "%d alternatives, the limit is %d", len(d.Allow), MaxAlternatives)
	}
	for i := range d.Allow {
		if err := d.Allow[i].check(); err != nil {
			return documentError(fmt.Sprintf("allow, alternative %d", i+1), "%v", err)
		}
		for j := range i {
			if d.Allow[i].equal(&d.Allow[j]) {
				return documentError("allow", "alternatives %d and %d are the same", j+1, i+1)
			}
		}
	}
	if d.Freshness != "" && d.Freshness != FreshKey {
		return documentError("freshness", "%.40q; write %s or %s, or leave it out", d.Freshness, FreshChannel, FreshKey)
	}
	if l := d.Limits; l != nil && (l.ReleasesPerMinute == 0 || l.ReleasesPerMinute > maxPerMinute) {
		return documentError("limits.releases_per_minute", "%d; write 1 to %d, or leave limits out", l.ReleasesPerMinute, maxPerMinute)
	}
	if len(d.Keys) > MaxKeyRules {
		return documentError("keys", "%d rules, the limit is %d", len(d.Keys), MaxKeyRules)
	}
	for i := range d.Keys {
		if err := d.Keys[i].check(); err != nil {
			return documentError(fmt.Sprintf("keys, rule %d", i+1), "%v", err)
		}
	}
	if len(d.Writers) > MaxApprovers {
		return documentError("writers", "%d keys, the limit is %d", len(d.Writers), MaxApprovers)
	}
	if err := d.Approvers.check(); err != nil {
		return err
	}
	if err := checkKeys("writers", d.Writers); err != nil {
		return err
	}
	return d.Certificates.check()
}

// HasSecretsOrCertificates reports whether a document has fields that need feature level 14.
func (d *Document) HasSecretsOrCertificates() bool {
	return len(d.Writers) > 0 || d.Certificates != nil
}

// SplitName splits a policy's name into team and name. ok is false if the name is invalid.
func SplitName(s string) (team, name string, ok bool) {
	team, name, ok = strings.Cut(s, "/")
	return team, name, ok && api.ValidSlot(team) && api.ValidSlot(name)
}

func (k *KeyRule) check() error {
	prefix, _ := strings.CutSuffix(k.Name, "*")
	if (k.Name != "*" && !api.ValidName(prefix)) || strings.Contains(prefix, "*") {
		return fmt.Errorf("name %.80q: write the name of a key, or a prefix followed by *", k.Name)
	}
	for i, p := range k.Purposes {
		if _, err := derive.ParsePurpose(p); err != nil {
			return fmt.Errorf("purposes: %.40q is unknown; the purposes are raw/1 to raw/64, aes-256, x25519, ed25519, p256 and age", p)
		}
		if slices.Contains(k.Purposes[:i], p) {
			return fmt.Errorf("purposes: %s appears twice", p)
		}
	}
	return nil
}

func (k *KeyRule) coversKey(name, purpose string) bool {
	prefix, isWildcard := strings.CutSuffix(k.Name, "*")
	nameMatches := name == prefix || (isWildcard && strings.HasPrefix(name, prefix))
	purposeMatches := len(k.Purposes) == 0 || slices.Contains(k.Purposes, purpose)
	return nameMatches && purposeMatches
}

func (a *Approvers) check() error {
	if len(a.Keys) == 0 || len(a.Keys) > MaxApprovers {
		return documentError("approvers.keys", "%d keys, write 1 to %d", len(a.Keys), MaxApprovers)
	}
	if a.Threshold == 0 || a.Threshold > uint64(len(a.Keys)) {
		return documentError("approvers.threshold", "%d of %d keys; write 1 to %d", a.Threshold, len(a.Keys), len(a.Keys))
	}
	return checkKeys("approvers.keys", a.Keys)
}

// checkKeys accepts only distinct public SSH keys in canonical form. An error names the given field of the document.
func checkKeys(field string, list []string) error {
	var seen []string
	for i, text := range list {
		key, err := ParseKey(text)
		if err != nil {
			return documentError(fmt.Sprintf("%s, entry %d", field, i+1), "%v", err)
		}
		if key.String() != text {
			return documentError(fmt.Sprintf("%s, entry %d", field, i+1), "write %q", key)
		}
		if slices.Contains(seen, string(key.Wire)) {
			return documentError(field, "%s appears twice; each key counts only once", key.Fingerprint())
		}
		seen = append(seen, string(key.Wire))
	}
	return nil
}

// Find looks up an approver by the binary form of the key. It returns the key's text in the document.
func (a *Approvers) Find(wire []byte) (text string, ok bool) {
	for _, text := range a.Keys {
		if bytes.Equal(decodeKeyText(text), wire) {
			return text, true
		}
	}
	return "", false
}

// decodeKeyText converts a key from its canonical text to its binary form. It returns nil for a malformed text.
func decodeKeyText(text string) []byte {
	fields := strings.Fields(text) // the key's type, the key in base64, and an optional comment
	if len(fields) < 2 {
		return nil
	}
	wire, err := base64.StdEncoding.DecodeString(fields[1])
	if err != nil {
		return nil
	}
	return wire
}

// checkFixedRules checks the fields that the state machine relies on. Unlike Check, it uses no parser of constraints or keys, so
// that every build gives the same answer for ever.
func (d *Document) checkFixedRules() error {
	_, _, validName := SplitName(d.Policy)
	a := &d.Approvers
	switch {
	case !validName:
		return documentError("policy", "%.80q is not a name", d.Policy)
	case len(d.Allow) > MaxAlternatives || len(d.Keys) > MaxKeyRules || len(a.Keys) > MaxApprovers:
		return documentError("allow, keys, approvers", "too many")
	case a.Threshold == 0 || a.Threshold > uint64(len(a.Keys)):
		return documentError("approvers.threshold", "%d of %d keys", a.Threshold, len(a.Keys))
	}
	for i := range d.Allow {
		if err := d.Allow[i].checkName(); err != nil {
			return documentError(fmt.Sprintf("allow, alternative %d", i+1), "%v", err)
		}
	}
	for i, text := range a.Keys {
		wire := decodeKeyText(text)
		first := slices.IndexFunc(a.Keys, func(other string) bool { return bytes.Equal(decodeKeyText(other), wire) })
		if len(wire) == 0 || first != i { // an earlier entry has the same key if first != i
			return documentError("approvers.keys", "entry %d is not a key, or appears twice", i+1)
		}
	}
	return nil
}
