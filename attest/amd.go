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

	"github.com/claviger/claviger/attest/pck"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/azure"
)

// amdRoots returns the SEV-SNP root keys that belong to a root of trust. Configuring Intel's root means trusting the
// genuine hardware of every vendor, so it selects AMD's real keys. A simulator uses one key for all vendors.
func amdRoots(root Root) snp.Roots {
	if root.isIntel() {
		return snp.AMDRoots()
	}
	return snp.Roots{snp.Milan: root.Key, snp.Genoa: root.Key, snp.Turin: root.Key}
}

// verifySNP verifies evidence of an SEV-SNP machine.
func (v *Verifier) verifySNP(q *Quote, c *Collateral, now time.Time, o options) (*Verified, error) {
	r := q.amd.report
	claims, err := v.verifyAMDReport(r, q.amd.endorsement, c, now, o)
	if err != nil {
		return nil, err
	}
	claims.TEE = SNP
	claims.QuoteVersion = q.Version()
	claims.ReportData = r.ReportData
	return &Verified{claims: *claims}, nil
}

// verifyAzure verifies evidence of a confidential VM on Azure. It verifies the hardware's report first, then the
// paravisor's runtime data that the report binds, and last the quote of the virtual TPM.
//
// The parameter o is the result of applying opts. Both are needed, because a TD's quote is passed back to Verify.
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
		hardware, err := v.verifyAMDReport(e.report.SNP, e.snp, c, now, o)
		if err != nil {
			return nil, err
		}
		claims = *hardware
		claims.ReportData = e.report.SNP.ReportData
	}

	// So far, claims.ReportData is that of the hardware's report. The guest's own report data replaces it at the end.
	const hint = "ask the machine for new evidence; if that does not help, its virtual TPM is not the one that the hardware vouches for"
	// Vouched checks that the hardware's report data is the hash of the paravisor's runtime data.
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

	claims.TEE = q.TEE()
	claims.QuoteVersion = q.Version()
	claims.ReportData = e.reportData
	claims.Azure = &AzureClaims{
		PCRs:     make(map[int][32]byte, len(quoted[azure.SHA256])),
		UserData: e.report.UserData,
		VM:       e.report.VM,
	}
	claims.Azure.StatelessTPM, claims.Azure.BoundReport = q.AzureAssurances()
	for n, value := range quoted[azure.SHA256] {
		claims.Azure.PCRs[n] = [32]byte(value)
	}
	return &Verified{claims: claims}, nil
}

// verifyAMDReport verifies an SEV-SNP report with its endorsement, and returns the claims that they prove. The caller
// must set the TEE, the quote version and the report data.
func (v *Verifier) verifyAMDReport(r *snp.Report, e snp.Endorsement, c *Collateral, now time.Time, o options) (*Claims, error) {
	if !c.isAMD() {
		return nil, refuse(StageCollateral, "fetch AMD's revocation list for this machine",
			fmt.Errorf("%w: it contains no AMD revocation list", ErrMismatch))
	}
	e.CRL = c.AMDCRL
	proof, err := v.amd.Verify(r, e, now, o.grace)
	if err != nil {
		return nil, refuseAMD(err)
	}

	bulletinsAt := now
	if o.bulletinsAt.After(now) {
		bulletinsAt = o.bulletinsAt
	}
	claims := &Claims{
		Root:     v.amdRoot(proof.Product),
		Debug:    r.Debug(),
		SNP:      &SNPClaims{Report: *r, Product: proof.Product, Provider: proof.Provider},
		Platform: Platform{Product: proof.Product, ChipID: proof.ChipID},
		TCB:      amdTCB(r, proof.Product, bulletinsAt),
		Collateral: CollateralClaims{
			EarliestExpiry:  proof.Expiry,
			LatestIssue:     proof.LatestIssue,
			AMDCRLIssueDate: proof.CRLIssued,
			AMDCRLNumber:    proof.CRLNumber,
			Hash:            c.Hash(),
		},
	}
	return claims, nil
}

// amdRoot returns the root to report in the claims: AMD's root key for the product, or the simulator's root.
func (v *Verifier) amdRoot(p snp.Product) Root {
	if !v.root.isIntel() {
		return v.Root()
	}
	return Root{Name: "amd-" + string(p), foreignID: amdRootIDs()[p]}
}

// amdRootIDs returns the Root.ID of AMD's root key for each product.
var amdRootIDs = sync.OnceValue(func() map[snp.Product][32]byte {
	ids := make(map[snp.Product][32]byte)
	for p, key := range snp.AMDRoots() {
		if spki, err := x509.MarshalPKIXPublicKey(key); err == nil {
			ids[p] = sha256.Sum256(spki)
		}
	}
	return ids
})

// TrustCovers reports whether a verifier whose configured root has the ID trustedID accepts evidence whose root has the ID
// rootID. A verifier with Intel's root accepts the genuine hardware of every vendor, so it covers AMD's and AWS's roots.
func TrustCovers(trustedID, rootID [32]byte) bool {
	if trustedID == rootID {
		return true
	}
	if trustedID != IntelRoot().ID() {
		return false
	}
	return rootID == awsRootID() || slices.Contains(slices.Collect(maps.Values(amdRootIDs())), rootID)
}

// amdTCB compares a machine's firmware with the AMD security bulletins that are enforced at the given time.
func amdTCB(r *snp.Report, p snp.Product, at time.Time) TCBClaims {
	unfixed, date := r.Lacks(p, at)
	t := TCBClaims{Status: StatusUpToDate, Date: date}
	if len(unfixed) > 0 {
		t = TCBClaims{Status: StatusOutOfDate, Advisories: unfixed}
	}
	t.Platform = TCBPart{Status: t.Status, Date: t.Date, Advisories: t.Advisories}
	return t
}

// verifyAMDChain verifies an SEV-SNP report and its certificates without a revocation list.
func (v *Verifier) verifyAMDChain(r *snp.Report, e snp.Endorsement, now time.Time) error {
	const noGrace = 0
	if _, err := v.amd.Verify(r, e, now, noGrace); err != nil {
		return refuseAMD(err)
	}
	return nil
}

// verifyAMDCollateral verifies an AMD revocation list on its own, without a report.
func (v *Verifier) verifyAMDCollateral(c *Collateral, now time.Time, opts []Option) (*CollateralReport, error) {
	if err := c.checkParts(); err != nil {
		return nil, refuse(StageParse, "fetch the collateral again", fmt.Errorf("%w: %w", ErrBundle, err))
	}
	product, list, err := v.amd.VerifyCRL(c.AMDCRL, now, applyOptions(opts).grace)
	if err != nil {
		return nil, refuseAMD(err)
	}
	return &CollateralReport{
		TEE: SNP,
		CA:  string(product),
		Set: CollateralClaims{
			EarliestExpiry:  list.NextUpdate,
			LatestIssue:     list.ThisUpdate,
			AMDCRLIssueDate: list.ThisUpdate,
			AMDCRLNumber:    list.Number.String(),
			Hash:            c.Hash(),
		},
	}, nil
}

// Revocable returns an identifier of the credential that the vendor would list in order to revoke the machine that made
// the evidence. For Intel it is the hash of the PCK key. For AMD it is the hash of the intermediate certificate that
// issued the machine's key. AWS has no revocation list, so the instance's platform ID is used instead.
//
// The result is NOT verified. VerifyChain verifies it.
func Revocable(q *Quote) ([32]byte, error) {
	switch {
	case q == nil:
		return [32]byte{}, refuse(StageParse, "pass parsed evidence", ErrInput)
	case q.nitro != nil:
		return Platform{InstanceID: q.nitro.InstanceID()}.ID(), nil
	case q.amd != nil:
		return sha256.Sum256(q.amd.endorsement.Issuer), nil
	case q.azure != nil && q.azure.td == nil: // a VM on Azure with SEV-SNP
		return sha256.Sum256(q.azure.snp.Issuer), nil
	case q.azure != nil: // a VM on Azure with TDX: continue with the TD's quote
		q = q.azure.td
	}
	chain, err := pck.ParseChain(q.dcapParts().CertData)
	if err != nil {
		return [32]byte{}, refuse(StageChain, "the quote must carry its PCK certificate chain", err)
	}
	return revocationID(chain), nil
}

// revocationID is the result of Revocable for an Intel platform.
func revocationID(chain *pck.Chain) [32]byte { return sha256.Sum256(chain.KeyBytes()) }

// amdPlatform returns the platform that an endorsement names. Nothing is verified.
func amdPlatform(e snp.Endorsement) (Platform, error) {
	product, chip, err := snp.ReadEndorsement(e)
	if err != nil {
		return Platform{}, refuseAMD(err)
	}
	return Platform{Product: product, ChipID: chip}, nil
}

// refuseAMD wraps an error of package snp in an *Error with the matching stage and hint.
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
