package api

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"time"
)

// Nonce is 8 to 64 bytes that the requester of a verdict chooses. It proves that the verdict was made after that choice. It does
// not prove that the evidence is fresh. Use AttestRequest.ReportData for that. Its text and JSON form is base64url with padding
// (RFC 4648 section 5).
type Nonce []byte

// MarshalText implements encoding.TextMarshaler.
func (n Nonce) MarshalText() ([]byte, error) { return base64.URLEncoding.AppendEncode(nil, n), nil }

// UnmarshalText implements encoding.TextUnmarshaler. The receiver changes only on success.
func (n *Nonce) UnmarshalText(text []byte) error {
	raw, err := base64.URLEncoding.Strict().DecodeString(string(text))
	validLength := len(raw) >= MinNonce && len(raw) <= MaxNonce
	if err != nil || !validLength || base64.URLEncoding.EncodeToString(raw) != string(text) { // the comparison allows only one spelling
		return fmt.Errorf("%w: a nonce is %d to %d bytes in base64url with padding", ErrMalformed, MinNonce, MaxNonce)
	}
	*n = raw
	return nil
}

// The algorithm of tokens and key sets is always Ed25519, but it has two names. Tokens with AlgEd25519 encode their
// nonces in base64 instead of base64url. The default is AlgEdDSA, because every software release accepts it, and the verifier
// of a token may be older than its requester.
const (
	AlgEdDSA   = "EdDSA"
	AlgEd25519 = "Ed25519"
)

// CheckAlg accepts only AlgEdDSA, AlgEd25519 and the empty name. The empty name means AlgEdDSA.
func CheckAlg(name string) error {
	if name != "" && name != AlgEdDSA && name != AlgEd25519 {
		return fmt.Errorf("%w: algorithm %.20q, want %s or %s", ErrMalformed, name, AlgEdDSA, AlgEd25519)
	}
	return nil
}

// AttestRequest asks for a verdict on a quote; POST /v1/attest.
type AttestRequest struct {
	Quote      []byte      `json:"quote"`                         // raw, or in an Open Enclave report as EGo makes them
	Nonce      Nonce       `json:"nonce,omitempty"`               // echoed in the token
	Collateral []byte      `json:"collateral,omitempty"`          // marshalled bundle; if empty, the cluster uses its own collateral
	ReportData *ReportData `json:"report_data,omitempty"`         // if set, the quote must carry exactly this
	Constraint string      `json:"constraint,omitempty"`          // if set, the claims are checked against it
	TokenAlg   string      `json:"token_alg,omitempty" since:"3"` // AlgEdDSA, AlgEd25519
}

// Check verifies the request's size and form. Call it before using the request.
func (r *AttestRequest) Check() error {
	switch {
	case len(r.Quote) == 0:
		return fmt.Errorf("%w: the quote is empty", ErrMalformed)
	case len(r.Quote) > MaxQuote:
		return fmt.Errorf("%w: quote of %d bytes, limit %d", ErrTooLarge, len(r.Quote), MaxQuote)
	case r.Nonce != nil && (len(r.Nonce) < MinNonce || len(r.Nonce) > MaxNonce):
		return fmt.Errorf("%w: nonce of %d bytes, want %d to %d", ErrMalformed, len(r.Nonce), MinNonce, MaxNonce)
	case len(r.Collateral) > MaxCollateral:
		return fmt.Errorf("%w: collateral of %d bytes, limit %d", ErrTooLarge, len(r.Collateral), MaxCollateral)
	case len(r.Constraint) > MaxConstraint:
		return fmt.Errorf("%w: constraint of %d bytes, limit %d", ErrTooLarge, len(r.Constraint), MaxConstraint)
	}
	return CheckAlg(r.TokenAlg)
}

// Verdict is the reply to an AttestRequest. OK is true only if the quote is genuine, has the requested report data, and
// satisfies the requested constraint. If a genuine quote fails the constraint, the verdict still includes its claims.
type Verdict struct {
	OK         bool            `json:"ok"`
	Code       Code            `json:"code,omitempty"`  // why OK is false
	Stage      string          `json:"stage,omitempty"` // the step of verification that failed
	Error      string          `json:"error,omitempty"`
	Status     string          `json:"status,omitempty"` // TCB status, Intel's spelling
	Advisories []string        `json:"advisories,omitempty"`
	TCBDate    time.Time       `json:"tcb_date,omitzero"`
	Failures   []Failure       `json:"failures,omitempty"`
	Constraint string          `json:"constraint,omitempty"` // the checked constraint, in canonical form
	Claims     json.RawMessage `json:"claims,omitempty"`     // the JSON form of the verified claims
	Token      string          `json:"token,omitempty"`      // this verdict as a signed attestation result (package attest/ear)
	ClusterID  ID              `json:"cluster_id"`
	Epoch      uint64          `json:"epoch"`
	Time       time.Time       `json:"time"` // the time at which the evidence was judged
}

// PolicyURN returns the name of a canonical inline constraint in an attestation result, where it is the appraisal policy. The
// name is "urn:claviger:policy:" followed by the PolicyHash in hex.
func PolicyURN(canonical string) (string, error) {
	hash, err := PolicyHash(canonical)
	if err != nil {
		return "", err
	}
	return "urn:claviger:policy:" + hash.String(), nil
}

// ClusterURN returns the name of a cluster as the issuer of attestation results.
func ClusterURN(id ID) string { return "urn:claviger:cluster:" + id.String() }

// KeySet is the JWKS document (RFC 7517) of the keys that sign attestation results; GET /.well-known/jwks.json. Add ?alg=Ed25519
// for tokens with that name. Its one key is the cluster's identity key, which is hashed into the cluster id. The document itself
// proves nothing, so compare the key with Cluster.IdentityKey of a verified cluster.
type KeySet struct {
	Keys []JSONWebKey `json:"keys"`
}

// JSONWebKey is an Ed25519 public key (RFC 8037).
type JSONWebKey struct {
	KeyType   string `json:"kty"` // "OKP"
	Curve     string `json:"crv"` // "Ed25519"
	X         string `json:"x"`   // 32 bytes in base64url without padding
	KeyID     string `json:"kid"` // RFC 7638 thumbprint
	Algorithm string `json:"alg"` // AlgEdDSA or AlgEd25519
	Use       string `json:"use"` // "sig"
}

// For returns a copy of the set with alg as the algorithm of each key. Some JWT libraries use a key only if its alg equals the
// token's alg. An empty name means AlgEdDSA.
func (s KeySet) For(alg string) (KeySet, error) {
	if err := CheckAlg(alg); err != nil {
		return KeySet{}, err
	}
	s.Keys = slices.Clone(s.Keys)
	for i := range s.Keys {
		s.Keys[i].Algorithm = cmp.Or(alg, AlgEdDSA)
	}
	return s, nil
}
