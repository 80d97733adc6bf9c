package attest

import (
	"bytes"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/nitro"
)

// OnAWS reports whether AWS signs the evidence of this kind.
func (t TEE) OnAWS() bool { return t == Nitro || t == NitroTPM }

// NitroClaims are the fields of an AWS attestation document. Claims.TEE says whether the PCRs are those of an enclave
// or of an instance.
type NitroClaims struct {
	ModuleID  string
	Timestamp time.Time        // when AWS made the document
	NotAfter  time.Time        // when the document's certificate chain expires: at most three hours later
	PCRs      map[int][48]byte // always includes the PCRs of [Claims.Code]

	UserData, Nonce, PublicKey []byte // nil if the document has none
}

// NitroPCRs returns the numbers of the PCRs that measure what runs in a Nitro Enclave: the image, the kernel and the
// application. Derived keys and stored records depend on this list, so it must never change.
func NitroPCRs() []int { return []int{0, 1, 2} }

// NitroTPMPCRs returns the numbers of the PCRs that measure what an EC2 instance has booted; compare [AzureBootPCRs].
// PCRs 0, 1 and 7 are left out, because they change with AWS's firmware. Derived keys and stored records depend on this
// list, so it must never change.
func NitroTPMPCRs() []int { return []int{2, 4, 8, 9, 11, 12} }

// codePCRs returns the numbers of the PCRs that identify the code in evidence of the given AWS kind.
func codePCRs(t TEE) []int {
	if t == NitroTPM {
		return NitroTPMPCRs()
	}
	return NitroPCRs()
}

// concatCodePCRs returns the concatenated values of the code PCRs, or nil if one of them is missing.
func (c *NitroClaims) concatCodePCRs(t TEE) (code []byte) {
	for _, n := range codePCRs(t) {
		value, ok := c.PCRs[n]
		if !ok {
			return nil
		}
		code = append(code, value[:]...)
	}
	return code
}

func parseNitro(raw []byte) (*Quote, error) {
	d, err := nitro.Parse(raw)
	if err != nil {
		return nil, refuse(StageParse, "ask the machine for a new AWS attestation document, and pass it on unchanged; "+
			"a TD quote in CBOR (DICE) is not supported", err)
	}
	return &Quote{raw: bytes.Clone(raw), nitro: d}, nil
}

// Nitro returns a copy of the parsed AWS attestation document, or nil for other kinds of evidence. Nothing is verified.
func (q *Quote) Nitro() *nitro.Document {
	if q.nitro == nil {
		return nil
	}
	d, _ := nitro.Parse(q.raw) // these bytes were parsed before
	return d
}

// Timestamp returns the time that an AWS attestation document states. It reports false for other kinds of evidence.
// The time is not verified.
func (q *Quote) Timestamp() (time.Time, bool) {
	if q.nitro == nil {
		return time.Time{}, false
	}
	return q.nitro.Timestamp, true
}

// CheckReportData returns ErrUserData for an AWS attestation document whose user_data is not exactly 64 bytes long. The
// report data of such a document is all zeros and binds nothing. Call CheckReportData before relying on the report data
// to bind a key or a channel.
func (q *Quote) CheckReportData() error {
	if q.nitro == nil || len(q.nitro.UserData) == len([64]byte{}) {
		return nil
	}
	return refuse(StageParse, "ask AWS for a document with the 64 bytes of report data as user_data",
		fmt.Errorf("%w: it has %d", ErrUserData, len(q.nitro.UserData)))
}

// NitroCollateral makes collateral for AWS evidence from one attestation document, of an enclave or of an instance.
// Such collateral only proves that the current time is no earlier than the document's timestamp. Nothing is verified.
func NitroCollateral(evidence []byte) (*Collateral, error) {
	q, err := parseNitro(evidence)
	if err != nil {
		return nil, err
	}
	return &Collateral{Nitro: q.raw}, nil
}

// awsRoot returns AWS's root certificate. The certificate is shared, so callers must not modify it.
var awsRoot = sync.OnceValue(nitro.AWSRoot)

var awsRootID = sync.OnceValue(func() [32]byte { return sha256.Sum256(awsRoot().RawSubjectPublicKeyInfo) })

// nitroRoot returns the root certificate for AWS attestation documents that belongs to a root of trust. As in amdRoots,
// Intel's root stands for genuine hardware and selects AWS's real root, and a simulator's key serves for all vendors.
func nitroRoot(root Root) *x509.Certificate {
	if root.isIntel() {
		return awsRoot()
	}
	return &x509.Certificate{
		PublicKey:             root.Key,
		PublicKeyAlgorithm:    x509.ECDSA,
		NotAfter:              time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC),
		BasicConstraintsValid: true,
		IsCA:                  true,
		KeyUsage:              x509.KeyUsageCertSign,
	}
}

// verifyNitro verifies an AWS attestation document. The collateral may be nil.
func (v *Verifier) verifyNitro(q *Quote, c *Collateral, now time.Time) (*Verified, error) {
	d := q.nitro
	for _, n := range codePCRs(q.TEE()) {
		if len(d.PCRs[n]) != sha512.Size384 {
			return nil, refuse(StageParse, "ask the machine for a document with all registers of its SHA-384 bank",
				fmt.Errorf("%w: it lacks a PCR%d of 48 bytes", nitro.ErrPayload, n))
		}
	}
	proof, err := v.aws.Verify(d, now)
	if err != nil {
		return nil, refuseAWS(err)
	}
	set, err := v.verifyNitroCollateral(c, now)
	if err != nil {
		return nil, err
	}

	claims := Claims{
		TEE:          q.TEE(),
		QuoteVersion: q.Version(),
		Root:         v.Root(),
		Debug:        d.Debug(),
		ReportData:   q.ReportData(),
		Nitro: &NitroClaims{
			ModuleID:  d.ModuleID,
			Timestamp: d.Timestamp,
			NotAfter:  proof.NotAfter,
			PCRs:      make(map[int][48]byte, len(d.PCRs)),
			UserData:  d.UserData,
			Nonce:     d.Nonce,
			PublicKey: d.PublicKey,
		},
		Platform:   Platform{InstanceID: d.InstanceID()},
		TCB:        TCBClaims{Status: StatusUpToDate, Platform: TCBPart{Status: StatusUpToDate}}, // AWS publishes no status
		Collateral: set,
	}
	if v.root.isIntel() { // the configured root stands for all genuine hardware, so name the vendor's own root
		claims.Root = Root{Name: "aws", foreignID: awsRootID()}
	}
	for n, value := range d.PCRs {
		if len(value) == sha512.Size384 {
			claims.Nitro.PCRs[n] = [48]byte(value)
		}
	}
	return &Verified{claims: claims}, nil
}

// verifyNitroCollateral verifies the attestation document that serves as collateral, if there is one. That document
// only proves a time. It is verified as of its own timestamp, so it stays valid for as long as AWS's root does.
func (v *Verifier) verifyNitroCollateral(c *Collateral, now time.Time) (CollateralClaims, error) {
	const hint = "leave the collateral out, or make it from a new AWS attestation document"
	set := CollateralClaims{EarliestExpiry: awsRoot().NotAfter}
	absent := c == nil || (!c.isAWS() && !c.isAMD() && !c.hasIntelParts())
	if absent {
		return set, nil
	}
	if !c.isAWS() {
		return CollateralClaims{}, refuse(StageCollateral, hint, fmt.Errorf("%w: it is from a vendor other than AWS", ErrMismatch))
	}
	if err := c.checkParts(); err != nil {
		return CollateralClaims{}, refuse(StageParse, hint, fmt.Errorf("%w: %w", ErrBundle, err))
	}

	d, err := nitro.Parse(c.Nitro)
	if err != nil {
		return CollateralClaims{}, refuse(StageCollateral, hint, err)
	}
	if _, err := v.aws.Verify(d, d.Timestamp); err != nil {
		return CollateralClaims{}, refuse(StageCollateral, hint, err)
	}
	if d.Timestamp.After(now.Add(nitro.MaxSkew)) {
		return CollateralClaims{}, refuse(StageCollateral, hintBehindAWS,
			fmt.Errorf("%w: the collateral was made at %s", nitro.ErrEarly, d.Timestamp.Format(time.RFC3339)))
	}
	set.LatestIssue = d.Timestamp.Truncate(time.Second)
	set.Hash = c.Hash()
	return set, nil
}

const hintBehindAWS = "set the clock: this machine's is behind AWS's"

// refuseAWS wraps an error of package nitro in an *Error with the matching stage and hint.
func refuseAWS(err error) error {
	switch {
	case errors.Is(err, nitro.ErrEarly):
		return refuse(StageChain, hintBehindAWS, err)
	case errors.Is(err, nitro.ErrExpired):
		const hint = "ask the machine for a new document, because each is valid for at most three hours; if it is fresh, this machine's clock is ahead and must be corrected"
		return refuse(StageChain, hint, err)
	case errors.Is(err, nitro.ErrSignature):
		return refuse(StageSignature, "discard the document: it was changed or forged", err)
	}
	return refuse(StageChain, "the document must come from a commercial region of AWS, or from the simulator whose root is configured", err)
}

func (c *NitroClaims) clone() *NitroClaims {
	out := *c
	out.PCRs = maps.Clone(c.PCRs)
	out.UserData = slices.Clone(c.UserData)
	out.Nonce = slices.Clone(c.Nonce)
	out.PublicKey = slices.Clone(c.PublicKey)
	return &out
}
