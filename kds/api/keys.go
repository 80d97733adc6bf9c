package api

import (
	"crypto/ed25519"
	"crypto/sha256"
	"fmt"
)

// Evidence is a peer's proof from an attested channel. It consists of a raw quote, the collateral bundle that the peer's
// host fetched, and the report data that the quote must contain. If the bundle is empty, the cluster uses its own
// collateral. The server computes Binding from its own view of the channel, and never takes it from the request.
type Evidence struct {
	Quote      []byte
	Collateral []byte
	Binding    [64]byte
	// KeyBinding replaces Binding if the quote is bound only to the peer's TLS key, and not to a channel. Such evidence may be as old
	// as the key. Code that ignores this field sees a zero Binding, and refuses the evidence.
	KeyBinding [64]byte
}

// KeyBound reports whether the evidence is bound to a TLS key instead of a channel.
func (e *Evidence) KeyBound() bool { return e.Binding == [64]byte{} && e.KeyBinding != [64]byte{} }

// Version identifies a key version by root generation, root id and counter. A node reads a zero field of a request as the newest value, or
// as the value that fits the other fields; see KeyRequest.Newest. A reply sets all three fields.
//
// A generation number may be used twice. That happens when an epoch and its roots are lost, and a recovery skips that epoch. The
// id belongs to the root itself, so the same number with another id means other keys. If you seal data for years, store the id
// with it, and ask with the id.
//
// Under a policy, a key does not always come from the requested generation. If that generation had already been replaced when a
// rotation created the counter, the key comes from the root that was current at that rotation; see CounterRoot. So only
// KeyReply.Root identifies the bytes of a policy's key for certain.
type Version struct {
	Generation   uint64 `json:"generation"`
	Counter      uint64 `json:"counter"`
	GenerationID ID     `json:"generation_id,omitzero"` // zero in a reply only below feature level 3
}

// FirstGeneration is the root generation that every cluster has from its genesis on. A request for it gets the same key for ever,
// even after recoveries.
const FirstGeneration = 1

// KeyRequest asks for a private or symmetric key; POST /v1/keys.
type KeyRequest struct {
	Constraint string  `json:"constraint"`
	Name       string  `json:"name"`
	Purpose    string  `json:"purpose"`
	Version    Version `json:"version,omitzero"`
	// Held is true if the caller itself records in the cluster which versions of this key it needs; see HoldRequest. If Held is
	// false and the key belongs to a policy, the cluster records the requested version as needed, under the kind HolderNamed.
	Held bool `json:"held,omitempty" since:"13,hint"`
	// Root makes the request exact: the cluster derives the key from this root, or refuses. It replaces the generation in Version.
	// Store KeyReply.Root and the counter with your data, and ask with both. Nodes before revision 15 ignore this field.
	Root ID `json:"root,omitzero" since:"15,hint"`
	// Newest asks for the newest value of whatever Version leaves open: the generation, which changes with each recovery, and a
	// policy's counter, which changes with each rotation. Store the reply's version with your data, and ask with that afterwards.
	// Without Newest, package client refuses such a request. The field is not sent.
	Newest bool `json:"-"`
	// Nonce has no effect here. It exists so that programs can convert a KeyRequest to a PublicKeyRequest.
	Nonce ID `json:"nonce,omitzero" since:"21,hint"`
}

// Check verifies the request's size and form. Call it before using the request.
func (r *KeyRequest) Check() error { return checkKeyFields(r.Constraint, r.Name, r.Purpose) }

func checkKeyFields(constraint, name, purpose string) error {
	switch {
	case len(constraint) > MaxConstraint:
		return fmt.Errorf("%w: constraint of %d bytes, limit %d", ErrTooLarge, len(constraint), MaxConstraint)
	case len(name) > MaxName:
		return fmt.Errorf("%w: name of %d bytes, limit %d", ErrTooLarge, len(name), MaxName)
	case len(purpose) > MaxPurpose:
		return fmt.Errorf("%w: purpose of %d bytes, limit %d", ErrTooLarge, len(purpose), MaxPurpose)
	case constraint == "":
		return fmt.Errorf("%w: the constraint is empty", ErrMalformed)
	case !ValidName(name):
		return fmt.Errorf("%w: a name is 1 to %d visible ASCII bytes without spaces", ErrMalformed, MaxName)
	}
	return nil
}

// checkConstraintField is checkKeyFields for a request that names no key.
func checkConstraintField(constraint string) error {
	const anyValidName = "-"
	return checkKeyFields(constraint, anyValidName, "")
}

// KeyReply carries a key. Key holds raw bytes in the standard form of the purpose: the bytes themselves, a 32-byte scalar (x25519,
// age, p256) or a 32-byte RFC 8032 seed. Formatting a reply never prints the key.
type KeyReply struct {
	Key        []byte  `json:"key"`
	Purpose    string  `json:"purpose"`
	Constraint string  `json:"constraint"` // canonical: store this form
	Name       string  `json:"name"`
	Realm      string  `json:"realm"`
	Version    Version `json:"version"`
	ClusterID  ID      `json:"cluster_id"`
	Epoch      uint64  `json:"epoch"`
	Receipt    Receipt `json:"receipt"`
	// Root is the id of the root that derived the key. It is set from feature level 17 on, when all nodes honour KeyRequest.Root.
	Root ID `json:"root,omitzero" since:"15"`
}

// Format implements fmt.Formatter for every verb and shows no key.
func (r KeyReply) Format(f fmt.State, _ rune) {
	fmt.Fprintf(f, "api.KeyReply{%s %s realm %s version %d.%d key redacted}",
		r.Purpose, r.Name, r.Realm, r.Version.Generation, r.Version.Counter)
}

// CheckReceipt verifies the receipt. It also checks that the receipt matches this reply in cluster, epoch, realm, constraint,
// name, purpose and version.
func (r *KeyReply) CheckReceipt(identityKey ed25519.PublicKey, clusterID ID) (*Record, error) {
	rec, err := r.Receipt.Verify(identityKey, clusterID)
	if err != nil {
		return nil, err
	}
	sameEpoch := r.ClusterID == clusterID && rec.Epoch == r.Epoch
	sameKey := rec.Realm == r.Realm && rec.Constraint == r.Constraint && rec.Name == r.Name && rec.Purpose == r.Purpose
	sameVersion := rec.Generation == r.Version.Generation && rec.Counter == r.Version.Counter
	if !sameEpoch || !sameKey || !sameVersion {
		return nil, fmt.Errorf("%w: it records a different key release than this reply", ErrReceipt)
	}
	return rec, nil
}

// PublicKeyRequest asks for the public half of an asymmetric key; POST /v1/keys/public. The request needs no evidence. It works
// even if no enclave satisfies the constraint.
type PublicKeyRequest struct {
	Constraint string  `json:"constraint"`
	Name       string  `json:"name"`
	Purpose    string  `json:"purpose"`
	Version    Version `json:"version,omitzero"`
	Held       bool    `json:"held,omitempty" since:"13,hint"` // has no effect; it exists so that programs can convert a KeyRequest to this type
	Root       ID      `json:"root,omitzero" since:"15,hint"`  // see KeyRequest
	Newest     bool    `json:"-"`                              // see KeyRequest
	// Nonce is a random value, with which a sender asks whether the key is the newest. The node signs it together with the newest
	// counter. It refuses while a recovery may have lost a rotation of the policy. Nodes before revision 21 ignore this field.
	Nonce ID `json:"nonce,omitzero" since:"21,hint"`
}

// Check verifies the request's size and form. Call it before using the request.
func (r *PublicKeyRequest) Check() error { return checkKeyFields(r.Constraint, r.Name, r.Purpose) }

// PublicKeyReply carries a public key. The cluster's identity key signs the key and the other fields, including the constraint and
// Mutable.
type PublicKeyReply struct {
	PublicKey  []byte  `json:"public_key"`          // 32 bytes; for p256 the uncompressed point, 65 bytes
	Recipient  string  `json:"recipient,omitempty"` // age1…, for purpose age
	Purpose    string  `json:"purpose"`
	Constraint string  `json:"constraint"` // canonical
	Name       string  `json:"name"`
	Realm      string  `json:"realm"`
	Version    Version `json:"version"`
	ClusterID  ID      `json:"cluster_id"`
	Epoch      uint64  `json:"epoch"`
	PolicyHash ID      `json:"policy_hash"` // see PolicyHash
	Mutable    bool    `json:"mutable"`     // whether approvers can widen the policy; always false for an inline constraint
	Signature  []byte  `json:"signature"`
	// Nonce and NewestCounter are set if the request had a nonce. NewestCounter was the constraint's newest key version after the
	// node had received that nonce. A build that was revoked before a rotation may know the private keys of lower counters.
	Nonce         ID     `json:"nonce,omitzero" since:"21"`
	NewestCounter uint64 `json:"newest_counter,omitempty" since:"21"`
}

// PolicyHash returns the hash of an inline constraint, which is signed in a PublicKeyReply. It is SHA-256 over the CBOR array
// ["claviger/policy/v1", canonical].
func PolicyHash(canonical string) (ID, error) {
	raw, err := MarshalCanonical([]any{"claviger/policy/v1", canonical})
	if err != nil {
		return ID{}, err
	}
	return sha256.Sum256(raw), nil
}

// signedMessage returns a CBOR array. The array has one more element if the version has a generation id, and two more
// if the request had a nonce.
func (r *PublicKeyReply) signedMessage() ([]byte, error) {
	fields := []any{
		"claviger/public-key/v1", [32]byte(r.ClusterID), r.Epoch, r.Realm, r.Constraint, [32]byte(r.PolicyHash), r.Mutable,
		r.Name, r.Purpose, r.Version.Generation, r.Version.Counter, r.PublicKey, r.Recipient,
	}
	if id := r.Version.GenerationID; !id.IsZero() {
		fields = append(fields, [32]byte(id))
	}
	if !r.Nonce.IsZero() || r.NewestCounter != 0 {
		fields = append(fields, [32]byte(r.Nonce), r.NewestCounter)
	}
	return MarshalCanonical(fields)
}

// Sign fills in the signature.
func (r *PublicKeyReply) Sign(s Signer) error {
	msg, err := r.signedMessage()
	if err != nil {
		return err
	}
	sig, err := s.Sign(msg)
	if err != nil {
		return err
	}
	r.Signature = sig
	return nil
}

// Verify checks that the identity key of cluster clusterID signed exactly these fields. It also checks that PolicyHash matches the
// constraint.
func (r *PublicKeyReply) Verify(identityKey ed25519.PublicKey, clusterID ID) error {
	if r.ClusterID != clusterID {
		return fmt.Errorf("%w: the reply belongs to cluster %s", ErrSignature, r.ClusterID)
	}
	hash, err := PolicyHash(r.Constraint)
	if err != nil {
		return err
	}
	if hash != r.PolicyHash {
		return fmt.Errorf("%w: the policy hash is not that of the constraint", ErrSignature)
	}
	msg, err := r.signedMessage()
	if err != nil {
		return err
	}
	return verifySignature(identityKey, msg, r.Signature)
}
