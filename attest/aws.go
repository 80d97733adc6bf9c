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

// NitroClaims are the fields of a document of AWS. Claims.TEE says whether an enclave or an instance has these registers.
type NitroClaims struct {
	ModuleID  string
	Timestamp time.Time        // when AWS made the document
	NotAfter  time.Time        // the end of the document's chain: at most three hours later
	PCRs      map[int][48]byte // those of [Claims.Code] are always there

	UserData, Nonce, PublicKey []byte // nil if the document has none
}

// NitroPCRs are the numbers of the PCRs that say what runs in a Nitro Enclave: the image, the kernel and the application. Keys and
// stored records hang on this list, so it never changes.
func NitroPCRs() []int { return []int{0, 1, 2} }

// NitroTPMPCRs are the numbers of the PCRs that say what an EC2 instance has booted: see [AzureBootPCRs]. PCRs 0, 1 and 7 change
// with AWS's firmware, and are left out. Keys and stored records hang on this list, so it never changes.
func NitroTPMPCRs() []int { return []int{2, 4, 8, 9, 11, 12} }

func codePCRs(t TEE) []int {
	if t == NitroTPM {
		return NitroTPMPCRs()
	}
	return NitroPCRs()
}

func (c *NitroClaims) code(t TEE) (code []byte) {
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

// Nitro returns a copy of the parsed document of AWS, nil for other kinds. Nothing is verified.
func (q *Quote) Nitro() *nitro.Document {
	if q.nitro == nil {
		return nil
	}
	d, _ := nitro.Parse(q.raw) // these bytes were parsed before
	return d
}

// Timestamp returns the time that a document of AWS states, and false for other kinds. It is not verified.
func (q *Quote) Timestamp() (time.Time, bool) {
	if q.nitro == nil {
		return time.Time{}, false
	}
	return q.nitro.Timestamp, true
}

// CheckReportData returns ErrUserData for a document of AWS whose user_data has not exactly 64 bytes. The report data of such a
// document are zero, and bind nothing. Call it before report data decide on a key or a channel.
func (q *Quote) CheckReportData() error {
	if q.nitro == nil || len(q.nitro.UserData) == len([64]byte{}) {
		return nil
	}
	return refuse(StageParse, "ask AWS for a document with the 64 bytes of report data as user_data",
		fmt.Errorf("%w: it has %d", ErrUserData, len(q.nitro.UserData)))
}

// NitroCollateral makes the collateral of AWS's kinds from one document of either kind. Such collateral only proves that the
// document's time has come. Nothing is verified.
func NitroCollateral(evidence []byte) (*Collateral, error) {
	q, err := parseNitro(evidence)
	if err != nil {
		return nil, err
	}
	return &Collateral{Nitro: q.raw}, nil
}

// awsRoot is shared: read only.
var awsRoot = sync.OnceValue(nitro.AWSRoot)

var awsRootID = sync.OnceValue(func() [32]byte { return sha256.Sum256(awsRoot().RawSubjectPublicKeyInfo) })

// nitroRoot is the root for AWS's documents that belongs to a root of trust: see amdRoots.
func nitroRoot(root Root) *x509.Certificate {
	if root.genuine() {
		return awsRoot()
	}
	return &x509.Certificate{
		PublicKey: root.Key, PublicKeyAlgorithm: x509.ECDSA, NotAfter: time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC),
		BasicConstraintsValid: true, IsCA: true, KeyUsage: x509.KeyUsageCertSign,
	}
}

// verifyNitro verifies a document of AWS. The collateral may be absent.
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
		TEE: q.TEE(), QuoteVersion: q.Version(), Root: v.Root(), Debug: d.Debug(), ReportData: q.ReportData(),
		Nitro: &NitroClaims{
			ModuleID: d.ModuleID, Timestamp: d.Timestamp, NotAfter: proof.NotAfter, PCRs: make(map[int][48]byte, len(d.PCRs)),
			UserData: d.UserData, Nonce: d.Nonce, PublicKey: d.PublicKey,
		},
		Platform:   Platform{InstanceID: d.InstanceID()},
		TCB:        TCBClaims{Status: StatusUpToDate, Platform: TCBPart{Status: StatusUpToDate}}, // AWS publishes no status
		Collateral: set,
	}
	if v.root.genuine() {
		claims.Root = Root{Name: "aws", other: awsRootID()}
	}
	for n, value := range d.PCRs {
		if len(value) == sha512.Size384 {
			claims.Nitro.PCRs[n] = [48]byte(value)
		}
	}
	return &Verified{claims: claims}, nil
}

// verifyNitroCollateral verifies the document that proves a time. It is judged at its own time, so it lasts as long as AWS's root.
func (v *Verifier) verifyNitroCollateral(c *Collateral, now time.Time) (CollateralClaims, error) {
	const hint = "leave the collateral out, or make it from a new AWS attestation document"
	set := CollateralClaims{EarliestExpiry: awsRoot().NotAfter}
	if c == nil || (!c.aws() && !c.amd() && !c.intel()) {
		return set, nil
	}
	if !c.aws() {
		return CollateralClaims{}, refuse(StageCollateral, hint, fmt.Errorf("%w: it is from a vendor other than AWS", ErrMismatch))
	}
	if err := c.check(); err != nil {
		return CollateralClaims{}, refuse(StageParse, hint, fmt.Errorf("%w: %w", ErrBundle, err))
	}
	d, err := nitro.Parse(c.Nitro)
	if err == nil {
		_, err = v.aws.Verify(d, d.Timestamp)
	}
	if err != nil {
		return CollateralClaims{}, refuse(StageCollateral, hint, err)
	}
	if d.Timestamp.After(now.Add(nitro.MaxSkew)) {
		return CollateralClaims{}, refuse(StageCollateral, hintBehindAWS,
			fmt.Errorf("%w: the collateral was made at %s", nitro.ErrEarly, d.Timestamp.Format(time.RFC3339)))
	}
	set.LatestIssue, set.Hash = d.Timestamp.Truncate(time.Second), c.Hash()
	return set, nil
}

const hintBehindAWS = "set the clock: this machine's is behind AWS's"

// refuseAWS gives a refusal of package nitro its stage, and says what to do.
func refuseAWS(err error) error {
	switch {
	case errors.Is(err, nitro.ErrEarly):
		return refuse(StageChain, hintBehindAWS, err)
	case errors.Is(err, nitro.ErrExpired):
		return refuse(StageChain, "ask the machine for a new document, because each is valid for at most three hours; if it is fresh, this machine's clock is ahead and must be corrected", err)
	case errors.Is(err, nitro.ErrSignature):
		return refuse(StageSignature, "discard the document: it was changed or forged", err)
	}
	return refuse(StageChain, "the document must come from a commercial region of AWS, or from the simulator whose root is configured", err)
}

func (c *NitroClaims) clone() *NitroClaims {
	out := *c
	out.PCRs = maps.Clone(c.PCRs)
	out.UserData, out.Nonce, out.PublicKey = slices.Clone(c.UserData), slices.Clone(c.Nonce), slices.Clone(c.PublicKey)
	return &out
}
