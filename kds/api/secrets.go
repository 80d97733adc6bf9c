package api

import (
	"fmt"
	"strings"
	"time"
)

// Limits of stored secrets.
const (
	MaxSecret      = 64 << 10  // bytes of a value
	MaxSecretName  = 128       // bytes of a name
	SecretOverhead = 12 + 16   // bytes that AES-GCM adds to a value: nonce and tag
	MaxSecretBody  = 128 << 10 // JSON body of a SecretWrite
	MaxSecretPage  = 256       // secrets in one SecretList
)

// The formats of a secret's value.
const (
	SecretBytes  = "bytes"  // any bytes
	SecretFields = "fields" // a JSON object of strings, such as the variables of a .env file
)

// Purposes in the Record of a released secret or certificate. POST /v1/keys refuses them.
const (
	RecordSecret      = "secret"      // Name is the secret's name, and Counter is its version
	RecordCertificate = "certificate" // Name is the SHA-256 of the public key, in hex; the serial number ends with RequestID
)

// CheckSecretName fails if the name is not a valid secret name. Every valid name is safe as a relative path.
func CheckSecretName(name string) error {
	if name == "" || len(name) > MaxSecretName {
		return fmt.Errorf("%w: the name of a secret has 1 to %d bytes, and this has %d", ErrMalformed, MaxSecretName, len(name))
	}
	for _, r := range name {
		isLetter := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z')
		isDigit := '0' <= r && r <= '9'
		if !isLetter && !isDigit && !strings.ContainsRune("_-./", r) {
			return fmt.Errorf("%w: the name of a secret cannot contain %+q; use A-Z, a-z, 0-9, '_', '-', '.' and '/'", ErrMalformed, r)
		}
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || part[0] == '.' || part[0] == '-' {
			return fmt.Errorf("%w: secret %q: each part of a name between slashes begins with a letter, a digit or '_'", ErrMalformed, name)
		}
	}
	return nil
}

// SecretInfo describes the newest version of a secret, without its value.
type SecretInfo struct {
	Name    string    `json:"name,omitempty" since:"12"`
	Version uint64    `json:"version,omitempty" since:"12"` // from 1; a deletion also counts as a version
	Format  string    `json:"format,omitempty" since:"12"`  // SecretBytes or SecretFields; empty if it is deleted
	Size    int       `json:"size,omitempty" since:"12"`    // bytes of the value
	Time    time.Time `json:"time,omitzero" since:"12"`     // time of the write, by the clock of the node that received it
	Writers []string  `json:"writers,omitempty" since:"12"` // fingerprints of the SSH keys that signed it, as in SHA256:…
	Deleted bool      `json:"deleted,omitempty" since:"12"`
	// Unconfirmed means that a recovery has lost entries, so a later version may have existed. Nobody can read the secret then.
	Unconfirmed bool `json:"unconfirmed,omitempty" since:"12"`

	// Index is set only in the reply to a write or deletion. It is the last log entry that the node had applied when it
	// replied. A copy of the state that ends earlier is outdated.
	Index uint64 `json:"index,omitempty" since:"18"`

	// Epoch is that of the write. A version number alone does not identify a write, because it is used again after a loss.
	Epoch uint64 `json:"epoch,omitempty" since:"20"`
}

// SecretRequest names one secret of a policy. It is the body of POST /v1/secrets/read, which needs evidence. It is also the body of POST
// /v1/secrets/draft, which needs no evidence.
type SecretRequest struct {
	Constraint string `json:"constraint,omitempty" since:"12"` // POLICY:<id>
	Name       string `json:"name,omitempty" since:"12"`
}

// Check verifies the request's size and form. Call it before using the request.
func (r *SecretRequest) Check() error {
	if err := checkConstraintField(r.Constraint); err != nil {
		return err
	}
	return CheckSecretName(r.Name)
}

// SecretReply carries the newest version of a secret, and the key of that version. Formatting a reply never prints the key.
type SecretReply struct {
	Secret     SecretInfo `json:"secret,omitzero" since:"12"`
	Ciphertext []byte     `json:"ciphertext,omitempty" since:"12"` // nonce, then AES-256-GCM of the value
	Key        []byte     `json:"key,omitempty" since:"12"`
	Receipt    Receipt    `json:"receipt,omitzero" since:"12"`
}

// Format implements fmt.Formatter for every verb and shows no key.
func (r SecretReply) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "api.SecretReply{%s version %d key redacted}", r.Secret.Name, r.Secret.Version)
}

// SecretDraft contains the key with which a writer encrypts the next version of a secret. Each draft has a new salt, and
// so a new key. That key cannot decrypt any stored secret. Formatting a draft never prints the key.
type SecretDraft struct {
	ClusterID  ID     `json:"cluster_id,omitzero" since:"12"`
	Epoch      uint64 `json:"epoch,omitempty" since:"12"`
	PolicyName string `json:"policy_name,omitempty" since:"12"`
	Version    uint64 `json:"version,omitempty" since:"12"` // the next one
	Salt       ID     `json:"salt,omitzero" since:"12"`
	Key        []byte `json:"key,omitempty" since:"12"`
}

// Format implements fmt.Formatter for every verb and shows no key.
func (d SecretDraft) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "api.SecretDraft{version %d key redacted}", d.Version)
}

// SecretWrite stores or deletes a secret; POST /v1/secrets/write. It contains no key and no plaintext, so it can safely be
// passed to further signers.
type SecretWrite struct {
	Statement  string   `json:"statement,omitempty" since:"12"`  // text of a govern.SecretStatement
	Signatures [][]byte `json:"signatures,omitempty" since:"12"` // SSH signatures in binary: of one writer, or of enough approvers
	Ciphertext []byte   `json:"ciphertext,omitempty" since:"12"` // empty for a deletion
}

// Check verifies the request's size and form. Call it before using the request.
func (w *SecretWrite) Check() error {
	if len(w.Ciphertext) > MaxSecret+SecretOverhead {
		return fmt.Errorf("%w: a secret of %d bytes, the limit is %d", ErrTooLarge, len(w.Ciphertext)-SecretOverhead, MaxSecret)
	}
	return checkSignedStatement(w.Statement, w.Signatures...)
}

// SecretListRequest asks which secrets a policy has; POST /v1/secrets/list. An approver or a writer signs it. An enclave
// that the policy allows sends its evidence instead.
type SecretListRequest struct {
	Constraint string `json:"constraint,omitempty" since:"12"` // POLICY:<id>
	Statement  string `json:"statement,omitempty" since:"12"`  // a statement of the kind "read", about the policy or its team; see package govern
	Signature  []byte `json:"signature,omitempty" since:"12"`
	After      string `json:"after,omitempty" since:"12"` // the last name of the previous page
}

// Check verifies the request's size and form. Call it before using the request.
func (r *SecretListRequest) Check() error {
	if len(r.After) > MaxSecretName {
		return fmt.Errorf("%w: after", ErrTooLarge)
	}
	if err := checkConstraintField(r.Constraint); err != nil {
		return err
	}
	if r.Statement == "" && len(r.Signature) == 0 { // an enclave, which sends evidence instead
		return nil
	}
	return checkSignedStatement(r.Statement, r.Signature)
}

// SecretList is a page of a policy's secrets, sorted by name. Deleted secrets are among them.
type SecretList struct {
	Secrets []SecretInfo `json:"secrets,omitempty" since:"12"`
	More    bool         `json:"more,omitempty" since:"12"` // another page follows
	// Unconfirmed means that a recovery has lost entries, so secrets may be missing.
	Unconfirmed bool       `json:"unconfirmed,omitempty" since:"12"`
	Team        TeamRights `json:"team,omitzero" since:"12"`  // the rights in force
	Used        uint64     `json:"used,omitempty" since:"12"` // used bytes of the team's quota
}
