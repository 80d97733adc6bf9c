package ear

import (
	"bytes"
	"crypto/ed25519"
	"crypto/subtle"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/internal/strictjson"
)

// Result is a verified attestation result. The zero Result affirms nothing.
type Result struct {
	Issuer    string
	KeyID     string // thumbprint of the trusted key that signed
	Algorithm Algorithm
	Verifier  VerifierID
	IssuedAt  time.Time
	Expires   time.Time
	Nonce     []byte // nil if the token has no nonce
	Appraisal Appraisal
	Evidence  *Evidence // what the evidence proved; nil unless it is genuine
}

// Affirms reports whether the verifier affirms the evidence under the named policy, and under no other. That means that
// the evidence is genuine, the policy accepts it, and no trustworthiness claim warns. It is false for a nil Result and for
// an empty policyID.
//
// The caller must name the policy, because the requester of the result chose it, and could have chosen one that accepts
// the requester's own code.
func (r *Result) Affirms(policyID string) bool {
	if r == nil || policyID == "" {
		return false
	}
	return r.Appraisal.Status == Affirming && slices.Equal(r.Appraisal.PolicyIDs, []string{policyID})
}

// Verify checks a token against the trusted keys at the time now. The token must carry the nonce that the caller chose. If
// nonce is nil, the token must have none. With any error, the result is nil.
//
// A matching nonce proves that the result was made after the nonce was chosen. It does not prove that the evidence is
// fresh. Only the evidence's report data can prove that.
func Verify(token string, keys Keys, now time.Time, nonce []byte) (*Result, error) {
	if nonce != nil && !validNonceLength(nonce) {
		return nil, fmt.Errorf("%w: nonce of %d bytes, want %d to %d", ErrInput, len(nonce), MinNonce, MaxNonce)
	}
	r, err := verifyToken(token, keys, now)
	if err != nil {
		return nil, err
	}
	if (nonce == nil) != (r.Nonce == nil) || subtle.ConstantTimeCompare(nonce, r.Nonce) != 1 {
		return nil, ErrNonce
	}
	return r, nil
}

// VerifyAnyNonce is like Verify, but accepts any nonce or none. It is for callers that did not choose the nonce, such as a
// relying party to which the attester presents its result. Anyone can replay such a result until it expires.
func VerifyAnyNonce(token string, keys Keys, now time.Time) (*Result, error) {
	return verifyToken(token, keys, now)
}

func verifyToken(token string, keys Keys, now time.Time) (*Result, error) {
	if keys.IsZero() || now.IsZero() {
		return nil, fmt.Errorf("%w: no trusted key, or no time", ErrInput)
	}
	r := new(Result)
	payload, err := r.verifySignature(token, keys)
	if err != nil {
		return nil, err
	}
	if err := strictjson.Check(payload, maxDepth); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	claims, err := parseObject(payload)
	if err != nil {
		return nil, err
	}
	if err := r.readClaims(claims); err != nil {
		return nil, err
	}
	if err := r.checkTimes(claims, now); err != nil {
		return nil, err
	}
	if err := r.Appraisal.checkConsistency(); err != nil {
		return nil, err
	}
	r.Evidence, err = r.Appraisal.checkedEvidence()
	if err != nil {
		return nil, err
	}
	return r, nil
}

// verifySignature checks the token's form, header and signature, and returns the payload. It sets r.Algorithm and r.KeyID.
// Each key has exactly one valid header for each of the two algorithm names, and the token's header must equal it byte for
// byte. So nothing in a token can choose how the token is checked.
func (r *Result) verifySignature(token string, keys Keys) ([]byte, error) {
	if len(token) > MaxToken {
		return nil, fmt.Errorf("%w: token of %d bytes, limit %d", ErrTooLarge, len(token), MaxToken)
	}
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return nil, fmt.Errorf("%w: a token has three parts", ErrMalformed)
	}
	var raw [3][]byte
	for i, part := range parts {
		decoded, err := base64.RawURLEncoding.Strict().DecodeString(part)
		// Go's decoder skips line breaks, which would give one token many encodings.
		if part == "" || err != nil || strings.ContainsAny(part, "\r\n") {
			return nil, fmt.Errorf("%w: a part is not base64url", ErrMalformed)
		}
		raw[i] = decoded
	}
	header, payload, signature := raw[0], raw[1], raw[2]

	kid, err := r.readHeader(header)
	if err != nil {
		return nil, err
	}
	key, ok := keys.findByID(kid)
	if !ok {
		return nil, fmt.Errorf("%w: kid %.60q", ErrKey, kid)
	}
	if parts[0] != key.encodedHeader(r.Algorithm) {
		return nil, ErrType
	}
	signed := parts[0] + "." + parts[1] // the header and the payload in their encoded form
	if !ed25519.Verify(key.key, []byte(signed), signature) {
		return nil, ErrSignature
	}
	r.KeyID = key.id
	return payload, nil
}

// readHeader sets r.Algorithm and returns the key id. It ignores the header's other members, because the caller compares
// the whole header with the expected one.
func (r *Result) readHeader(raw []byte) (kid string, err error) {
	if err := strictjson.Check(raw, maxDepth); err != nil {
		return "", fmt.Errorf("%w: header: %w", ErrMalformed, err)
	}
	o, err := parseObject(raw)
	if err != nil {
		return "", err
	}
	if err := errors.Join(o.readOptional("alg", &r.Algorithm), o.readOptional("kid", &kid)); err != nil {
		return "", err
	}
	if !r.Algorithm.isKnown() {
		return "", fmt.Errorf("%w: %.20q", ErrAlgorithm, r.Algorithm)
	}
	return kid, nil
}

// readClaims reads all claims except for the times, which checkTimes reads.
func (r *Result) readClaims(o object) error {
	// The profile is checked first, because another draft of EAR may define other claims, or may lack the tier "none".
	var profile string
	if err := o.readRequired("eat_profile", &profile); err != nil {
		return err
	}
	if profile != Profile {
		return fmt.Errorf(
			"%w: profile %.60q, want %s. The EAR drafts define their claims differently: ask the verifier for a result in this profile, or update this program",
			ErrMalformed, profile, Profile)
	}

	var nonce string
	var status Status
	err := errors.Join(
		o.readRequired("iss", &r.Issuer),
		o.readOptional("eat_nonce", &nonce),
		o.readRequired("ear_status", &status),
	)
	if err != nil {
		return err
	}
	id, err := o.readObject("ear_verifier_id")
	if err != nil {
		return err
	}
	err = errors.Join(id.readRequired("developer", &r.Verifier.Developer), id.readRequired("build", &r.Verifier.Build))
	if err != nil {
		return err
	}
	if !validText(r.Issuer) || !validText(r.Verifier.Developer) || !validText(r.Verifier.Build) {
		return fmt.Errorf("%w: issuer or verifier id", ErrMalformed)
	}
	if o.has("eat_nonce") {
		r.Nonce, err = parseNonce(nonce)
		if err != nil {
			return err
		}
	}
	return r.readSubmodule(o, status)
}

// readSubmodule reads the token's single submodule. Its status must equal the given status of the whole token.
func (r *Result) readSubmodule(o object, status Status) error {
	submodules, err := o.readObject("submods")
	if err != nil {
		return err
	}
	if len(submodules) != 1 {
		return fmt.Errorf("%w: %d submodules, want one", ErrMalformed, len(submodules))
	}
	for label := range submodules { // there is exactly one
		r.Appraisal, err = parseAppraisal(label, submodules)
		if err != nil {
			return err
		}
	}
	if status != r.Appraisal.Status {
		return fmt.Errorf("%w: status %s over a submodule of status %s", ErrInconsistent, status, r.Appraisal.Status)
	}
	return nil
}

func parseAppraisal(label string, submodules object) (Appraisal, error) {
	o, err := submodules.readObject(label)
	if err != nil {
		return Appraisal{}, err
	}
	a := Appraisal{Label: label}
	var nonce string
	err = errors.Join(
		o.readRequired("ear_status", &a.Status),
		o.readRequired("ear_trustworthiness_vector", &a.Vector),
		o.readOptional("ear_appraisal_policy_ids", &a.PolicyIDs),
		o.readOptional("eat_nonce", &nonce),
	)
	if err != nil {
		return Appraisal{}, err
	}
	if o.has("eat_nonce") {
		a.EvidenceNonce, err = parseNonce(nonce)
		if err != nil {
			return Appraisal{}, err
		}
	}

	verifierClaims, err := o.readObject("ear_verifier_claims")
	if err != nil {
		return Appraisal{}, err
	}
	err = errors.Join(
		verifierClaims.readRequired(ClaimVerdict, &a.Verdict),
		verifierClaims.readOptional(ClaimClaims, &a.Claims),
	)
	if err != nil {
		return Appraisal{}, err
	}
	a.Claims = bytes.Clone(a.Claims)
	return a, nil
}

// parseNonce reads a nonce in base64 or base64url. It requires padding, with which 8 to 64 bytes give the 12 to 88
// characters that EAR specifies.
func parseNonce(text string) ([]byte, error) {
	for _, alphabet := range []*base64.Encoding{base64.StdEncoding, base64.URLEncoding} {
		n, err := alphabet.Strict().DecodeString(text)
		if err == nil && validNonceLength(n) && alphabet.EncodeToString(n) == text {
			return n, nil
		}
	}
	return nil, fmt.Errorf("%w: a nonce is %d to %d bytes in padded base64 or base64url", ErrMalformed, MinNonce, MaxNonce)
}

// checkTimes reads the token's times, and checks that the token is valid at now. EAR allows only whole seconds. All three
// times are required, because a result describes the attester at one moment.
func (r *Result) checkTimes(o object, now time.Time) error {
	var issued, start, end int64
	err := errors.Join(o.readRequired("iat", &issued), o.readRequired("nbf", &start), o.readRequired("exp", &end))
	if err != nil {
		return err
	}
	const maxUnixTime = 1 << 40 // seconds; keeps the arithmetic below from overflowing
	inOrder := 0 < issued && issued <= start && start < end
	if !inOrder || end > maxUnixTime || end-issued > int64(MaxLifetime/time.Second) {
		return fmt.Errorf("%w: issued %d, valid from %d to %d", ErrMalformed, issued, start, end)
	}

	r.IssuedAt = time.Unix(issued, 0).UTC()
	r.Expires = time.Unix(end, 0).UTC()
	notBefore := time.Unix(start, 0).UTC()
	clock := now.UTC().Format(time.RFC3339)
	switch {
	case now.Add(Leeway).Before(notBefore):
		return fmt.Errorf("%w: valid from %s, and this machine's clock says %s: it is behind",
			ErrNotYetValid, notBefore.Format(time.RFC3339), clock)
	case !now.Before(r.Expires):
		return fmt.Errorf("%w: valid until %s, and the time is %s: ask for a new result; if it is new, this machine's clock is ahead",
			ErrExpired, r.Expires.Format(time.RFC3339), clock)
	}
	return nil
}

// checkedEvidence decodes the claims about the evidence, and checks that they agree with the appraisal's label, status and
// nonce. For example, a verifier that affirmed a debug enclave would contradict itself. It returns nil if the appraisal has
// no such claims. Callers run it after all other checks.
func (a *Appraisal) checkedEvidence() (*Evidence, error) {
	if a.Claims == nil {
		return nil, nil
	}
	e, err := parseEvidence(a.Claims)
	if err != nil {
		return nil, err
	}
	switch {
	case string(e.TEE) != a.Label:
		return nil, fmt.Errorf("%w: claims of %s in submodule %s", ErrInconsistent, e.TEE, a.Label)
	case e.Debug && a.Status != Contraindicated:
		return nil, fmt.Errorf("%w: a debug enclave of status %s", ErrInconsistent, a.Status)
	case a.EvidenceNonce != nil && !bytes.Equal(a.EvidenceNonce, e.ReportData[:]):
		return nil, fmt.Errorf("%w: the nonce of the evidence is not its report data", ErrInconsistent)
	}
	return e, nil
}
