package attested

import (
	"crypto/sha512"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/internal/strictjson"
	"github.com/claviger/claviger/internal/verdict"
	"github.com/claviger/claviger/policy"
)

const (
	// MaxDocument is the maximum size of a document in bytes.
	MaxDocument = 512 << 10
	// MaxChallenges is the maximum number of challenges that one quote covers.
	MaxChallenges = 256
	// ChallengeSize is the size of a challenge in bytes.
	ChallengeSize = 32

	documentVersion = 1
	keyLabel        = "claviger/attestation/v1"
	challengeLabel  = "claviger/attestation/challenges/v1"

	// These are the maximum nesting depths of the JSON.
	maxDocumentDepth   = 8
	maxCollateralDepth = 2
)

// Verify returns these errors, in addition to an *attest.Error for invalid evidence and a *policy.Denied for unexpected code.
var (
	// ErrDocument means that the input is not an attestation document of a supported version.
	ErrDocument = errors.New("attested: not an attestation document")
	// ErrOtherKey means that the quote is genuine, but binds a different key than the one in the document.
	ErrOtherKey = errors.New("attested: the quote does not bind this key")
	// ErrOld means that the document does not cover the challenge, so it may be of any age.
	ErrOld = errors.New("attested: the document does not cover this challenge")
)

// document is the JSON form of an attestation document.
type document struct {
	Version    int             `json:"claviger_attestation"`
	Quote      []byte          `json:"quote"`
	Collateral json.RawMessage `json:"collateral,omitempty"` // AWS's evidence has none
	KeyType    string          `json:"key_type"`
	PublicKey  []byte          `json:"public_key"`
	Challenges [][]byte        `json:"challenges,omitempty"`
}

// reportData returns the report data of a document's quote. It binds the key, and the challenges if there are any.
func reportData(keyType string, key []byte, challenges [][]byte) [64]byte {
	if len(challenges) == 0 {
		return sha512.Sum512(framing.Fields(keyLabel, []byte(keyType), key))
	}
	fields := append([][]byte{[]byte(keyType), key}, challenges...)
	return sha512.Sum512(framing.Fields(challengeLabel, fields...))
}

// Expect describes what a document has to prove.
type Expect struct {
	// Verifier verifies the evidence against the root of trust. It is required.
	Verifier *attest.Verifier
	// Constraint describes the code that the enclave must run. The zero Constraint accepts nothing, and neither does a weak
	// one. Overdue firmware is refused, unless the constraint names each of its advisories.
	Constraint policy.Constraint
	// Now is the current time. It is required.
	Now time.Time
	// Challenge is the ChallengeSize random bytes with which the document was requested. If it is nil, a document of any age
	// is accepted.
	Challenge []byte
	// Collateral, if set, returns the collateral to use instead of the document's own. It is not called for AWS's evidence.
	Collateral func(quote []byte) (*attest.Collateral, error)
}

// Proof is the content of a verified document. Trust only a Proof that Verify has returned.
type Proof struct {
	KeyType   string // such as "x25519"
	PublicKey []byte
	Verified  *attest.Verified
	// KeyRotates is the Source's Config.KeyRotates. If it is true, use the key for at most a minute after you chose the challenge,
	// because a revoked build may know an earlier version.
	KeyRotates bool
}

// Verify parses a document, checks it against e, and returns the public key that it proves.
func Verify(raw []byte, e Expect) (*Proof, error) {
	d, err := parseDocument(raw)
	if err != nil {
		return nil, err
	}
	if e.Verifier == nil || e.Now.IsZero() {
		return nil, fmt.Errorf("%w: set a verifier and the time", attest.ErrConfig)
	}

	quote, err := attest.ParseEvidence(d.Quote)
	if err != nil {
		return nil, err
	}
	var collateral *attest.Collateral
	if !quote.TEE().OnAWS() {
		collateral, err = e.findCollateral(d)
		if err != nil {
			return nil, err
		}
	}
	verified, err := e.Verifier.Verify(quote, collateral, e.Now, attest.WithGrace(e.Constraint.Grace()))
	if err != nil {
		return nil, err
	}
	if err := verdict.Check(verified, verdict.Want{Constraint: &e.Constraint}, e.Now); err != nil {
		return nil, err
	}

	if err := quote.CheckReportData(); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOtherKey, err)
	}
	if verified.Claims().ReportData != reportData(d.KeyType, d.PublicKey, d.Challenges) {
		return nil, ErrOtherKey
	}
	if e.Challenge != nil && !slices.ContainsFunc(d.Challenges, func(c []byte) bool { return string(c) == string(e.Challenge) }) {
		return nil, ErrOld
	}
	if err := d.checkSigner(verified, e.Constraint); err != nil {
		return nil, err
	}
	return &Proof{KeyType: d.KeyType, PublicKey: d.PublicKey, Verified: verified, KeyRotates: rotationMark.isIn(d.Challenges...)}, nil
}

// findCollateral returns the caller's own collateral, or else the document's.
func (e *Expect) findCollateral(d *document) (*attest.Collateral, error) {
	collateral, err := parseCollateral(d.Collateral)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDocument, err)
	}
	if e.Collateral == nil {
		return collateral, nil
	}
	collateral, err = e.Collateral(d.Quote)
	if err != nil {
		return nil, fmt.Errorf("attested: fetching collateral: %w", err)
	}
	return collateral, nil
}

// parseDocument decodes the JSON of a document. It ignores unknown fields, which later versions may add. That is safe,
// because the quote does not cover them.
func parseDocument(raw []byte) (*document, error) {
	if len(raw) > MaxDocument {
		return nil, fmt.Errorf("%w: %d bytes exceed the limit of %d", ErrDocument, len(raw), MaxDocument)
	}
	var d document
	if err := strictjson.DecodeOpen(raw, maxDocumentDepth, &d); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDocument, err)
	}
	if d.Version != documentVersion {
		return nil, fmt.Errorf("%w: version %d; update this program", ErrDocument, d.Version)
	}
	if len(d.Challenges) > MaxChallenges || slices.ContainsFunc(d.Challenges, func(c []byte) bool { return len(c) != ChallengeSize }) {
		return nil, fmt.Errorf("%w: its challenges are malformed", ErrDocument)
	}
	return &d, nil
}

// parseCollateral decodes the output of attest.Collateral.Marshal. It accepts the fields in any order, because proxies may
// re-encode the JSON.
func parseCollateral(raw []byte) (*attest.Collateral, error) {
	var b struct {
		Version         int    `json:"claviger_collateral"`
		TCBInfo         []byte `json:"tcb_info"`
		QEIdentity      []byte `json:"qe_identity"`
		TCBSigningChain []byte `json:"tcb_signing_chain"`
		PCKCRL          []byte `json:"pck_crl"`
		RootCRL         []byte `json:"root_crl"`
		AMDCRL          []byte `json:"amd_crl"`
	}
	if err := strictjson.Decode(raw, maxCollateralDepth, &b); err != nil {
		return nil, err
	}

	// Version 2 is used exactly if there is a CRL from AMD.
	wantVersion := 1
	if len(b.AMDCRL) > 0 {
		wantVersion = 2
	}
	if b.Version != wantVersion {
		return nil, fmt.Errorf("collateral of version %d", b.Version)
	}

	c := &attest.Collateral{
		TCBInfo:         b.TCBInfo,
		QEIdentity:      b.QEIdentity,
		TCBSigningChain: b.TCBSigningChain,
		PCKCRL:          b.PCKCRL,
		RootCRL:         b.RootCRL,
		AMDCRL:          b.AMDCRL,
	}
	_, err := c.Marshal() // checks the size of each part
	return c, err
}
