package attest

import (
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/snp"
)

// amdRoots are the root keys for SEV-SNP that belong to a root of trust. Intel's root stands for genuine hardware of every
// maker, so AMD's keys go with it. A simulator has one key for all makers.
func amdRoots(root Root) snp.Roots {
	if root.genuine() {
		return snp.AMDRoots()
	}
	return snp.Roots{snp.Milan: root.Key, snp.Genoa: root.Key, snp.Turin: root.Key}
}

// verifySNP verifies evidence of an SEV-SNP machine.
func (v *Verifier) verifySNP(q *Quote, c *Collateral, now time.Time, o options) (*Verified, error) {
	r := q.amd.report
	claims, err := v.amdClaims(r, q.amd.endorsement, c, now, o)
	if err != nil {
		return nil, err
	}
	claims.TEE, claims.QuoteVersion, claims.ReportData = SNP, q.Version(), r.ReportData
	return &Verified{claims: *claims}, nil
}

// verifyAzure verifies evidence of a confidential VM on Azure: the hardware's word first, then what hangs on it.
func (v *Verifier) verifyAzure(q *Quote, c *Collateral, now time.Time, opts []Option, o options) (*Verified, error) {
	e := q.azure
	var claims Claims
	if e.td != nil {
		td, err := v.Verify(e.td, c, now, opts...)
		if err != nil {
			return nil, err
		}
		claims = td.claims
	} else {
		hardware, err := v.amdClaims(e.report.SNP, e.snp, c, now, o)
		if err != nil {
			return nil, err
		}
		claims = *hardware
		claims.ReportData = e.report.SNP.ReportData
	}
	const hint = "ask the machine for new evidence; if that does not help, its virtual TPM is not the one that the hardware vouches for"
	if err := e.report.Vouched(claims.ReportData); err != nil {
		return nil, refuse(StageQE, hint, err)
	}
	quote, quoted, err := e.report.VerifyQuote(e.message, e.signature, map[azure.Algorithm]azure.Bank{azure.SHA256: e.pcrs})
	if err != nil {
		return nil, refuse(StageSignature, hint, err)
	}
	if challenge := AzureChallenge(e.reportData); string(quote.ExtraData) != string(challenge[:]) {
		return nil, refuse(StageSignature, hint, fmt.Errorf("%w: the TPM's quote does not bind the report data", ErrSignature))
	}
	claims.TEE, claims.QuoteVersion, claims.ReportData = q.TEE(), q.Version(), e.reportData
	claims.Azure = &AzureClaims{PCRs: make(map[int][32]byte, len(quoted[azure.SHA256])), UserData: e.report.UserData, VM: e.report.VM}
	claims.Azure.StatelessTPM, claims.Azure.BoundReport = q.AzureAssurances()
	for n, value := range quoted[azure.SHA256] {
		claims.Azure.PCRs[n] = [32]byte(value)
	}
	return &Verified{claims: claims}, nil
}

// amdClaims verifies a report with its endorsement, and states what they prove together. TEE, version and report data are the
// caller's to set.
func (v *Verifier) amdClaims(r *snp.Report, e snp.Endorsement, c *Collateral, now time.Time, o options) (*Claims, error) {
	if !c.amd() {
		return nil, refuse(StageCollateral, "fetch AMD's revocation list for this machine", fmt.Errorf("%w: it contains no AMD revocation list", ErrMismatch))
	}
	e.CRL = c.AMDCRL
	proof, err := v.amd.Verify(r, e, now, o.grace)
	if err != nil {
		return nil, refuseAMD(err)
	}
	if o.bulletinsAt.After(now) {
		now = o.bulletinsAt
	}
	claims := &Claims{
		Root: v.amdRoot(proof.Product), Debug: r.Debug(), SNP: &SNPClaims{Report: *r, Product: proof.Product, Provider: proof.Provider},
		Platform: Platform{Product: proof.Product, ChipID: proof.ChipID},
		TCB:      amdTCB(r, proof.Product, now),
		Collateral: CollateralClaims{
			EarliestExpiry: proof.Expiry, LatestIssue: proof.LatestIssue, AMDCRLIssueDate: proof.CRLIssued, AMDCRLNumber: proof.CRLNumber,
			Hash: c.Hash(),
		},
	}
	return claims, nil
}

// amdRoot names the root key of a product.
func (v *Verifier) amdRoot(p snp.Product) Root {
	if !v.root.genuine() {
		return v.Root()
	}
	return Root{Name: "amd-" + string(p), other: amdRootIDs()[p]}
}

// amdRootIDs are what Root.ID says of AMD's root keys.
var amdRootIDs = sync.OnceValue(func() map[snp.Product][32]byte {
	ids := make(map[snp.Product][32]byte)
	for p, key := range snp.AMDRoots() {
		if spki, err := x509.MarshalPKIXPublicKey(key); err == nil {
			ids[p] = sha256.Sum256(spki)
		}
	}
	return ids
})

// TrustCovers reports whether a verifier whose root of trust has the first ID believes evidence under a root with the second one. Intel's root
// stands for genuine hardware of every maker.
func TrustCovers(trusted, root [32]byte) bool {
	if trusted == root {
		return true
	}
	return trusted == IntelRoot().ID() && (root == awsRootID() || slices.Contains(slices.Collect(maps.Values(amdRootIDs())), root))
}

// amdTCB compares a machine's firmware with the bulletins of AMD's that count at a time.
func amdTCB(r *snp.Report, p snp.Product, at time.Time) TCBClaims {
	lacks, date := r.Lacks(p, at)
	t := TCBClaims{Status: StatusUpToDate, Date: date}
	if len(lacks) > 0 {
		t = TCBClaims{Status: StatusOutOfDate, Advisories: lacks}
	}
	t.Platform = TCBPart{Status: t.Status, Date: t.Date, Advisories: t.Advisories}
	return t
}

func (v *Verifier) verifyAMDChain(r *snp.Report, e snp.Endorsement, now time.Time) error {
	if _, err := v.amd.Verify(r, e, now, 0); err != nil {
		return refuseAMD(err)
	}
	return nil
}

// verifyAMDCollateral verifies a revocation list of AMD's alone.
func (v *Verifier) verifyAMDCollateral(c *Collateral, now time.Time, opts []Option) (*CollateralReport, error) {
	if err := c.check(); err != nil {
		return nil, refuse(StageParse, "fetch the collateral again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	product, list, err := v.amd.VerifyCRL(c.AMDCRL, now, settings(opts).grace)
	if err != nil {
		return nil, refuseAMD(err)
	}
	return &CollateralReport{TEE: SNP, CA: string(product), Set: CollateralClaims{
		EarliestExpiry: list.NextUpdate, LatestIssue: list.ThisUpdate, AMDCRLIssueDate: list.ThisUpdate, AMDCRLNumber: list.Number.String(), Hash: c.Hash(),
	}}, nil
}

// Revocable names what a revocation list can take away from the machine that made the evidence: of Intel's the provisioning key,
// of AMD's the intermediate that vouches for its key. AWS has no such list, and the instance stands in. It is NOT verified: VerifyChain does that.
func Revocable(q *Quote) ([32]byte, error) {
	switch {
	case q == nil:
		return [32]byte{}, refuse(StageParse, "pass parsed evidence", ErrInput)
	case q.nitro != nil:
		return Platform{InstanceID: q.nitro.InstanceID()}.ID(), nil
	case q.amd != nil:
		return sha256.Sum256(q.amd.endorsement.Issuer), nil
	case q.azure != nil && q.azure.td == nil:
		return sha256.Sum256(q.azure.snp.Issuer), nil
	case q.azure != nil:
		q = q.azure.td
	}
	chain, err := pck.ParseChain(q.parts().CertData)
	if err != nil {
		return [32]byte{}, refuse(StageChain, "the quote must carry its PCK certificate chain", err)
	}
	return revocableOf(chain), nil
}

func revocableOf(chain *pck.Chain) [32]byte { return sha256.Sum256(chain.KeyBytes()) }

func amdPlatform(e snp.Endorsement) (Platform, error) {
	product, chip, err := snp.ReadEndorsement(e)
	if err != nil {
		return Platform{}, refuseAMD(err)
	}
	return Platform{Product: product, ChipID: chip}, nil
}

// refuseAMD gives a refusal of package snp its stage, and says what to do.
func refuseAMD(err error) error {
	for _, r := range []struct {
		err   error
		stage Stage
		hint  string
	}{
		{snp.ErrEarly, StageChain, "set the clock: this machine's is behind AMD's"},
		{snp.ErrCRLExpired, StageRevocation, "fetch AMD's revocation list again; if it is fresh, this machine's clock is ahead and must be corrected"},
		{snp.ErrCRL, StageRevocation, "fetch the revocation list for this machine's processor; AMD publishes one per product"},
		{snp.ErrRevoked, StageRevocation, "install AMD's current certificates on the machine"},
		{snp.ErrExpired, StageChain, "fetch the machine's certificate again"},
		{snp.ErrKeyKind, StageChain, "send the certificate of the key that signed the report: VCEK or VLEK"},
		{snp.ErrProduct, StageChain, "send the certificate of this machine"},
		{snp.ErrTCB, StageChain, "the machine's firmware has changed; fetch its certificate again"},
		{snp.ErrChipID, StageChain, "send the certificate of this machine"},
		{snp.ErrSignature, StageSignature, "discard the report: it was changed or forged, or the certificate is that of another machine"},
	} {
		if errors.Is(err, r.err) {
			return refuse(r.stage, r.hint, err)
		}
	}
	return refuse(StageChain, "send the certificates as AMD issues them: VCEK and ASK, or VLEK and ASVK", err)
}
