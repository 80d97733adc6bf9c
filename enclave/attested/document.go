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
	"github.com/claviger/claviger/policy"
)

const (
	// MaxDocument is the largest document in bytes.
	MaxDocument = 512 << 10
	// MaxChallenges is how many challenges one quote covers.
	MaxChallenges = 256
	// ChallengeSize is the size of a challenge in bytes.
	ChallengeSize = 32

	version        = 1
	label          = "claviger/attestation/v1"
	challengeLabel = "claviger/attestation/challenges/v1"
)

// What Verify refuses beside evidence (an *attest.Error) and code (a *policy.Denied).
var (
	// ErrDocument: the bytes are no document of a version known here.
	ErrDocument = errors.New("attested: not an attestation document")
	// ErrOtherKey: the quote is genuine, and vouches for another key than the one beside it.
	ErrOtherKey = errors.New("attested: the quote does not bind this key")
	// ErrOld: the document was not made for the challenge, so it may be of any age.
	ErrOld = errors.New("attested: the document does not cover this challenge")
)

// document is the JSON form.
type document struct {
	Version    int             `json:"claviger_attestation"`
	Quote      []byte          `json:"quote"`
	Collateral json.RawMessage `json:"collateral,omitempty"` // AWS's evidence has none
	KeyType    string          `json:"key_type"`
	PublicKey  []byte          `json:"public_key"`
	Challenges [][]byte        `json:"challenges,omitempty"`
}

// reportData is what the quote binds: the key, and the challenges if there are any.
func reportData(keyType string, key []byte, challenges [][]byte) [64]byte {
	if len(challenges) == 0 {
		return sha512.Sum512(framing.Fields(label, []byte(keyType), key))
	}
	return sha512.Sum512(framing.Fields(challengeLabel, append([][]byte{[]byte(keyType), key}, challenges...)...))
}

// Expect says what a document has to prove.
type Expect struct {
	// Verifier knows the root of trust. Required.
	Verifier *attest.Verifier
	// Constraint is the pinned code. The zero Constraint accepts nothing.
	Constraint policy.Constraint
	// Now is the time. Required.
	Now time.Time
	// Challenge is what the document was asked for with, ChallengeSize random bytes; nil accepts a document of any age.
	Challenge []byte
	// Collateral, if set, returns what the evidence is judged by, in the place of what came with it. It is not called for AWS's evidence.
	Collateral func(quote []byte) (*attest.Collateral, error)
}

// Proof is what a verified document says. Verify alone makes one with a key.
type Proof struct {
	KeyType   string // such as "x25519"
	PublicKey []byte
	Verified  *attest.Verified
}

// Verify reads a document and returns what it proves, if that is what is expected.
func Verify(raw []byte, e Expect) (*Proof, error) {
	d, err := parse(raw)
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
		if collateral, err = e.findCollateral(d); err != nil {
			return nil, err
		}
	}
	verified, err := e.Verifier.Verify(quote, collateral, e.Now, attest.WithGrace(e.Constraint.Grace()))
	if err != nil {
		return nil, err
	}
	if err := e.Constraint.Check(verified, e.Now); err != nil {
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
	return &Proof{KeyType: d.KeyType, PublicKey: d.PublicKey, Verified: verified}, nil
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
	if collateral, err = e.Collateral(d.Quote); err != nil {
		return nil, fmt.Errorf("attested: fetching collateral: %w", err)
	}
	return collateral, nil
}

// parse reads the JSON. Members that came later are ignored: nothing vouches for them.
func parse(raw []byte) (*document, error) {
	if len(raw) > MaxDocument {
		return nil, fmt.Errorf("%w: %d bytes exceed the limit of %d", ErrDocument, len(raw), MaxDocument)
	}
	var d document
	if err := strictjson.DecodeOpen(raw, 8, &d); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrDocument, err)
	}
	if d.Version != version {
		return nil, fmt.Errorf("%w: version %d; update this program", ErrDocument, d.Version)
	}
	if len(d.Challenges) > MaxChallenges || slices.ContainsFunc(d.Challenges, func(c []byte) bool { return len(c) != ChallengeSize }) {
		return nil, fmt.Errorf("%w: its challenges are malformed", ErrDocument)
	}
	return &d, nil
}

// parseCollateral reads what attest.Collateral.Marshal writes, in any order of members: proxies may write JSON anew.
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
	if err := strictjson.Decode(raw, 2, &b); err != nil {
		return nil, err
	}
	if (b.Version != 1 && b.Version != 2) || (b.Version == 2) != (len(b.AMDCRL) > 0) {
		return nil, fmt.Errorf("collateral of version %d", b.Version)
	}
	c := &attest.Collateral{TCBInfo: b.TCBInfo, QEIdentity: b.QEIdentity, TCBSigningChain: b.TCBSigningChain, PCKCRL: b.PCKCRL, RootCRL: b.RootCRL, AMDCRL: b.AMDCRL}
	_, err := c.Marshal() // bounds each part
	return c, err
}
