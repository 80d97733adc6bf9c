package ear

import (
	"cmp"
	"crypto/ed25519"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"time"
)

// Limits and times.
const (
	MaxToken  = 128 << 10 // bytes of a token
	MaxKeySet = 16 << 10  // bytes of a JWKS document
	MaxKeys   = 16        // keys of a set
	MinNonce  = 8         // bytes of a nonce (EAR, section 3)
	MaxNonce  = 64

	// DefaultLifetime is how long a result is valid. It is long enough to deliver the result to a relying party. It is also
	// much shorter than a day, which is how often new collateral may change the verdict.
	DefaultLifetime = 10 * time.Minute
	// MaxLifetime is the longest lifetime that Verify accepts, whatever the token says.
	MaxLifetime = 24 * time.Hour
	// Leeway is how far the clock of a relying party may be behind the verifier's. There is no leeway after expiry.
	Leeway = time.Minute

	maxDepth    = 16  // nesting of JSON
	maxPolicies = 16  // policy ids in a result
	maxText     = 512 // bytes of an issuer, a policy's name, or a part of the verifier's id
)

// Profile is the EAT profile of draft-ietf-rats-ear-04, which the claims below belong to.
const Profile = "tag:ietf.org,2026:rats/ear#04"

// Names of Claviger's own claims inside ear_verifier_claims. DESIGN.md describes them.
const (
	ClaimClaims  = "github.com/claviger/claims/v1"  // JSON form of attest.Claims, without the PPID
	ClaimVerdict = "github.com/claviger/verdict/v1" // see Verdict
)

const tokenType = "eat+jwt" // RFC 9782, section 2, without "application/" (RFC 7515, section 4.1.9)

// Algorithm is the name that a token's header gives its signature algorithm. Both names mean Ed25519. The name also decides
// how Issue encodes nonces. DESIGN.md says which libraries need which name. Verify accepts both.
type Algorithm string

const (
	EdDSA   Algorithm = "EdDSA"   // RFC 8037; nonces in base64url with padding; every Claviger version accepts it
	Ed25519 Algorithm = "Ed25519" // RFC 9864; nonces in base64 with padding
)

func (a Algorithm) isKnown() bool { return a == EdDSA || a == Ed25519 }

// encodeNonce encodes a nonce in the alphabet that belongs to the algorithm. A nil nonce gives an empty string.
func (a Algorithm) encodeNonce(n []byte) string {
	if a == Ed25519 {
		return base64.StdEncoding.EncodeToString(n)
	}
	return base64.URLEncoding.EncodeToString(n)
}

// Signer signs with an Ed25519 key without exposing the private key.
type Signer interface {
	Public() ed25519.PublicKey
	Sign(message []byte) ([]byte, error) // Ed25519 over the message itself, without prehashing
}

// VerifierID names the software that appraised the evidence (AR4SI, section 3.3).
type VerifierID struct {
	Developer string `json:"developer"`
	Build     string `json:"build"`
}

// Statement is a result to be signed.
type Statement struct {
	Issuer   string // the holder of the signing key: "urn:claviger:cluster:" and the cluster id
	Verifier VerifierID
	IssuedAt time.Time // written as whole seconds, rounded down; also the start of validity
	// Expires is rounded down too, and must be at most MaxLifetime after IssuedAt. If the evidence is an AWS attestation
	// document that expires earlier, Issue uses that earlier time.
	Expires   time.Time
	Nonce     []byte // 8 to 64 bytes that the requester chose, or nil
	Appraisal Appraisal
	Algorithm Algorithm // EdDSA if empty
}

// wireClaims is the claims set of an EAR as JSON, with nbf and iss of RFC 7519.
type wireClaims struct {
	Profile    string                   `json:"eat_profile"`
	Issuer     string                   `json:"iss"`
	IssuedAt   int64                    `json:"iat"`
	NotBefore  int64                    `json:"nbf"`
	Expires    int64                    `json:"exp"`
	Nonce      string                   `json:"eat_nonce,omitempty"`
	Status     Status                   `json:"ear_status"`
	VerifierID VerifierID               `json:"ear_verifier_id"`
	Submodules map[string]wireAppraisal `json:"submods"`
}

type wireAppraisal struct {
	Status    Status         `json:"ear_status"`
	Vector    Vector         `json:"ear_trustworthiness_vector"`
	PolicyIDs []string       `json:"ear_appraisal_policy_ids,omitempty"`
	Nonce     string         `json:"eat_nonce,omitempty"`
	Verifier  map[string]any `json:"ear_verifier_claims"`
}

// Issue signs a result and returns the token in compact form. It returns ErrInput, ErrInconsistent or ErrTooLarge for a
// statement that Verify would refuse.
//
// The signed bytes begin with "eyJ", the base64url of the start of a JSON object. Nothing else that the key signs may
// begin that way, so that no signature can be passed off as another kind. Claviger's other signed statements are CBOR
// arrays, whose first byte is 0x80 or above.
func Issue(s Signer, st Statement) (string, error) {
	if err := st.validateAndCapExpiry(); err != nil {
		return "", err
	}
	alg := cmp.Or(st.Algorithm, EdDSA)
	payload, err := json.Marshal(st.toWire(alg))
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrInput, err)
	}
	token, err := signToken(s, alg, payload)
	if err != nil {
		return "", err
	}
	if len(token) > MaxToken {
		return "", fmt.Errorf("%w: token of %d bytes, limit %d", ErrTooLarge, len(token), MaxToken)
	}
	return token, nil
}

// toWire returns the claims set of the statement's token.
func (st *Statement) toWire(alg Algorithm) wireClaims {
	a := &st.Appraisal
	verifierClaims := map[string]any{ClaimVerdict: a.Verdict}
	if a.Claims != nil {
		verifierClaims[ClaimClaims] = a.Claims
	}
	submodule := wireAppraisal{
		Status:    a.Status,
		Vector:    a.Vector,
		PolicyIDs: a.PolicyIDs,
		Nonce:     alg.encodeNonce(a.EvidenceNonce),
		Verifier:  verifierClaims,
	}
	return wireClaims{
		Profile:    Profile,
		Issuer:     st.Issuer,
		IssuedAt:   st.IssuedAt.Unix(),
		NotBefore:  st.IssuedAt.Unix(),
		Expires:    st.Expires.Unix(),
		Nonce:      alg.encodeNonce(st.Nonce),
		Status:     a.Status,
		VerifierID: st.Verifier,
		Submodules: map[string]wireAppraisal{a.Label: submodule},
	}
}

// validateAndCapExpiry refuses a statement that Verify would refuse. If the evidence is an AWS attestation document, it
// also lowers st.Expires as far as is needed to keep the result from outliving that document.
func (st *Statement) validateAndCapExpiry() error {
	lifetime := st.Expires.Unix() - st.IssuedAt.Unix()
	switch {
	case !validText(st.Issuer) || !validText(st.Verifier.Developer) || !validText(st.Verifier.Build):
		return fmt.Errorf("%w: issuer, developer and build must each have 1 to %d bytes", ErrInput, maxText)
	case st.IssuedAt.Unix() <= 0 || lifetime <= 0 || lifetime > int64(MaxLifetime/time.Second):
		return fmt.Errorf("%w: valid for %d s from %s", ErrInput, lifetime, st.IssuedAt)
	case st.Algorithm != "" && !st.Algorithm.isKnown():
		return fmt.Errorf("%w: algorithm %.20q, want %s or %s", ErrInput, st.Algorithm, EdDSA, Ed25519)
	case st.Nonce != nil && !validNonceLength(st.Nonce):
		return fmt.Errorf("%w: nonce of %d bytes, want %d to %d", ErrInput, len(st.Nonce), MinNonce, MaxNonce)
	}
	if err := st.Appraisal.checkConsistency(); err != nil {
		return err
	}
	e, err := st.Appraisal.checkedEvidence()
	if err != nil {
		return err
	}
	if e == nil || e.Nitro == nil {
		return nil
	}

	issued := st.IssuedAt.Unix()
	documentExpiry := e.Nitro.NotAfter.Unix()
	if documentExpiry < issued {
		return fmt.Errorf("%w: the AWS attestation document expired at %s", ErrInput, e.Nitro.NotAfter)
	}
	latestExpiry := max(documentExpiry, issued+1) // a result is valid for at least one second
	st.Expires = time.Unix(min(st.Expires.Unix(), latestExpiry), 0)
	return nil
}

func validText(s string) bool { return s != "" && len(s) <= maxText }

func validNonceLength(n []byte) bool { return len(n) >= MinNonce && len(n) <= MaxNonce }

// signToken signs the payload and returns the token. It verifies the signature first, so that the output of a faulty signer
// is never published.
func signToken(s Signer, a Algorithm, payload []byte) (string, error) {
	if s == nil {
		return "", fmt.Errorf("%w: no signer", ErrInput)
	}
	t, err := newTrustedKey(s.Public())
	if err != nil {
		return "", err
	}
	signed := t.encodedHeader(a) + "." + base64.RawURLEncoding.EncodeToString(payload)
	sig, err := s.Sign([]byte(signed))
	if err != nil {
		return "", err
	}
	if !ed25519.Verify(t.key, []byte(signed), sig) {
		return "", fmt.Errorf("%w: the signer produced an invalid signature", ErrSignature)
	}
	return signed + "." + base64.RawURLEncoding.EncodeToString(sig), nil
}
