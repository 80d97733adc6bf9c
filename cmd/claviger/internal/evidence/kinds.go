package evidence

import (
	"crypto"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/internal/azure"
)

// kind describes a kind of evidence: which parts (files) it has, which demands it supports, and how a batch verifies it.
// A demand is a value that a test vector requires of the evidence, such as its report data.
type kind struct {
	name          string
	alias         string   // another spelling of name, or empty
	parts         []string // the required parts
	optional      []string // the optional parts
	demands       []string // the names of the demands that this kind supports
	verify        func(j *job) (claims map[string]any, err error)
	batchOnly     bool // the kind is no whole evidence, so only test vectors have it
	parseOnly     bool // the parts do not suffice for a verification, so the evidence is only parsed
	variableSizes bool // user data and PCRs have no fixed size
}

var (
	amdParts         = []string{"leaf", "intermediate"}
	tpmParts         = []string{"tpm_message", "tpm_signature", "pcrs"}
	intelParts       = []string{"tcb_info", "qe_identity", "tcb_chain", "pck_crl", "root_crl"}
	amdOptionalParts = []string{"crl", "root"}
)

var (
	snpDemands = []string{"report_data", "allow_debug", "vmpl", "min_tcb"}
	tdxDemands = []string{"report_data", "allow_debug"}
	tpmDemands = []string{"nonce", "user_data", "pcrs", "pcr_selection"}
)

var kinds = []kind{
	{
		name:     "snp",
		parts:    slices.Concat([]string{"report"}, amdParts),
		optional: amdOptionalParts,
		demands:  snpDemands,
		verify:   (*job).verifySNP,
	},
	{
		name:     "azure-snp",
		parts:    slices.Concat([]string{"hcl_report"}, tpmParts, amdParts),
		optional: amdOptionalParts,
		demands:  slices.Concat(snpDemands, tpmDemands),
		verify:   (*job).verifyAzureSNP,
	},
	{
		name:    "azure-tdx",
		parts:   slices.Concat([]string{"hcl_report", "td_quote"}, tpmParts, intelParts),
		demands: slices.Concat(tdxDemands, tpmDemands),
		verify:  (*job).verifyAzureTDX,
	},
	awsKind(attest.NitroTPM, "nitrotpm"),
	awsKind(attest.Nitro, ""),
	{name: "amd-issuer", parts: []string{"intermediate"}, optional: amdOptionalParts, verify: (*job).verifyAMDIssuer, batchOnly: true},
	{name: "snp-claims", parts: []string{"report"}, verify: (*job).parseSNPClaims, batchOnly: true, parseOnly: true},
	{name: "azure-hcl", parts: []string{"hcl_report"}, verify: (*job).parseHCLClaims, batchOnly: true, parseOnly: true},
}

// findKind returns nil for an unknown name.
func findKind(name string) *kind {
	i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == name || (k.alias != "" && k.alias == name) })
	if i < 0 {
		return nil
	}
	return &kinds[i]
}

// partsForVerdict returns the parts that are required under the vendor's root of trust.
func (k *kind) partsForVerdict() []string {
	if slices.Contains(k.optional, "crl") {
		return append(slices.Clone(k.parts), "crl")
	}
	return k.parts
}

// job is a parsed request together with the contents of its files.
type job struct {
	files        map[string][]byte
	now          time.Time
	explicitTime bool // the request specifies the time, so no allowance is made for clock skew
	demand       demand
}

// amdRoots returns the key of the certificate in the part "root", or AMD's roots if that part is absent.
func (j *job) amdRoots() (snp.Roots, error) {
	raw := j.files["root"]
	if raw == nil {
		return snp.AMDRoots(), nil
	}
	if len(raw) > snp.MaxCertificate {
		return nil, fmt.Errorf("%w: the root certificate is too large", snp.ErrChain)
	}
	c, err := x509.ParseCertificate(raw)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", snp.ErrChain, err)
	}
	product := strings.TrimPrefix(c.Subject.CommonName, "ARK-")
	return snp.Roots{snp.Product(product): c.PublicKey}, nil
}

func (j *job) amdVerifier() (*snp.Verifier, error) {
	roots, err := j.amdRoots()
	if err != nil {
		return nil, err
	}
	return snp.NewVerifier(roots, snp.Caches{})
}

// noCRLGrace is a grace period of zero: a revocation list is refused as soon as its next update is overdue.
const noCRLGrace time.Duration = 0

func (j *job) verifySNP() (map[string]any, error) {
	report, err := snp.ParseReport(j.files["report"])
	if err != nil {
		return nil, err
	}
	return j.verifySNPReport(report)
}

// verifySNPReport verifies an SNP report, and checks that it meets the demand.
func (j *job) verifySNPReport(r *snp.Report) (map[string]any, error) {
	v, err := j.amdVerifier()
	if err != nil {
		return nil, err
	}
	endorsement := snp.Endorsement{Leaf: j.files["leaf"], Issuer: j.files["intermediate"], CRL: j.files["crl"]}
	proof, err := v.Verify(r, endorsement, j.now, noCRLGrace)
	if err != nil {
		return nil, err
	}
	if j.files["root"] == nil {
		evidence, err := attest.SNPEvidence(r.Append(nil), endorsement.Leaf, endorsement.Issuer)
		if err != nil {
			return nil, err
		}
		if _, err := j.judgeHardware(evidence); err != nil {
			return nil, err
		}
	}
	return snp.Describe(r, proof.Product), j.demand.checkSNP(r, proof.Product)
}

// judgeHardware gives a report or quote the verdict of 'claviger quote verify', under the vendor's root of trust.
func (j *job) judgeHardware(evidence []byte) (*attest.Claims, error) {
	v, err := attest.NewVerifier(attest.Config{Root: attest.IntelRoot()})
	if err != nil {
		return nil, err
	}
	verdict := (&verification.Judge{Verifier: v}).Decide(evidence, collateralOf(j.files), j.now)
	return verdict.Claims, verdict.Err
}

func (j *job) parseSNPClaims() (map[string]any, error) {
	r, err := snp.ParseReport(j.files["report"])
	if err != nil {
		return nil, err
	}
	return snp.Describe(r, ""), nil
}

func (j *job) verifyAMDIssuer() (map[string]any, error) {
	v, err := j.amdVerifier()
	if err != nil {
		return nil, err
	}
	claims := make(map[string]any)
	if c, err := x509.ParseCertificate(j.files["intermediate"]); err == nil {
		serial := c.SerialNumber.Text(16)
		if len(serial)%2 == 1 {
			serial = "0" + serial
		}
		claims["serial"] = serial
		claims["subject"] = c.Subject.CommonName
	}
	_, err = v.VerifyIssuer(j.files["intermediate"], j.files["crl"], j.now, noCRLGrace)
	return claims, err
}

func (j *job) parseHCLClaims() (map[string]any, error) {
	r, err := azure.ParseReport(j.files["hcl_report"])
	if err != nil {
		return nil, err
	}
	claims := map[string]any{"hcl": describeHCL(r)}
	if r.SNP != nil {
		claims["snp"] = snp.Describe(r.SNP, "")
	}
	return claims, nil
}

func (j *job) verifyAzureSNP() (map[string]any, error) {
	r, err := azure.ParseReport(j.files["hcl_report"])
	if err != nil {
		return nil, err
	}
	if r.SNP == nil {
		return nil, fmt.Errorf("%w: it is from a TDX machine", azure.ErrVersion)
	}
	hardware, err := j.verifySNPReport(r.SNP)
	if err != nil {
		return nil, err
	}
	return j.verifyParavisorAndTPM(r, r.SNP.ReportData, "snp", hardware)
}

func (j *job) verifyAzureTDX() (map[string]any, error) {
	r, err := azure.ParseReport(j.files["hcl_report"])
	if err != nil {
		return nil, err
	}
	if r.TDReport == nil {
		return nil, fmt.Errorf("%w: it is from an SEV-SNP machine", azure.ErrVersion)
	}

	c, err := j.judgeHardware(attest.Unpadded(j.files["td_quote"]))
	if err != nil {
		return nil, err
	}
	if c.TDX == nil {
		return nil, fmt.Errorf("%w: the quote is from %s", attest.ErrMismatch, c.TEE)
	}
	if err := checkDemandedValue(errReportData, j.demand.reportData, c.ReportData[:]); err != nil {
		return nil, err
	}
	return j.verifyParavisorAndTPM(r, c.ReportData, "tdx", describeTD(c))
}

// verifyParavisorAndTPM verifies the rest of Azure's chain of trust, once the hardware's evidence is verified. The hardware's
// report data vouches for the paravisor's report, and the attestation key in that report signs the TPM quote. The result
// includes the hardware's claims under the name of the TEE, "snp" or "tdx".
func (j *job) verifyParavisorAndTPM(r *azure.Report, reportData [64]byte, tee string, hardware map[string]any) (map[string]any, error) {
	if err := r.Vouched(reportData); err != nil {
		return nil, err
	}
	banks, err := readPCRs(j.files["pcrs"], j.files["tpm_message"])
	if err != nil {
		return nil, err
	}
	quote, quoted, err := r.VerifyQuote(j.files["tpm_message"], j.files["tpm_signature"], banks)
	if err != nil {
		return nil, err
	}
	claims := map[string]any{"hcl": describeHCL(r), tee: hardware, "tpm": describeQuote(quote, quoted)}
	return claims, j.demand.checkTPM(r, quote, quoted[azure.SHA256])
}

var hashNames = map[crypto.Hash]string{crypto.SHA256: "sha256", crypto.SHA384: "sha384", crypto.SHA512: "sha512"}

func describeHCL(r *azure.Report) map[string]any {
	tee := "snp"
	if r.SNP == nil {
		tee = "tdx"
	}
	m := map[string]any{
		"version":          r.Version,
		"hardware_report":  tee,
		"vm_configuration": r.VM,
		"ak_modulus":       hex.EncodeToString(r.AK.N.Bytes()),
		"hash":             hashNames[r.Hash],
	}
	if spki, err := x509.MarshalPKIXPublicKey(r.AK); err == nil {
		m["ak_spki_sha256"] = fmt.Sprintf("%x", sha256.Sum256(spki))
	}
	if r.UserData != nil {
		m["user_data"] = hex.EncodeToString(r.UserData)
	}
	return m
}

func describeQuote(q *azure.Quote, quoted map[azure.Algorithm]azure.Bank) map[string]any {
	selection := make(map[string][]int)
	values := make(map[string]map[string]string)
	for _, s := range q.Selections {
		name := algorithms[s.Algorithm].name
		values[name] = make(map[string]string)
		for n := range azure.PCRs {
			if value := quoted[s.Algorithm][n]; value != nil {
				selection[name] = append(selection[name], n)
				values[name][strconv.Itoa(n)] = hex.EncodeToString(value)
			}
		}
	}
	return map[string]any{
		"qualified_signer": hex.EncodeToString(q.Signer),
		"extra_data":       hex.EncodeToString(q.ExtraData),
		"clock":            q.Clock,
		"reset_count":      q.ResetCount,
		"restart_count":    q.RestartCount,
		"safe":             q.Safe,
		"firmware_version": fmt.Sprintf("%016x", q.Firmware),
		"pcr_digest":       hex.EncodeToString(q.Digest),
		"pcr_selection":    selection,
		"pcrs":             values,
	}
}

func describeTD(c *attest.Claims) map[string]any {
	t := c.TDX
	m := map[string]any{
		"quote_version":   c.QuoteVersion,
		"tcb_status":      c.TCB.Status,
		"report_data":     hex.EncodeToString(c.ReportData[:]),
		"mr_td":           hex.EncodeToString(t.MRTD[:]),
		"mr_seam":         hex.EncodeToString(t.MRSEAM[:]),
		"mr_config_id":    hex.EncodeToString(t.MRConfigID[:]),
		"mr_owner":        hex.EncodeToString(t.MROwner[:]),
		"mr_owner_config": hex.EncodeToString(t.MROwnerConfig[:]),
		"td_attributes":   hex.EncodeToString(t.TDAttributes[:]),
		"xfam":            hex.EncodeToString(t.XFAM[:]),
		"tee_tcb_svn":     hex.EncodeToString(t.TEETCBSVN[:]),
	}
	for i, r := range t.RTMR {
		m[fmt.Sprintf("rtmr%d", i)] = hex.EncodeToString(r[:])
	}
	return m
}
