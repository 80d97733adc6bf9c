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

	// DefaultLifetime is how long a result is good for: long enough to be carried to a relying party, short against the
	// day after which collateral may say otherwise.
	DefaultLifetime = 10 * time.Minute
	// MaxLifetime is the longest that Verify accepts, whatever the token says.
	MaxLifetime = 24 * time.Hour
	// Leeway is how far the clock of a relying party may be behind the verifier's. Expiry has none.
	Leeway = time.Minute

	maxDepth    = 16  // nesting of JSON
	maxPolicies = 16  // names of policies
	maxText     = 512 // bytes of an issuer, a policy's name, or a part of the verifier's id
)

// Profile is the EAT profile of draft-ietf-rats-ear-04, which the claims below belong to.
const Profile = "tag:ietf.org,2026:rats/ear#04"

// Names of the claims of ours, inside ear_verifier_claims; DESIGN.md describes them.
const (
	ClaimClaims  = "github.com/claviger/claims/v1"  // JSON form of attest.Claims, without the PPID
	ClaimVerdict = "github.com/claviger/verdict/v1" // see Verdict
)

const tokenType = "eat+jwt" // RFC 9782, section 2, without "application/" (RFC 7515, section 4.1.9)

// Algorithm is what a token calls its signature, which is Ed25519 in either case. It also decides how nonces are spelled:
// DESIGN.md says who reads which. Verify accepts both.
type Algorithm string

const (
	EdDSA   Algorithm = "EdDSA"   // RFC 8037; nonces in base64url with padding. Every release reads it
	Ed25519 Algorithm = "Ed25519" // RFC 9864; nonces in base64 with padding
)

func (a Algorithm) known() bool { return a == EdDSA || a == Ed25519 }

// nonce spells a nonce; nil gives an empty text.
func (a Algorithm) nonce(n []byte) string {
	if a == Ed25519 {
		return base64.StdEncoding.EncodeToString(n)
	}
	return base64.URLEncoding.EncodeToString(n)
}

// Signer signs with an Ed25519 key whose private half it does not show.
type Signer interface {
	Public() ed25519.PublicKey
	Sign(message []byte) ([]byte, error) // ed25519 over message itself
}

// VerifierID names the software that appraised (AR4SI, section 3.3).
type VerifierID struct {
	Developer string `json:"developer"`
	Build     string `json:"build"`
}

// Statement is a result to be signed.
type Statement struct {
	Issuer    string // names the verifier's key holder: "urn:claviger:cluster:" and the cluster id
	Verifier  VerifierID
	IssuedAt  time.Time // written as whole seconds, rounded down; also the start of validity
	Expires   time.Time // likewise; at most MaxLifetime later. The end of a document of AWS shortens it
	Nonce     []byte    // 8 to 64 bytes, or nil: chosen by whoever asked for the result
	Appraisal Appraisal
	Algorithm Algorithm // empty: EdDSA
}

// wire is the claims set of an EAR as JSON, with nbf and iss of RFC 7519.
type wire struct {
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

// Issue signs a result and returns the token in compact form. It refuses what Verify would refuse: ErrInput,
// ErrInconsistent, ErrTooLarge.
//
// The signed bytes begin with "eyJ", the base64url of a JSON object. What else a key signs must not: this project's
// other statements are CBOR arrays, whose first byte is 0x80 or above, so that no signature passes for another.
func Issue(s Signer, st Statement) (string, error) {
	if err := st.prepare(); err != nil {
		return "", err
	}
	a, alg := &st.Appraisal, cmp.Or(st.Algorithm, EdDSA)
	w := wire{
		Profile: Profile, Issuer: st.Issuer, IssuedAt: st.IssuedAt.Unix(), NotBefore: st.IssuedAt.Unix(), Expires: st.Expires.Unix(),
		Nonce: alg.nonce(st.Nonce), Status: a.Status, VerifierID: st.Verifier,
	}
	private := map[string]any{ClaimVerdict: a.Verdict}
	if a.Claims != nil {
		private[ClaimClaims] = a.Claims
	}
	w.Submodules = map[string]wireAppraisal{a.Label: {
		Status: a.Status, Vector: a.Vector, PolicyIDs: a.PolicyIDs,
		Nonce: alg.nonce(a.EvidenceNonce), Verifier: private,
	}}
	payload, err := json.Marshal(w)
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrInput, err)
	}
	token, err := sign(s, alg, payload)
	if err == nil && len(token) > MaxToken {
		return "", fmt.Errorf("%w: token of %d bytes, limit %d", ErrTooLarge, len(token), MaxToken)
	}
	return token, err
}

// prepare refuses a statement that Verify would refuse, and shortens one that would outlive its evidence.
func (st *Statement) prepare() error {
	lifetime := st.Expires.Unix() - st.IssuedAt.Unix()
	switch {
	case !validText(st.Issuer) || !validText(st.Verifier.Developer) || !validText(st.Verifier.Build):
		return fmt.Errorf("%w: issuer, developer and build must each have 1 to %d bytes", ErrInput, maxText)
	case st.IssuedAt.Unix() <= 0 || lifetime <= 0 || lifetime > int64(MaxLifetime/time.Second):
		return fmt.Errorf("%w: valid for %d s from %s", ErrInput, lifetime, st.IssuedAt)
	case st.Algorithm != "" && !st.Algorithm.known():
		return fmt.Errorf("%w: algorithm %.20q, want %s or %s", ErrInput, st.Algorithm, EdDSA, Ed25519)
	case st.Nonce != nil && !nonceLength(st.Nonce):
		return fmt.Errorf("%w: nonce of %d bytes, want %d to %d", ErrInput, len(st.Nonce), MinNonce, MaxNonce)
	}
	if err := st.Appraisal.check(); err != nil {
		return err
	}
	e, err := st.Appraisal.evidence()
	if err != nil || e == nil || e.Nitro == nil {
		return err
	}
	issued, end := st.IssuedAt.Unix(), e.Nitro.NotAfter.Unix()
	if end < issued {
		return fmt.Errorf("%w: the AWS attestation document expired at %s", ErrInput, e.Nitro.NotAfter)
	}
	st.Expires = time.Unix(min(st.Expires.Unix(), max(end, issued+1)), 0) // a result is valid for at least one second
	return nil
}

func validText(s string) bool { return s != "" && len(s) <= maxText }

func nonceLength(n []byte) bool { return len(n) >= MinNonce && len(n) <= MaxNonce }

// sign makes the token, and checks what came back: a fault in a signer must not go out.
func sign(s Signer, a Algorithm, payload []byte) (string, error) {
	if s == nil {
		return "", fmt.Errorf("%w: no signer", ErrInput)
	}
	t, err := trust(s.Public())
	if err != nil {
		return "", err
	}
	signed := t.header(a) + "." + base64.RawURLEncoding.EncodeToString(payload)
	sig, err := s.Sign([]byte(signed))
	if err != nil {
		return "", err
	}
	if !ed25519.Verify(t.key, []byte(signed), sig) {
		return "", fmt.Errorf("%w: the signer produced an invalid signature", ErrSignature)
	}
	return signed + "." + base64.RawURLEncoding.EncodeToString(sig), nil
}
